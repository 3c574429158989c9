//! Carries out the decisions of [`kvorum_member::restore`], before the member starts.

#[cfg(feature = "backup")]
mod backup;
mod file;
mod settings;
mod source;

use std::fmt::Write as _;
use std::sync::Arc;
use std::time::{Duration, Instant, UNIX_EPOCH};

use anyhow::{Context as _, bail, ensure};
use kvorum_member::recovery::revision_after_recovery;
use kvorum_member::restore::{
    AGAIN, Agreement, Proposal, RestoreFiles, RestoreId, RestoreIdentity, RestoreReport,
    RestoreSettings, RestoreStage, RestoreStep, Restorer,
};
use kvorum_member::start::Start;
use kvorum_runtime::WaitLog;
use kvorum_runtime::bootstrap::{self, StartContext};
use kvorum_runtime::peer::Dialer;
use kvorum_runtime::peer::restore::{RestoringPort, fetch_reports};
use kvorum_storage::vfs::OsVfs;
use tokio::runtime::Handle;
use tokio::sync::watch;
use tracing::{info, warn};

use crate::backup::predecessors::note_restore;
use file::verify_and_read;
pub(crate) use settings::{RestoreRequest, find_unused_restore_flags};
use source::{RestoredState, Source};

const RETRY_DELAY: Duration = Duration::from_millis(250);
const FAILED: &str = "cannot restore from --kvorum-restore";

/// What a restore would do.
pub(crate) enum RestoreEffect {
    Ignored,
    /// The others have restored without this member.
    SetsDataAside,
    /// With the peer URLs of running members that are no founders, and that it would wait for.
    Restores(RestoredState, Vec<String>),
}

/// A restore that this member has not finished.
pub(crate) struct Restore<'a> {
    request: &'a RestoreRequest<'a>,
    source: Box<dyn Source + 'a>,
    /// The backup in `--kvorum-backup-url`, unless that is the source. Its failures must not hold a restore up.
    own_backup: Option<Box<dyn Source + 'a>>,
    restorer: Restorer,
    files: RestoreFiles<OsVfs>,
    /// The checksum of a snapshot file, from when it was read until it is proposed.
    checksum: Option<String>,
    report: watch::Sender<RestoreReport>,
}

impl<'a> Restore<'a> {
    pub(crate) fn new(
        request: &'a RestoreRequest<'a>,
        start: &Start<OsVfs>,
        runtime: &Handle,
    ) -> anyhow::Result<Self> {
        let config = &runtime.block_on(bootstrap::with_srv_members(request.config))?;
        let (files, source) = (start.restore_files()?, request.source()?);
        let settings = RestoreSettings {
            identity: request.identity.clone(),
            name: config.name.clone(),
            founders: runtime.block_on(settings::founders(config))?,
            peer_urls: bootstrap::configured_peer_urls(config),
            is_source_live: source.is_live(),
        };
        Ok(Self {
            request,
            source,
            own_backup: request.own_backup(),
            report: watch::Sender::new(RestoreReport {
                restoring: Some(config.name.clone()),
                only_joins: settings.founders.is_empty(),
                record: files.record.clone(),
                ..RestoreReport::default()
            }),
            restorer: Restorer::new(settings, start.files.former_data(), files.record.clone()),
            files,
            checksum: None,
        })
    }

    /// Blocks until the restored data is staged, or the member knows that it will not restore.
    pub(crate) fn run(mut self, context: &StartContext<'_>) -> anyhow::Result<()> {
        context.answer_peers(Some(Arc::new(RestoringPort(self.report.subscribe()))));
        self.take_steps(context).context(FAILED)
    }

    /// Finds out what [`Self::run`] would do. Writes nothing into the data directory.
    pub(crate) fn preview(
        mut self,
        runtime: &Handle,
        dialer: &Dialer,
    ) -> anyhow::Result<RestoreEffect> {
        let answers = runtime.block_on(fetch_reports(dialer, self.restorer.peer_urls()));
        let founders = self.restorer.settings().founders.len();
        loop {
            match self.restorer.next_step(&answers, Duration::ZERO) {
                RestoreStep::ReadSource => self.read_source().context(FAILED)?,
                RestoreStep::Skip(_) => return Ok(RestoreEffect::Ignored),
                RestoreStep::Rejoin(_) => return Ok(RestoreEffect::SetsDataAside),
                RestoreStep::Blocked(reason) => bail!(reason),
                _ => break,
            }
        }
        if founders == 0 {
            let state = RestoredState {
                revision: None,
                description: "the other members found it, and this one joins them".to_owned(),
                doubts: Vec::new(),
                stored_bytes: 0,
            };
            return Ok(RestoreEffect::Restores(state, Vec::new()));
        }
        let mut state = self
            .source
            .describe(&self.restorer.settings().founders)
            .context(FAILED)?;
        let (text, mut awaited) = (&mut state.description, Vec::new());
        let _ = write!(text, ", in a cluster of {founders}");
        for url in self.restorer.unlisted_urls() {
            let effect = match &answers[url] {
                Err(silence) if !silence.is_listening => "does not answer, so it is left out",
                _ => {
                    awaited.push(url.clone());
                    "holds the restore back until it stops or only asks to join"
                }
            };
            let _ = write!(text, "; {url} is not in --initial-cluster, and {effect}");
        }
        Ok(RestoreEffect::Restores(state, awaited))
    }

