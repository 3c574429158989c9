//! Feeds [`RevisionTimes`] with the clock, and with what consensus can prove.

use std::time::Duration;

use kvorum_proto::ids::Moment;

use super::Core;
use crate::consensus::{RaftRole, RaftStatus};
use crate::times::RevisionTimes;

impl Core {
    /// Sets the time since 1970, which only dates revisions. Call it after the inputs and before the steps.
    pub fn set_wall_clock(&mut self, now: Moment, wall: Duration) {
        if self.times.set_clock(now, wall) {
            // The clock has jumped, so a floor that was read from it before is worthless.
            self.election_floor = None;
            self.date_applied_entries();
        }
        // No other member can commit, so there is no need to ask.
        let log = self.status();
        if log.leadership.alone {
            self.times.add_floor(self.times.floor_at(log.committed));
        }
    }

    /// When the recent revisions were committed.
    pub fn revision_times(&self) -> &RevisionTimes {
        &self.times
    }

    pub(super) fn date_applied_entries(&mut self) {
        let revision = self.published_keys.current_revision();
        self.times.on_applied(self.apply.applied_index(), revision);
    }

    pub(super) fn probe_commit_if_due(&mut self) {
        if self.times.is_probe_due() && self.consensus.may_probe_commit() {
            self.consensus.probe_commit(self.times.start_probe());
        }
    }

    /// Ends a step of consensus that began with the status `before`.
    pub(super) fn collect_time_floors(&mut self, before: &RaftStatus) {
        // No probe succeeds without a leader, so only this dates the writes that have waited for an election.
        if !self.consensus.is_leader() {
            self.election_floor = None;
        } else if before.leadership.role != RaftRole::Leader {
            self.election_floor = Some(self.times.floor_at(before.last));
        } else if self.status().committed > before.committed
            && let Some(floor) = self.election_floor.take()
        {
            // A leader's first commit includes an entry of its term, so all entries from there on are younger.
            self.times.add_floor(floor);
        }
        if let Some((number, index)) = self.consensus.take_probed_commit() {
            self.times.on_probe_answered(number, index);
        }
    }
}
