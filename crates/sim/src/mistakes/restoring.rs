//! Carries out the steps of `--kvorum-restore` as the server does, with crashes at any disk call.

use std::collections::BTreeSet;
use std::path::Path;

use kvorum_member::backend::import::KeyBucketReader;
use kvorum_member::recovery::revision_after_recovery;
use kvorum_member::restore::{
    Agreement, Proposal, RestoreAnswers, RestoreFiles, RestoreIdentity, RestoreReport,
    RestoreSettings, RestoreStage, RestoreStep, RestoreTerms, Restorer, Silence,
};
use kvorum_member::start::{Preparation, Start};
use kvorum_storage::bolt::BoltReader;
use kvorum_storage::vfs::{OpenMode, Vfs};

use super::boot::{Outcome, Progress, Wait};
use super::host::{HostIndex, founder, host_at, url};
use super::recovering::START_TIME;
use super::{Site, TICK};
use crate::disk::{Disk, DiskFault};

/// The path of a snapshot on its own disk.
pub(super) const SNAPSHOT: &str = "/snapshot.db";
/// About as many as a member makes to stage a restore, or to install it.
const DISK_CALLS: u64 = 90;

#[derive(Clone)]
pub(super) struct Snapshot {
    pub(super) disk: Disk,
    pub(super) checksum: String,
    pub(super) writes: BTreeSet<u64>,
}

impl Snapshot {
    pub(super) fn open(&self) -> Outcome<BoltReader<<Disk as Vfs>::File>> {
        let file = self.disk.open(Path::new(SNAPSHOT), OpenMode::Read)?;
        Ok(BoltReader::open(file)?)
    }

    fn newest_revision(&self) -> Outcome<i64> {
        let reader = self.open()?;
        let (mut changes, mut revision) = (KeyBucketReader::new(&reader, "Reading")?, 0);
        while let Some(change) = changes.next()? {
            revision = change.revision.main;
        }
        Ok(revision)
    }
}

/// A host's `--kvorum-restore` and `--kvorum-restore-until`.
#[derive(Clone)]
pub(super) struct RestoreSetting {
    /// The restore that the operator means. Only the checkers know this.
    pub(super) request: u64,
    pub(super) path: String,
    pub(super) terms: RestoreTerms,
    /// What the host finds at that path now.
    pub(super) snapshot: Snapshot,
}

impl RestoreSetting {
    pub(super) fn identity(&self) -> RestoreIdentity {
        RestoreIdentity::new(self.path.as_bytes(), &self.terms)
    }

    fn identity_with_content(&self) -> RestoreIdentity {
        let mut identity = self.identity();
        identity.add_content(&self.snapshot.checksum, &self.terms);
        identity
    }
}

/// A member that has stopped for a restore.
pub(super) struct Restoring {
    restorer: Restorer,
    files: RestoreFiles<Disk>,
    started_at: u64,
}

impl Site {
    /// Begins [`Step::Restore`](kvorum_member::start::Step::Restore).
    pub(super) fn begin_restore(&self, index: HostIndex, start: &Start<Disk>) -> Outcome<Progress> {
        let (host, files) = (&self.hosts[index], start.restore_files()?);
        let has_only_itself = start.settings.member.founder_urls.is_empty();
        let only_joins =
            host.settings.is_replica || (has_only_itself && !start.settings.peer_urls.is_empty());
        let settings = RestoreSettings {
            identity: start.settings.restore.clone().ok_or("no setting")?,
            name: url(index),
            founders: if only_joins {
                Vec::new()
            } else {
                host.founders()
            },
            peer_urls: start.settings.peer_urls.clone(),
            is_source_live: false,
        };
        let former = host.files().former_data();
        Ok(Progress::Waiting(Wait::Restore(Box::new(Restoring {
            restorer: Restorer::new(settings, former, files.record.clone()),
            files,
            started_at: self.ticks,
        }))))
    }

    pub(super) fn step_restore(
        &mut self,
        index: HostIndex,
        start: &mut Start<Disk>,
        mut restoring: Box<Restoring>,
    ) -> Progress {
        let answers = self.restore_answers(index, &restoring.restorer);
        let uptime = TICK * (self.ticks - restoring.started_at) as u32;
        let step = restoring.restorer.next_step(&answers, uptime);
        if matches!(step, RestoreStep::Wait(_) | RestoreStep::Blocked(_)) {
            if uptime.subsec_millis() == 0 {
                self.note(|| format!("host {index} is restoring: {step:?}"));
            }
            return Progress::Waiting(Wait::Restore(restoring));
        }
        self.note(|| format!("host {index} is restoring: {step:?}"));
        self.with_crashes(index, |site| {
            let progress = site.take_restore_step(index, restoring, step)?;
            if matches!(progress, Progress::Done) {
                start.settings.restore = None;
                start.reread()?;
            }
            Ok(progress)
        })
    }

    /// Carries out [`Preparation::InstallRestore`].
    pub(super) fn install_restore(
        &mut self,
        index: HostIndex,
        start: &mut Start<Disk>,
    ) -> Progress {
        // The checks come first, because the last disk calls may fail after the data is in place.
        self.check_install(index);
        let progress = self.with_crashes(index, |_| {
            start.prepare(Preparation::InstallRestore)?;
            Ok(Progress::Done)
        });
        self.forgive_lost_writes();
        progress
    }