    fn take_steps(&mut self, context: &StartContext<'_>) -> anyhow::Result<()> {
        let mut log = WaitLog::new("waiting to restore the cluster");
        let started = Instant::now();
        let agreement = loop {
            let answers =
                context.wait_for(fetch_reports(context.dialer, self.restorer.peer_urls()))?;
            match self.restorer.next_step(&answers, started.elapsed()) {
                RestoreStep::Wait(reason) | RestoreStep::Blocked(reason) => {
                    log.report(reason);
                    std::thread::sleep(RETRY_DELAY);
                }
                RestoreStep::ReadSource => self.read_source()?,
                RestoreStep::Propose => self.propose()?,
                RestoreStep::Restore(agreement) => return self.stage(&agreement),
                RestoreStep::Skip(agreement) => {
                    warn!(
                        "ignoring --kvorum-restore, because it has been used or has expired; {AGAIN}"
                    );
                    break agreement;
                }
                RestoreStep::Rejoin(agreement) => {
                    warn!(
                        "the other members have restored the cluster; this one has to join it as a new member, with \
                         --kvorum-join or `etcdctl member add`"
                    );
                    let identity = &self.restorer.settings().identity;
                    return Ok(self.files.stage_nothing(identity, agreement)?);
                }
            }
        };
        let identity = &self.restorer.settings().identity;
        Ok(self.files.skip(identity, agreement)?)
    }

    /// Tells the restorer what the source is, and whether it can still be used.
    fn read_source(&mut self) -> anyhow::Result<()> {
        let (request, mut identity) = (self.request, self.request.identity.clone());
        let contents = self.source.list_contents();
        for content in contents.iter().flatten() {
            identity.add_content(content, &request.terms);
            self.checksum = (!self.source.is_live()).then(|| content.clone());
        }
        // A member that only joins needs no copy of the source.
        let needs_source = !self.restorer.settings().founders.is_empty()
            && self.files.record.find_finished(&identity).is_none();
        let found = if !needs_source {
            None
        } else if request.has_expired() {
            Some("--kvorum-restore-until has passed")
        } else if self.has_receipt()? {
            Some(
                "--kvorum-restore has been used before, and may have been left in the settings by mistake",
            )
        } else {
            contents?;
            if let Err(error) = self.source.check_receipt_access()
                && !request.expires()
            {
                return Err(error.context(format!(
                    "cannot leave a receipt with the backup, which would keep it from being restored again after \
                     a loss of disks; let the member write there, or add --kvorum-restore-until={} on all members",
                    settings::suggested_deadline()
                )));
            }
            None
        };
        self.restorer.on_source(identity, found.map(str::to_owned));
        Ok(())
    }

    /// The IDs of this restore in the source, and in the member's own backup. The chains of a backup come and go, but its
    /// receipts move with it, so there the source itself stands for the content.
    fn receipt_identities(&self, checksum: Option<&str>) -> [RestoreIdentity; 2] {
        let (mut in_source, terms) = (self.request.identity.clone(), &self.request.terms);
        if self.source.is_live() {
            in_source.add_content("this backup", terms);
            return [in_source, self.request.identity.clone()];
        }
        checksum.inspect(|it| in_source.add_content(it, terms));
        [in_source.clone(), in_source]
    }

    fn has_receipt(&self) -> anyhow::Result<bool> {
        let any = |source: &dyn Source, ids: Vec<RestoreId>| {
            for id in ids.into_iter().rev() {
                if source.has_receipt(self.request.receipt(id))? {
                    return Ok(true);
                }
            }
            Ok(false)
        };
        let [in_source, in_backup] = self.receipt_identities(self.checksum.as_deref());
        let mut wanted = Vec::from_iter(in_source.wanted());
        if !self.request.expires() {
            // Release 0.3 has left only the receipt of its exact settings, which may have had a deadline.
            let finished = self.files.record.finished.iter();
            wanted.extend(finished.filter(|it| it.aliases.is_empty()).map(|it| it.id));
        }
        Ok(any(&*self.source, wanted)?
            || self.ask_own_backup(|it| any(it, in_backup.wanted().collect())) == Some(true))
    }

