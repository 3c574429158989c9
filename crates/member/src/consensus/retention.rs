//! Decides which applied entries a leader keeps for its followers.
//!
//! A fixed number is not enough: under load it is used up while a member restarts or receives a snapshot, so
//! the member needs another snapshot, again and again. The leader therefore keeps all entries that a follower
//! lacks, until it stops making progress. [`RaftConfig::catch_up_bytes_max`] overrides this.

use std::collections::BTreeMap;

use raft::{ProgressState, ProgressTracker};

use super::RaftConfig;

/// A follower's entries are released after this many election timeouts without progress.
const PROGRESS_WAIT_ELECTIONS: u64 = 60;

/// What each follower needs from the log, in the current term. Times are ticks.
#[derive(Debug, Default)]
pub(super) struct LogRetention {
    followers: BTreeMap<u64, FollowerPosition>,
}

#[derive(Debug, Default)]
struct FollowerPosition {
    /// The last entry that the follower has, or will have after its snapshot; 0 while unknown.
    index: u64,
    advanced_at: u64,
    responded_at: Option<u64>,
}

impl LogRetention {
    pub(super) fn update(&mut self, now: u64, tracker: &ProgressTracker, applied: u64) {
        self.followers.retain(|id, _| tracker.get(*id).is_some());
        for (id, progress) in tracker.iter() {
            let follower = self.follower(now, *id);
            let index = progress.matched.max(progress.pending_snapshot);
            // A snapshot in flight counts as progress, because the transport ends one that stalls.
            let is_receiving = progress.state == ProgressState::Snapshot;
            if is_receiving {
                follower.responded_at = Some(now);
            }
            if is_receiving || index > follower.index || index >= applied {
                follower.index = follower.index.max(index);
                follower.advanced_at = now;
            }
        }
    }

    pub(super) fn on_heartbeat_response(&mut self, now: u64, id: u64) {
        self.follower(now, id).responded_at = Some(now);
    }

    pub(super) fn on_disconnected(&mut self, id: u64) {
        if let Some(follower) = self.followers.get_mut(&id) {
            follower.responded_at = None;
        }
    }

    /// The index after which followers need all entries, if any do.
    pub(super) fn needed_after(&self, now: u64, trimmed: u64, config: &RaftConfig) -> Option<u64> {
        let election = config.election_ticks as u64;
        let is_awaited = |follower: &&FollowerPosition| {
            let is_present = follower.responded_at.is_some_and(|at| now <= at + election);
            let needs_snapshot = (1..trimmed).contains(&follower.index);
            (is_present || config.keeps_log_for_absent)
                && !needs_snapshot
                && now <= follower.advanced_at + PROGRESS_WAIT_ELECTIONS * election
        };
        let awaited = self.followers.values().filter(is_awaited);
        awaited.map(|follower| follower.index).min()
    }

    fn follower(&mut self, now: u64, id: u64) -> &mut FollowerPosition {
        self.followers.entry(id).or_insert(FollowerPosition {
            advanced_at: now,
            ..FollowerPosition::default()
        })
    }
}
