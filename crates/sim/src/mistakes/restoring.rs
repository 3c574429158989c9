//! Restores by `--kvorum-restore`, with crashes at any disk call, and with the setting left set afterwards.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use kvorum_member::backend::import::KeyBucketReader;
use kvorum_member::cluster::ClusterMember;
use kvorum_member::cluster::identity::cluster_id;
use kvorum_member::recovery::revision_after_recovery;
use kvorum_member::restore::{
    Agreement, PendingRestore, Proposal, RestoreAnswers, RestoreFiles, RestoreId, RestoreReport,
    RestoreSettings, RestoreStage, RestoreStep, Restorer,
};
use kvorum_storage::bolt::BoltReader;
use kvorum_storage::vfs::{OpenMode, Vfs};

use super::Site;
use super::boot::Outcome;
use super::host::{HostIndex, RestoreSetting, founder, host_at, url};
use super::operator::SNAPSHOT;
use super::recovering::START_TIME;
use crate::disk::{Disk, DiskFault};

const ONE_STATE: &str = "all members must restore the same state";
/// About as many as a member makes from the agreement to the end.
const DISK_CALLS: u64 = 150;

impl RestoreSetting {
    fn open(&self) -> Outcome<BoltReader<<Disk as Vfs>::File>> {
        Ok(BoltReader::open(
            self.snapshot.open(Path::new(SNAPSHOT), OpenMode::Read)?,
        )?)
    }
}

/// What outlasts the hosts' volumes.
#[derive(Default)]
pub(super) struct Restores {
    receipts: BTreeSet<(String, HostIndex)>,
    /// For each setting, the writes that it has restored, and the hosts on which it has.
    done: BTreeMap<String, (BTreeSet<u64>, BTreeSet<HostIndex>)>,
}

impl Site {
    /// Sets the flag and restarts one host after the other. One may get another snapshot at first.
    pub(super) fn restore_by_setting(&mut self) {
        if !self.is_whole() {
            return;
        }
        let hosts = self.shuffled_hosts();
        let id = RestoreId::of([&self.next_serial().to_be_bytes()[..]]);
        let take = |site: &mut Self| {
            site.run_for_random(5, 15);
            let (snapshot, writes) = site.take_snapshot(hosts[0])?;
            Some(RestoreSetting {
                id,
                snapshot,
                writes,
            })
        };
        let (Some(right), Some(wrong)) = (take(self), take(self)) else {
            return;
        };
        let misled = self
            .random
            .chance(1, 2)
            .then_some(*self.random.pick(&hosts));
        for &index in &hosts {
            let setting = if misled == Some(index) {
                &wrong
            } else {
                &right
            };
            self.change_host(index, |site| {
                site.hosts[index].restore = Some(setting.clone());
            });
            self.run_for_random(0, 15);
        }
        if let Some(index) = misled.filter(|_| right.writes != wrong.writes) {
            self.run_for_random(15, 25);
            self.change_host(index, |site| site.hosts[index].restore = Some(right));
        }
        self.run_until(|site| {
            hosts
                .iter()
                .all(|it| site.hosts[*it].restorer.is_none() && site.hosts[*it].process.is_some())
        });
        self.run_until_whole("a restore must give a whole cluster");
        self.run_for_random(10, 20);
        let lost = *self.random.pick(&[0, 1, self.founders]);
        hosts.iter().for_each(|index| self.kill(*index));
        hosts[..lost].iter().for_each(|index| self.wipe(*index));
    }