    fn leave_receipts(&self, checksum: &str) -> anyhow::Result<()> {
        let [in_source, in_backup] = self.receipt_identities(Some(checksum)).map(|it| {
            let others = it.all().into_iter().filter(|id| *id != it.id());
            let ids = std::iter::once(it.id()).chain(others);
            Vec::from_iter(ids.map(|id| self.request.receipt(id)))
        });
        self.ask_own_backup(|it| it.leave_receipts(&in_backup));
        match self.source.leave_receipts(&in_source) {
            Err(error) if !self.request.expires() => Err(error.context("cannot leave a receipt")),
            _ => Ok(()),
        }
    }

    fn ask_own_backup<T>(&self, ask: impl FnOnce(&dyn Source) -> anyhow::Result<T>) -> Option<T> {
        let answer = ask(self.own_backup.as_deref()?);
        let warn = |error: &anyhow::Error| {
            warn!(
                error = format!("{error:#}"),
                "restoring without --kvorum-backup-url"
            );
        };
        answer.inspect_err(warn).ok()
    }

    fn propose(&mut self) -> anyhow::Result<()> {
        // Peers must not agree with a proposal whose snapshot is about to be replaced.
        self.files.cancel()?;
        self.publish();
        self.source.fetch(&self.restorer.settings().founders)?;
        let in_own_backup = self.ask_own_backup(|it| it.newest_revision()).unwrap_or(0);
        let seen = in_own_backup
            .max(self.source.newest_revision()?)
            .max(self.restorer.former().revision);
        let (vfs, path) = (&self.request.files.vfs, self.source.snapshot_path());
        // An export is read back too: damage that shows only after the agreement would leave this member stuck.
        let (checksum, newest) = verify_and_read((vfs, path), self.checksum.take(), |snapshot| {
            Ok(kvorum_snapshot::newest_revision(&snapshot)?)
        })?;
        let snapshot_revision = newest?;
        let now = UNIX_EPOCH.elapsed().unwrap_or_default();
        let proposal = Proposal {
            cluster: self.restorer.settings().cluster(),
            checksum,
            snapshot_revision,
            revision_min: revision_after_recovery(snapshot_revision.max(seen), now),
            nonce: fastrand::u64(..),
        };
        let identity = &self.restorer.settings().identity;
        self.files.propose(identity, proposal.clone())?;
        self.publish();
        info!(
            revision = snapshot_revision,
            sha256 = proposal.checksum,
            "the snapshot is ready to be restored"
        );
        self.restorer.on_proposed(proposal);
        Ok(())
    }

    /// Verifies the snapshot again, and writes the new data beside the old.
    fn stage(&mut self, agreement: &Agreement) -> anyhow::Result<()> {
        self.files.advance(agreement, RestoreStage::Agreed)?;
        self.publish();
        info!(
            revision = agreement.revision,
            "all members have the same snapshot; restoring it"
        );
        let (vfs, path) = (&self.request.files.vfs, self.source.snapshot_path());
        let settings = self.restorer.settings();
        let proposed = self.files.record.pending.as_ref().map(|it| &it.proposal);
        let own = settings.founders.iter().find(|it| it.name == settings.name);
        let own = own.filter(|_| proposed.is_some_and(|it| it.cluster == settings.cluster()));
        let own =
            own.context("--initial-cluster has changed since the members agreed; change it back")?;
        // The staged files count only once the record says so, and another attempt replaces them.
        let founders = (&settings.founders[..], own.id());
        let stage = |snapshot| anyhow::Ok(self.files.stage((path, snapshot), founders)?);
        let (checksum, staged) = verify_and_read((vfs, path), None, stage)?;
        ensure!(
            proposed.is_some_and(|it| it.checksum == checksum),
            "{} has changed since the members agreed on it; put the same snapshot back",
            path.display()
        );
        staged?;
        let has_backup = !self.request.config.kvorum_backup_url.is_empty();
        note_restore(self.request.files, has_backup)
            .context("cannot note the restore for the backup")?;
        self.leave_receipts(&checksum)?;
        Ok(self.files.advance(agreement, RestoreStage::Staged)?)
    }

    fn publish(&self) {
        self.report
            .send_modify(|it| it.record = self.files.record.clone());
    }
}
