//! An operator puts back copies of disks, and leaves `--force-new-cluster` set.

use super::Site;
use super::checks::RIGHT_HISTORY;
use super::host::{HostIndex, Volume};

/// Enough for a member that has just started to catch up, and for its peers to save its mark.
const START_TICKS: u64 = 30;
/// Enough for several elections.
const ELECTION_TICKS: u64 = 80;

impl Site {
    /// A copy and a minority that has missed the latest writes are a quorum, and the others are down.
    pub(super) fn put_back_one_disk(&mut self) {
        if !self.is_whole() {
            return;
        }
        let hosts = self.shuffled_hosts();
        let (victim, witnesses) = (hosts[0], &hosts[1..=self.founders / 2]);
        let copy = self.copy_while_stopped(victim);
        witnesses.iter().for_each(|index| self.stop(*index));
        self.run_for_random(20, 40);
        hosts.iter().for_each(|index| self.stop(*index));
        self.change_host(victim, |site| site.hosts[victim].mounted = copy);
        for &index in witnesses {
            self.run_for_random(0, 15);
            self.hosts[index].is_enabled = true;
        }
        let end = self.ticks + ELECTION_TICKS;
        self.run_until(|site| site.ticks >= end || site.leader().is_some());
        if let Some(leader) = self.leader() {
            let details = format!("host {leader} leads with the vote of host {victim}");
            self.violate("an old copy must not stand in for a missing voter", details);
        }
        self.start_all_and_expect_no_loss();
    }

    /// Each disk was copied during a rolling restart, so most members find that a peer has seen a later start of theirs.
    pub(super) fn put_back_all_disks(&mut self) {
        if !self.is_whole() {
            return;
        }
        let hosts = self.shuffled_hosts();
        let copies = Vec::from_iter(hosts.iter().map(|it| self.copy_while_stopped(*it)));
        hosts.iter().for_each(|index| self.stop(*index));
        for (&index, copy) in hosts.iter().zip(copies) {
            self.change_host(index, |site| site.hosts[index].mounted = copy);
        }
        self.start_all_and_expect_no_loss();
    }

    /// Restarts a member that has just forced a new cluster, and still has the flag.
    pub(super) fn restart_with_force_left_set(&mut self, index: HostIndex) {
        self.hosts[index].settings.forces_new_cluster = true;
        let has_forced = |site: &Self| {
            let process = site.hosts[index].process.as_ref();
            process.is_none_or(|it| it.has_leader() && !it.has_pending_state_jobs())
        };
        if self.run_until(has_forced) && self.hosts[index].process.is_some() {
            self.count("restarts with a used --force-new-cluster");
            self.kill(index);
            self.hosts[index].has_used_force = true;
            self.run_for_random(12, 15);
        }
        let host = &mut self.hosts[index];
        (host.settings.forces_new_cluster, host.has_used_force) = (false, false);
    }

    /// Stops the member, copies its volume, and lets it run again until all its peers know of that start.
    fn copy_while_stopped(&mut self, index: HostIndex) -> Volume {
        let was_rough = std::mem::replace(&mut self.is_rough, false);
        self.hosts.iter_mut().for_each(|it| it.cut_off_until = 0);
        self.kill(index);
        let copy = self.hosts[index].mounted.copy();
        self.run_until_whole(RIGHT_HISTORY);
        self.run_for_random(START_TICKS, 2 * START_TICKS);
        self.is_rough = was_rough;
        copy
    }

    fn start_all_and_expect_no_loss(&mut self) {
        (0..self.founders).for_each(|index| self.hosts[index].is_enabled = true);
        self.run_until_whole("old copies must serve again once all voters run");
        // A member whose log contradicts that of the new leader has stopped by then.
        self.run_for_random(START_TICKS, 2 * START_TICKS);
        self.run_until_whole("old copies must elect the most recent log");
        self.audit();
    }
}