    /// The part of a start that comes before everything else. Returns whether the member has stopped for a restore.
    pub(super) fn begin_restore(&mut self, index: HostIndex) -> Outcome<bool> {
        if self.is_half_installed(index)? {
            // The operator has given up the old data, which the crash may have left in place.
            self.audit();
            self.install_restored_state(index)?;
            self.forgive_lost_writes();
        }
        let host = &mut self.hosts[index];
        let files = RestoreFiles(host.files());
        let mut record = files.load()?;
        let id = host.restore.as_ref().map(|it| it.id);
        if record.pending.as_ref().is_none_or(|it| Some(it.id) != id) {
            files.cancel(&mut record)?;
        }
        let Some(id) = id.filter(|id| record.find_finished(*id).is_none()) else {
            return Ok(false);
        };
        let settings = RestoreSettings {
            id,
            name: url(index),
            founders: host
                .settings
                .founders
                .iter()
                .map(|it| founder(*it))
                .collect(),
            peer_urls: host.configured_peers().into_iter().map(url).collect(),
            is_source_live: false,
        };
        host.restorer = Some(Restorer::new(
            settings,
            files.inspect(),
            record.pending.map(|it| it.proposal),
        ));
        Ok(true)
    }

    pub(super) fn step_restore(&mut self, index: HostIndex) {
        let Some(mut restorer) = self.hosts[index].restorer.take() else {
            return;
        };
        let answers = self.restore_answers(index, &restorer);
        let disk = self.hosts[index].mounted.disk.clone();
        let pending = RestoreFiles(self.hosts[index].files())
            .load()
            .ok()
            .and_then(|it| it.pending);
        let step = match pending.and_then(|it| it.progress) {
            Some((agreement, _)) => RestoreStep::Restore(agreement),
            None => restorer.next_step(&answers),
        };
        let replaces_data = matches!(step, RestoreStep::Restore(_));
        if replaces_data {
            self.check_old_cluster_is_down(index);
            self.audit();
        }
        if self.is_rough && !matches!(step, RestoreStep::Wait(_)) && self.random.chance(1, 3) {
            self.note(|| format!("host {index} may crash during {step:?}"));
            let fault = *self
                .random
                .pick(&[DiskFault::CrashBefore, DiskFault::CrashAfter]);
            disk.schedule_fault(disk.call_count() + self.random.below(DISK_CALLS), fault);
        }
        let outcome = self.take_restore_step(index, &mut restorer, step);
        disk.clear_scheduled_faults();
        if disk.is_crashed() {
            self.count("restores interrupted");
            disk.restart();
        } else if outcome.expect("this drill has only crashes") {
            self.hosts[index].restorer = Some(restorer);
        }
        if replaces_data {
            self.forgive_lost_writes();
        }
    }

    /// Returns whether the member is still waiting.
    fn take_restore_step(
        &mut self,
        index: HostIndex,
        restorer: &mut Restorer,
        step: RestoreStep,
    ) -> Outcome<bool> {
        let host = &self.hosts[index];
        let (files, setting) = (
            RestoreFiles(host.files()),
            host.restore.clone().ok_or("no setting")?,
        );
        let members = Vec::from_iter(host.settings.founders.iter().map(|it| founder(*it)));
        let (mut record, receipt) = (files.load()?, (setting.id.to_string(), index));
        match step {
            RestoreStep::Wait(_) => {}
            RestoreStep::LookForReceipt => {
                restorer.on_receipt(self.restores.receipts.contains(&receipt).then(String::new));
            }
            RestoreStep::Propose => {
                files.cancel(&mut record)?;
                let proposal = self.propose_restore(&members, &setting)?;
                record.pending = Some(PendingRestore {
                    id: setting.id,
                    proposal: proposal.clone(),
                    progress: None,
                });
                files.save(&record)?;
                restorer.on_proposed(proposal);
            }
            RestoreStep::Restore(agreement) => {
                files.advance(&mut record, &agreement, RestoreStage::Agreed)?;
                files.stage(
                    &record,
                    (Path::new(SNAPSHOT), setting.open()?),
                    (&members, founder(index).id()),
                )?;
                self.restores.receipts.insert(receipt);
                files.advance(&mut record, &agreement, RestoreStage::Staged)?;
                self.install_restored_state(index)?;
                return Ok(false);
            }
            RestoreStep::Skip(agreement) => {
                self.count("used restore settings ignored");
                files.skip(&mut record, setting.id, agreement)?;
                return Ok(false);
            }
            RestoreStep::Rejoin(_) => return Err("all hosts with the setting are founders".into()),
        }
        Ok(true)
    }

