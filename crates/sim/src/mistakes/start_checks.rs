//! Checks starts and restores against what the operator meant, and what the volumes have really held.

use std::collections::BTreeSet;

use kvorum_member::start::{Harm, Launch, Refusal};

use super::Site;
use super::checks::{read_volume, writes_in};
use super::host::{HostIndex, Restored};
use super::restoring::RestoreSetting;

const VERIFIED_FIRST: &str =
    "a restore must set old data aside only after it has verified its source again";

/// A restore on which founders have agreed.
pub(super) struct AgreedRestore {
    founders: BTreeSet<HostIndex>,
    /// The highest revision that clients had seen by then.
    seen_revision: i64,
    /// Of the first snapshot that was staged.
    checksum: Option<String>,
    /// The hosts that have begun to install it.
    pub(super) hosts: BTreeSet<HostIndex>,
}

impl Site {
    pub(super) fn count_refusal(&mut self, refusal: &Refusal) {
        self.count(match refusal {
            Refusal::Copy => "starts refused on a copy",
            Refusal::Removed => "starts refused after a removal",
            Refusal::EarlierData(_) => "starts refused for earlier data",
            Refusal::FounderRunsAlone(_) => "starts refused for a founder that runs alone",
            Refusal::MissingVolume(_) => "starts refused for a missing volume",
            Refusal::Harm(Harm::OldRelease(..)) => "starts refused beside etcd 3.4",
            Refusal::Harm(Harm::TrialVotes) => "starts refused for a trial with a vote",
            Refusal::Harm(Harm::QuotaBelowStore { .. }) => "starts refused for a small quota",
            Refusal::Settings(_) => "starts refused for contradicting settings",
            _ => "starts refused otherwise",
        });
    }

    pub(super) fn check_launch(&mut self, index: HostIndex, launch: &Launch) {
        let has_used_force = self.hosts[index].has_used_force;
        if self.hosts[index].misses_listed_volume {
            let details = format!("host {index} does");
            self.violate("no member may run beneath a listed mount point", details);
        }
        let volume = &mut self.hosts[index].mounted;
        volume.is_left_out = false;
        let has_had_data =
            volume.truth.is_some() || volume.restored.is_some() || volume.has_set_data_aside;
        match launch {
            Launch::Found(_) if has_had_data => self.violate(
                "a member with earlier data must not found an empty cluster",
                format!("host {index} does"),
            ),
            Launch::Found(_) | Launch::Join(_) => {}
            Launch::Force if has_used_force => self.violate(
                "--force-new-cluster must work only once",
                format!("host {index} forces again"),
            ),
            Launch::Restart if volume.knows_removal => self.violate(
                "a member that knows of its removal must not run again",
                format!("host {index} restarts"),
            ),
            Launch::Restart | Launch::Force => self.check_restored_data(index),
        }
    }

    fn check_restored_data(&mut self, index: HostIndex) {
        let host = &mut self.hosts[index];
        let Some(restored) = host.mounted.restored.take() else {
            return;
        };
        host.mounted.staged = None;
        let (state, log) = read_volume(host, &host.mounted).expect("the planner has read it");
        let revision = state.read_view().keys.current_revision();
        if restored.writes != writes_in(&state, &log) {
            let details = format!("host {index} starts with other writes than its snapshot has");
            self.violate("an old WAL must not be replayed on a restore", details);
        } else if let Some(seen) = restored.seen_revision.filter(|it| *it >= revision) {
            let details = format!("host {index} starts with {revision} after {seen}");
            self.violate("a restore must reuse no revision", details);
        }
    }

    /// Checks a founder that has decided to restore. The drill keeps no hosts apart while they agree.
    pub(super) fn check_agreement(&mut self, index: HostIndex, request: u64) {
        let founders = BTreeSet::from_iter(self.hosts[index].settings.founders.iter().copied());
        let agreed = self.restores.entry(request).or_insert(AgreedRestore {
            founders: founders.clone(),
            seen_revision: self.writes.highest_revision(),
            checksum: None,
            hosts: BTreeSet::new(),
        });
        if agreed.hosts.contains(&index) {
            let details = format!("host {index} restores again");
            self.violate("a restore setting must work only once", details);
        } else if agreed.founders != founders {
            let details = format!("{founders:?} restore beside {:?}", agreed.founders);
            self.violate(
                "members that reach each other must restore one cluster or none",
                details,
            );
        }
        let own = self.hosts[index].mounted.truth;
        let mut others = self.hosts[..self.founders].iter();
        if let Some(other) =
            others.find(|it| it.process.is_some() && own.is_some() && it.mounted.truth == own)
        {
            let details = format!("host {index} restores while host {} runs", other.index);
            self.violate("no member may be restored beside the old cluster", details);
        }
    }

    /// The host has read all of its source since the agreement, and has written the new state beside the old.
    pub(super) fn on_staged(&mut self, index: HostIndex, setting: &RestoreSetting) {
        let agreed = self.restores.get_mut(&setting.request);
        let agreed = agreed.expect("the agreement comes first");
        let checksum = &setting.snapshot.checksum;
        if agreed.checksum.get_or_insert_with(|| checksum.clone()) != checksum {
            let details = format!("host {index} restores another");
            self.violate("all members must restore the same state", details);
        }
        let volume = &mut self.hosts[index].mounted;
        (volume.staged, volume.is_left_out) = (Some(setting.clone()), false);
    }

    /// Checks a member that is about to replace its data, or to complete that after a crash.
    pub(super) fn check_install(&mut self, index: HostIndex) {
        self.audit();
        if self.hosts[index].mounted.is_left_out {
            self.count("members left out of a restore");
            return self.hosts[index].mounted.give_up_data();
        }
        let volume = &mut self.hosts[index].mounted;
        let Some(setting) = volume.staged.clone() else {
            return self.violate(VERIFIED_FIRST, format!("host {index} has staged nothing"));
        };
        let agreed = self.restores.get_mut(&setting.request);
        let agreed = agreed.expect("the agreement comes first");
        volume.give_up_data();
        volume.restored = Some(Restored {
            writes: setting.snapshot.writes,
            seen_revision: Some(agreed.seen_revision),
        });
        if agreed.hosts.insert(index) {
            self.count("members restored by the setting");
        }
    }

    /// Checks a step of a restore, before which the volume had set `archived` files aside.
    pub(super) fn check_archive(&mut self, index: HostIndex, archived: usize) {
        let volume = &self.hosts[index].mounted;
        let may_archive = volume.staged.is_some() || volume.is_left_out;
        if volume.archived_files() > archived && !may_archive {
            self.violate(VERIFIED_FIRST, format!("host {index} has moved files"));
        }
    }

    /// Checks a host that has decided to join a restore instead of carrying it out. The decision outlasts the setting.
    pub(super) fn on_rejoin(&mut self, index: HostIndex, request: u64) {
        let agreed = self.restores.get(&request);
        self.hosts[index].mounted.is_left_out =
            agreed.is_some_and(|it| !it.hosts.is_empty() && !it.founders.contains(&index));
    }
}
