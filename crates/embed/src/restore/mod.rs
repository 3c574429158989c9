//! Carries out the decisions of [`kvorum_member::restore`], before the member starts.

#[cfg(feature = "backup")]
mod backup;
mod file;
mod settings;
mod source;

use std::fmt::Write as _;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, UNIX_EPOCH};

use anyhow::{Context as _, ensure};
use kvorum_config::Config;
use kvorum_member::recovery::revision_after_recovery;
use kvorum_member::restore::{
    Agreement, PendingRestore, Proposal, RestoreFiles, RestoreRecord, RestoreReport,
    RestoreSettings, RestoreStage, RestoreStep, Restorer,
};
use kvorum_runtime::WaitLog;
use kvorum_runtime::bootstrap::{self, StartContext};
use kvorum_runtime::disk::data_directory::{DataDirectory, unlocked_files};
use kvorum_runtime::peer::restore::{RestoringPort, fetch_reports};
use kvorum_storage::bolt::BoltReader;
use kvorum_storage::vfs::{OpenMode, OsFile, OsVfs, Vfs as _};
use tokio::sync::watch;
use tracing::{info, warn};

use crate::backup::predecessors::note_restore;
use settings::RestoreRequest;
use source::Source;

const RETRY_DELAY: Duration = Duration::from_millis(250);
const TARGET_ALONE: &str = "--kvorum-restore-to-* has no effect without --kvorum-restore";
const AGAIN: &str = "to restore it again, add --kvorum-restore-until with a time in the near future, on all members";

/// Completes or cancels an interrupted restore, and carries out the one that the settings ask for. Blocks until the
/// other members are ready for it.
pub(crate) fn restore_if_requested(
    config: &Config,
    directory: &DataDirectory,
    context: &StartContext<'_>,
) -> anyhow::Result<()> {
    let files = RestoreFiles(directory.files().clone());
    let request = RestoreRequest::from_config(config)?;
    let mut record = match files.load() {
        Err(error) if request.is_none() => {
            warn!(%error, "ignoring the record of earlier restores");
            return Ok(());
        }
        loaded => {
            loaded.context("cannot tell whether --kvorum-restore has been used; remove it")?
        }
    };
    install(&files, &mut record)?;
    let pending = record.pending.as_ref().map(|it| it.id);
    if pending.is_none() || pending != request.as_ref().map(|it| it.id) {
        // The others may have replaced their data already, and need this member for their quorum.
        ensure!(
            record
                .pending
                .as_ref()
                .is_none_or(|it| it.progress.is_none()),
            "all members have agreed on a restore, and this one has not finished it; start it with the same \
             --kvorum-restore settings; only if no member has finished, delete member/restores on all to cancel it"
        );
        if pending.is_some() {
            warn!("canceled an unfinished restore, because the settings no longer ask for it");
        }
        files
            .cancel(&mut record)
            .context("cannot remove the files of a restore")?;
    }
    match request {
        Some(request) if record.find_finished(request.id).is_none() => {
            Restore::new(config, context, request, files, record)?.run(context)
        }
        Some(_) => {
            warn!(
                "ignoring --kvorum-restore, because it has been used; remove the setting; {AGAIN}"
            );
            Ok(())
        }
        None => {
            if has_target(config) {
                warn!("{TARGET_ALONE}");
            }
            Ok(())
        }
    }
}

fn has_target(config: &Config) -> bool {
    !config.kvorum_restore_to_time.is_empty() || config.kvorum_restore_to_revision != 0
}

/// Says what the next start will do about `--kvorum-restore`, if that is set. Writes nothing, and asks no peer.
///
/// # Errors
/// The settings or the source cannot be used.
pub fn describe_next_restore(config: &Config) -> anyhow::Result<Option<String>> {
    let Some(request) = RestoreRequest::from_config(config)? else {
        return Ok(has_target(config).then(|| TARGET_ALONE.to_owned()));
    };
    let files = RestoreFiles(unlocked_files(config));
    if files.load()?.find_finished(request.id).is_some() {
        return Ok(Some(
            "--kvorum-restore has been used, and will be ignored; remove it".to_owned(),
        ));
    }
    let source = request.source(config, &files)?;
    ensure!(!request.has_expired(), "--kvorum-restore-until has passed");
    ensure!(
        !source.has_receipt()?,
        "--kvorum-restore has been used before, so it will not be carried out; {AGAIN}"
    );
    source.check().context("--kvorum-restore cannot be used")?;
    Ok(Some(
        "the next start stops serving, restores the cluster, and sets this member's data aside"
            .to_owned(),
    ))
}