    fn with_crashes(
        &mut self,
        index: HostIndex,
        step: impl FnOnce(&mut Self) -> Outcome<Progress>,
    ) -> Progress {
        let disk = self.hosts[index].mounted.disk.clone();
        let archived = self.hosts[index].mounted.archived_files();
        if self.is_rough && self.random.chance(1, 3) {
            let fault = *self
                .random
                .pick(&[DiskFault::CrashBefore, DiskFault::CrashAfter]);
            disk.schedule_fault(disk.call_count() + self.random.below(DISK_CALLS), fault);
        }
        let mut outcome = step(self);
        disk.clear_scheduled_faults();
        if disk.is_crashed() {
            self.count("restores interrupted");
            disk.restart();
            outcome = Ok(Progress::Exit("a crash".to_owned()));
        }
        self.check_archive(index, archived);
        outcome.expect("this drill has only crashes")
    }

    fn take_restore_step(
        &mut self,
        index: HostIndex,
        mut restoring: Box<Restoring>,
        step: RestoreStep,
    ) -> Outcome<Progress> {
        let host = &self.hosts[index];
        let setting = host.restore.clone().ok_or("no setting")?;
        let Restoring {
            restorer, files, ..
        } = &mut *restoring;
        match step {
            RestoreStep::Wait(_) | RestoreStep::Blocked(_) => {}
            RestoreStep::ReadSource => {
                let identity = setting.identity_with_content();
                let is_used = !restorer.settings().founders.is_empty()
                    && (identity.wanted()).any(|id| self.receipts.contains(&(index, id)));
                if is_used {
                    self.count("receipts found");
                }
                restorer.on_source(identity, is_used.then(String::new));
            }
            RestoreStep::Propose => {
                files.cancel()?;
                let snapshot_revision = setting.snapshot.newest_revision()?;
                let seen = snapshot_revision.max(restorer.former().revision);
                let proposal = Proposal {
                    cluster: restorer.settings().cluster(),
                    checksum: setting.snapshot.checksum,
                    snapshot_revision,
                    revision_min: revision_after_recovery(seen, START_TIME + self.now().0),
                    nonce: self.next_serial(),
                };
                files.propose(&restorer.settings().identity, proposal.clone())?;
                restorer.on_proposed(proposal);
            }
            RestoreStep::Restore(agreement) => {
                return self.stage_restore(index, &mut restoring, &setting, &agreement);
            }
            RestoreStep::Skip(agreement) => {
                self.count("used restore settings ignored");
                files.skip(&restorer.settings().identity, agreement)?;
                return Ok(Progress::Done);
            }
            RestoreStep::Rejoin(agreement) => {
                self.on_rejoin(index, setting.request);
                files.stage_nothing(&restorer.settings().identity, agreement)?;
                return Ok(Progress::Done);
            }
        }
        Ok(Progress::Waiting(Wait::Restore(restoring)))
    }

    fn stage_restore(
        &mut self,
        index: HostIndex,
        Restoring {
            restorer, files, ..
        }: &mut Restoring,
        setting: &RestoreSetting,
        agreement: &Agreement,
    ) -> Outcome<Progress> {
        let settings = restorer.settings();
        self.check_agreement(index, setting.request);
        files.advance(agreement, RestoreStage::Agreed)?;
        let proposed = &files.record.pending.as_ref().ok_or("no proposal")?.proposal;
        if proposed.cluster != settings.cluster() {
            return Ok(Progress::Exit("the founders have changed".to_owned()));
        }
        if proposed.checksum != setting.snapshot.checksum {
            self.count("sources found changed after the agreement");
            return Ok(Progress::Exit("the source has changed".to_owned()));
        }
        files.stage(
            (Path::new(SNAPSHOT), setting.snapshot.open()?),
            (&settings.founders, founder(index).id()),
        )?;
        self.on_staged(index, setting);
        let receipts = setting.identity_with_content().all();
        self.receipts.extend(receipts.iter().map(|id| (index, *id)));
        files.advance(agreement, RestoreStage::Staged)?;
        Ok(Progress::Done)
    }

    fn restore_answers(&self, index: HostIndex, restorer: &Restorer) -> RestoreAnswers {
        let report = |peer: HostIndex| {
            let host = self
                .is_connected(index, peer)
                .then_some(&self.hosts[peer])?;
            Some(match (&host.process, &host.starting) {
                (Some(process), _) => RestoreReport {
                    cluster: Some(process.owner.cluster.0),
                    history: process.core.history(),
                    record: host.files().load_restores().unwrap_or_default(),
                    ..RestoreReport::default()
                },
                (_, Some((_, Wait::Restore(restoring)))) => RestoreReport {
                    restoring: Some(url(peer)),
                    only_joins: restoring.restorer.settings().founders.is_empty(),
                    record: restoring.files.record.clone(),
                    ..RestoreReport::default()
                },
                _ => return None,
            })
        };
        let answer = |url: String| {
            let report = host_at(&url).and_then(report);
            (url, report.ok_or_else(Silence::default))
        };
        restorer.peer_urls().into_iter().map(answer).collect()
    }
}