    fn propose_restore(
        &mut self,
        members: &[ClusterMember],
        setting: &RestoreSetting,
    ) -> Outcome<Proposal> {
        let reader = setting.open()?;
        let (mut changes, mut snapshot_revision) = (KeyBucketReader::new(&reader)?, 0);
        while let Some(change) = changes.next()? {
            snapshot_revision = change.revision.main;
        }
        Ok(Proposal {
            cluster: cluster_id(members.iter().map(ClusterMember::id)).0,
            checksum: format!("{:?}", setting.writes),
            snapshot_revision,
            revision_min: revision_after_recovery(snapshot_revision, START_TIME + self.now().0),
            nonce: self.next_serial(),
        })
    }

    fn is_half_installed(&self, index: HostIndex) -> Outcome<bool> {
        let pending = RestoreFiles(self.hosts[index].files()).load()?.pending;
        let progress = pending.and_then(|it| it.progress);
        Ok(progress.is_some_and(|(_, stage)| stage >= RestoreStage::Staged))
    }

    fn install_restored_state(&mut self, index: HostIndex) -> Outcome {
        let files = RestoreFiles(self.hosts[index].files());
        let mut record = files.load()?;
        let staged = record.pending.as_ref().and_then(|it| it.progress.clone());
        // The checks come first, because the last disk calls may fail after the data is in place.
        if let Some((agreement, _)) = staged {
            self.check_restore(index, &agreement);
        }
        files.install(&mut record)?;
        Ok(())
    }

    fn check_restore(&mut self, index: HostIndex, agreement: &Agreement) {
        let host = &mut self.hosts[index];
        let Some(setting) = host.restore.clone() else {
            return;
        };
        // A volume that has these writes already is completing an interrupted attempt.
        let is_new = host
            .mounted
            .restored_writes
            .replace(setting.writes.clone())
            .is_none();
        let former = host.mounted.truth.take();
        let done = self.restores.done.entry(setting.id.to_string());
        let (writes, hosts) = done.or_insert_with(|| (setting.writes.clone(), BTreeSet::new()));
        if *writes != setting.writes {
            self.violate(ONE_STATE, format!("host {index} restores another"));
        } else if is_new && !hosts.insert(index) {
            self.violate(
                "a restore setting must work only once",
                format!("host {index} restores again"),
            );
        } else if former.is_some_and(|it| self.writes.has_seen(it, agreement.revision)) {
            self.violate("a restore must reuse no revision", format!("{agreement:?}"));
        } else if is_new {
            self.count("members restored by the setting");
        }
    }

    fn check_old_cluster_is_down(&mut self, index: HostIndex) {
        let own = self.hosts[index].mounted.truth;
        let mut others = self.hosts[..self.founders].iter();
        if let Some(other) =
            others.find(|it| it.process.is_some() && own.is_some() && it.mounted.truth == own)
        {
            let details = format!("host {index} restores while host {} runs", other.index);
            self.violate("no member may be restored beside the old cluster", details);
        }
    }

    fn restore_answers(&self, index: HostIndex, restorer: &Restorer) -> RestoreAnswers {
        let report = |peer: HostIndex| {
            let host = &self.hosts[peer];
            let is_cut = [index, peer]
                .iter()
                .any(|it| self.hosts[*it].cut_off_until > self.ticks);
            let process = host.process.as_ref();
            (!is_cut && (process.is_some() || host.restorer.is_some())).then(|| RestoreReport {
                restoring: process.is_none().then(|| url(peer)),
                cluster: process.map(|it| it.owner.cluster.0),
                history: process.map(|it| it.core.history()).unwrap_or_default(),
                record: RestoreFiles(host.files()).load().unwrap_or_default(),
            })
        };
        let answer = |url: String| {
            let report = host_at(&url).and_then(report);
            (url, report.ok_or_else(String::new))
        };
        restorer.peer_urls().into_iter().map(answer).collect()
    }
}