fn install(files: &RestoreFiles<OsVfs>, record: &mut RestoreRecord) -> anyhow::Result<()> {
    let installed = files.install(record);
    if let Some(archives) = installed.context("cannot put the restored data in place")? {
        log_archives(&archives);
        warn!("restored this member's data; remove --kvorum-restore once the cluster is healthy");
    }
    Ok(())
}

fn log_archives(archives: &[PathBuf]) {
    if !archives.is_empty() {
        warn!(directories = ?archives, "moved the old data aside; delete it once the cluster is healthy");
    }
}

/// A restore that this member has not finished.
struct Restore {
    request: RestoreRequest,
    source: Box<dyn Source>,
    /// The backup in `--kvorum-backup-url`, unless that is the source. Its failures must not hold a restore up.
    own_backup: Option<Box<dyn Source>>,
    has_backup: bool,
    settings: RestoreSettings,
    files: RestoreFiles<OsVfs>,
    record: RestoreRecord,
    report: watch::Sender<RestoreReport>,
}

impl Restore {
    fn new(
        config: &Config,
        context: &StartContext<'_>,
        request: RestoreRequest,
        files: RestoreFiles<OsVfs>,
        record: RestoreRecord,
    ) -> anyhow::Result<Self> {
        let config = &context
            .runtime
            .block_on(bootstrap::with_srv_members(config))?;
        let source = request.source(config, &files)?;
        let settings = RestoreSettings {
            id: request.id,
            name: config.name.clone(),
            founders: context.runtime.block_on(settings::founders(config))?,
            peer_urls: bootstrap::configured_peer_urls(config),
            is_source_live: source.is_live(),
        };
        let report = watch::Sender::new(RestoreReport {
            restoring: Some(config.name.clone()),
            record: record.clone(),
            ..RestoreReport::default()
        });
        Ok(Self {
            own_backup: request.own_backup(config, &files),
            has_backup: !config.kvorum_backup_url.is_empty(),
            request,
            source,
            settings,
            files,
            record,
            report,
        })
    }

    fn run(mut self, context: &StartContext<'_>) -> anyhow::Result<()> {
        let port = (context.serve_peer_ports)(Arc::new(RestoringPort(self.report.subscribe())));
        let outcome = self.take_steps(context);
        context.runtime.block_on(port.shutdown());
        outcome.context("cannot restore from --kvorum-restore")
    }

    fn take_steps(&mut self, context: &StartContext<'_>) -> anyhow::Result<()> {
        let pending = self.record.pending.clone();
        if let Some((agreement, _)) = pending.as_ref().and_then(|it| it.progress.as_ref()) {
            return self.replace_data(agreement);
        }
        let (settings, former) = (self.settings.clone(), self.files.inspect());
        let former_revision = former.revision;
        let mut restorer = Restorer::new(settings, former, pending.map(|it| it.proposal));
        let mut log = WaitLog::new("waiting to restore the cluster");
        loop {
            let answers = fetch_reports(context.dialer, restorer.peer_urls());
            match restorer.next_step(&context.wait_for(answers)?) {
                RestoreStep::Wait(reason) => {
                    log.report(reason);
                    std::thread::sleep(RETRY_DELAY);
                }
                RestoreStep::LookForReceipt => restorer.on_receipt(self.look_for_receipt()?),
                RestoreStep::Propose => restorer.on_proposed(self.propose(former_revision)?),
                RestoreStep::Restore(agreement) => return self.replace_data(&agreement),
                RestoreStep::Skip(agreement) => {
                    warn!(
                        "ignoring --kvorum-restore, because it has been used or has expired; remove the setting; {AGAIN}"
                    );
                    return Ok(self
                        .files
                        .skip(&mut self.record, self.request.id, agreement)?);
                }
                RestoreStep::Rejoin(agreement) => {
                    warn!(
                        "the other members have restored the cluster; this one has to join it as a new member, with \
                         --kvorum-join or `etcdctl member add`"
                    );
                    log_archives(&self.files.set_aside(&agreement)?);
                    return Ok(self.files.skip(
                        &mut self.record,
                        self.request.id,
                        Some(agreement),
                    )?);
                }
            }
        }
    }

    /// Explains why the settings cannot be used any more. If they can, checks that a receipt can be left.
    fn look_for_receipt(&self) -> anyhow::Result<Option<String>> {
        if self.request.has_expired() {
            return Ok(Some(format!("--kvorum-restore-until has passed; {AGAIN}")));
        }
        if self.source.has_receipt()? || self.ask_own_backup(|it| it.has_receipt()) == Some(true) {
            return Ok(Some(format!(
                "--kvorum-restore has been used before, and would now bring back an old state; mount the \
                 volumes, run --kvorum-recover=plan on any member that still has its data, or restore a newer \
                 backup; {AGAIN}"
            )));
        }
        match self.source.check_receipt_access() {
            Err(error) if !self.request.expires() => Err(error.context(format!(
                "cannot leave a receipt with the backup, which would keep it from being restored again after \
                 a loss of disks; let the member write there, or add --kvorum-restore-until={} on all members",
                settings::suggested_deadline()
            ))),
            _ => Ok(None),
        }
    }

    fn ask_own_backup<T>(&self, ask: impl FnOnce(&dyn Source) -> anyhow::Result<T>) -> Option<T> {
        let answer = ask(self.own_backup.as_deref()?);
        answer
            .inspect_err(|error| {
                warn!(
                    error = format!("{error:#}"),
                    "restoring without --kvorum-backup-url"
                );
            })
            .ok()
    }

    fn propose(&mut self, former_revision: i64) -> anyhow::Result<Proposal> {
        // Peers must not agree with a proposal whose snapshot is about to be replaced.
        self.files.cancel(&mut self.record)?;
        self.publish();
        self.source.fetch()?;
        let newest_in_backup = self
            .source
            .newest_revision()?
            .max(self.ask_own_backup(|it| it.newest_revision()).unwrap_or(0));
        let (checksum, snapshot) = self.open_snapshot()?;
        let snapshot_revision = kvorum_snapshot::newest_revision(&snapshot, &mut |_, _| ())?;
        let now = UNIX_EPOCH.elapsed().unwrap_or_default();
        let proposal = Proposal {
            cluster: self.settings.cluster(),
            checksum,
            snapshot_revision,
            revision_min: revision_after_recovery(
                snapshot_revision.max(newest_in_backup).max(former_revision),
                now,
            ),
            nonce: fastrand::u64(..),
        };
        self.record.pending = Some(PendingRestore {
            id: self.request.id,
            proposal: proposal.clone(),
            progress: None,
        });
        self.files.save(&self.record)?;
        self.publish();
        info!(
            revision = snapshot_revision,
            sha256 = proposal.checksum,
            "the snapshot is ready to be restored"
        );
        Ok(proposal)
    }

    fn open_snapshot(&self) -> anyhow::Result<(String, BoltReader<OsFile>)> {
        let (vfs, path) = (&self.files.0.vfs, self.source.snapshot_path());
        let context = || path.display().to_string();
        let checksum =
            kvorum_snapshot::verify_checksum(vfs, path, &mut |_, _| ()).with_context(context)?;
        let file = vfs.open(path, OpenMode::Read).with_context(context)?;
        let snapshot = BoltReader::open(file);
        let snapshot = snapshot.with_context(|| format!("{}: invalid database", path.display()))?;
        if !checksum.is_appended {
            warn!(path = %path.display(), "the snapshot has no checksum, so damage may go unnoticed");
        }
        let digits = checksum.bytes.iter().fold(String::new(), |mut text, byte| {
            let _ = write!(text, "{byte:02x}");
            text
        });
        Ok((digits, snapshot))
    }

    fn replace_data(&mut self, agreement: &Agreement) -> anyhow::Result<()> {
        self.files
            .advance(&mut self.record, agreement, RestoreStage::Agreed)?;
        self.publish();
        info!(
            revision = agreement.revision,
            "all members have the same snapshot; restoring it"
        );
        let (checksum, snapshot) = self.open_snapshot()?;
        let (path, founders) = (self.source.snapshot_path(), &self.settings.founders);
        let proposed = self.record.pending.as_ref().map(|it| &it.proposal);
        let own = founders.iter().find(|it| it.name == self.settings.name);
        let cluster = self.settings.cluster();
        let own = own.filter(|_| proposed.is_some_and(|it| it.cluster == cluster));
        let own =
            own.context("--initial-cluster has changed since the members agreed; change it back")?;
        ensure!(
            proposed.is_some_and(|it| it.checksum == checksum),
            "{} has changed since the members agreed on it; put the same snapshot back",
            path.display()
        );
        self.files
            .stage(&self.record, (path, snapshot), (founders, own.id()))?;
        note_restore(&self.files, self.has_backup)
            .context("cannot note the restore for the backup")?;
        self.ask_own_backup(|it| it.leave_receipt());
        match self.source.leave_receipt() {
            Err(error) if !self.request.expires() => {
                return Err(error.context("cannot leave a receipt"));
            }
            _ => self
                .files
                .advance(&mut self.record, agreement, RestoreStage::Staged)?,
        }
        install(&self.files, &mut self.record)
    }

    fn publish(&self) {
        self.report
            .send_modify(|it| it.record = self.record.clone());
    }
}
