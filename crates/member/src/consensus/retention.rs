//! Decides which applied entries a leader keeps for its followers.
//!
//! A fixed number is not enough: under load it is used up while a member restarts or receives a snapshot, so
//! the member needs another snapshot, again and again. The leader therefore keeps all entries that a follower
//! lacks, until it stops making progress. For an absent follower, and beyond [`RaftConfig::catch_up_bytes_max`], it keeps them only in the WAL. So a
//! follower catches up whenever its link is faster than the writes, however long its snapshot takes.

use std::collections::BTreeMap;

use raft::{Progress, ProgressState, ProgressTracker};

use super::RaftConfig;
use super::archive::LogArchive;
use super::wal_feed::WalFeed;

/// A follower's entries are released after this many election timeouts without progress.
const PROGRESS_WAIT_ELECTIONS: u64 = 60;

/// The same for the WAL, which is long enough for a host to reboot.
const WAL_WAIT_ELECTIONS: u64 = 900;

/// For an absent follower, the WAL keeps as many bytes as a snapshot would have, and at least these.
const ABSENT_BYTES_MIN: u64 = 1 << 30;

/// Writes count as stalled if none of those in the log is applied for this many election timeouts.
const STALL_ELECTIONS: u64 = 3;

/// What each follower needs from the log, in the current term. Times are ticks.
#[derive(Debug, Default)]
pub(super) struct LogRetention {
    followers: BTreeMap<u64, FollowerPosition>,
    /// While entries wait to be applied: the applied index, and since when they have waited at it.
    waiting: Option<(u64, u64)>,
}

#[derive(Debug, Default)]
struct FollowerPosition {
    /// The last entry that the follower has, or will have after its snapshot; 0 while unknown.
    index: u64,
    advanced_at: u64,
    responded_at: Option<u64>,
    is_delayed: bool,
    /// Such a follower is busy, and may be silent for a moment. Giving up on it would start the next snapshot.
    is_behind_since_snapshot: bool,
    feed: WalFeed,
}

impl FollowerPosition {
    fn update(&mut self, now: u64, progress: &Progress, applied: u64, config: &RaftConfig) {
        let index = progress.matched.max(progress.pending_snapshot);
        // A snapshot in flight counts as progress, because the transport ends one that stalls.
        let is_receiving = progress.state == ProgressState::Snapshot;
        if is_receiving {
            self.responded_at = Some(now);
        }
        // A follower that has every applied entry cannot advance in an idle cluster, which must not count as a stall.
        if is_receiving || index > self.index || index >= applied {
            self.index = self.index.max(index);
            self.advanced_at = now;
        }
        self.is_behind_since_snapshot = (is_receiving || self.is_behind_since_snapshot)
            && applied.saturating_sub(self.index) > config.catch_up_entries;
    }

    fn is_present(&self, now: u64, config: &RaftConfig) -> bool {
        self.responded_at
            .is_some_and(|at| now <= at + config.election_ticks as u64)
    }
}

impl LogRetention {
    pub(super) fn update(
        &mut self,
        now: u64,
        tracker: &ProgressTracker,
        applied: u64,
        config: &RaftConfig,
    ) {
        self.followers.retain(|id, _| tracker.get(*id).is_some());
        for (id, progress) in tracker.iter() {
            self.follower(now, *id)
                .update(now, progress, applied, config);
        }
        let has_unapplied = tracker.iter().any(|(_, it)| it.matched > applied);
        self.track_waiting(now, applied, has_unapplied);
    }

    fn track_waiting(&mut self, now: u64, applied: u64, has_unapplied: bool) {
        let unchanged = self.waiting.filter(|(index, _)| *index == applied);
        self.waiting = has_unapplied.then(|| unchanged.unwrap_or((applied, now)));
    }

    pub(super) fn on_heartbeat_response(&mut self, now: u64, id: u64, is_delayed: bool) {
        let follower = self.follower(now, id);
        (follower.responded_at, follower.is_delayed) = (Some(now), is_delayed);
    }

    /// Whether the follower's last heartbeat response said that it waits for a disk.
    pub(super) fn is_delayed(&self, id: u64) -> bool {
        self.followers.get(&id).is_some_and(|it| it.is_delayed)
    }

    pub(super) fn on_disconnected(&mut self, id: u64) {
        if let Some(follower) = self.followers.get_mut(&id) {
            follower.responded_at = None;
        }
    }

    /// The index after which followers need all entries in memory, if any do. An absent follower is left to the WAL, whose
    /// reads yield to writes. From memory, its whole backlog would be sent at once, and delay the other followers.
    pub(super) fn needed_after(&self, now: u64, trimmed: u64, config: &RaftConfig) -> Option<u64> {
        let election = config.election_ticks as u64;
        let is_awaited = |follower: &&FollowerPosition| {
            // Its next entry has already left the memory, so keeping later ones there would not serve it. The index 0
            // means unknown.
            let needs_snapshot = (1..trimmed).contains(&follower.index);
            follower.is_present(now, config)
                && !needs_snapshot
                && now <= follower.advanced_at + PROGRESS_WAIT_ELECTIONS * election
        };
        let awaited = self.followers.values().filter(is_awaited);
        awaited.map(|follower| follower.index).min()
    }

    /// The same for the WAL.
    pub(super) fn needed_in_wal_after(
        &self,
        now: u64,
        archive: &LogArchive,
        state_bytes: u64,
        config: &RaftConfig,
    ) -> Option<u64> {
        let stall = STALL_ELECTIONS * config.election_ticks as u64;
        let is_stalled = self.waiting.is_some_and(|(_, since)| now >= since + stall);
        let is_awaited = |follower: &&FollowerPosition| {
            let backlog_bytes = archive.bytes_after(follower.index);
            // The quorum may need this follower, and a much smaller snapshot ends the outage sooner. The state's size
            // is 0 until a checkpoint tells it.
            if is_stalled && (1..backlog_bytes / 2).contains(&state_bytes) {
                return false;
            }
            let waited = (now - follower.advanced_at) / config.election_ticks as u64;
            let is_advancing = (follower.is_present(now, config)
                || follower.is_behind_since_snapshot)
                && waited < PROGRESS_WAIT_ELECTIONS;
            let may_return = config.keeps_log_for_absent
                && waited < WAL_WAIT_ELECTIONS
                && backlog_bytes <= state_bytes.max(ABSENT_BYTES_MIN);
            // A follower whose next entry has left the archive gets a snapshot anyway.
            (is_advancing || may_return) && !(1..archive.floor()).contains(&follower.index)
        };
        self.followers
            .values()
            .filter(is_awaited)
            .map(|it| it.index)
            .min()
    }

    pub(super) fn is_present(&self, now: u64, id: u64, config: &RaftConfig) -> bool {
        self.followers
            .get(&id)
            .is_some_and(|it| it.is_present(now, config))
    }

    pub(super) fn feed(&mut self, now: u64, id: u64) -> &mut WalFeed {
        &mut self.follower(now, id).feed
    }

    fn follower(&mut self, now: u64, id: u64) -> &mut FollowerPosition {
        self.followers.entry(id).or_insert(FollowerPosition {
            advanced_at: now,
            ..FollowerPosition::default()
        })
    }
}

#[cfg(test)]
mod tests {
    use kvorum_proto::ids::MemberId;

    use super::*;

    #[test]
    fn wal_is_kept_for_silent_follower_until_it_catches_up_after_snapshot() {
        let mut config = RaftConfig::new(MemberId(1), 0, 0);
        (config.catch_up_entries, config.keeps_log_for_absent) = (5, false);
        let (mut retention, archive) = (LogRetention::default(), LogArchive::after(10, 1));
        let needed = |retention: &LogRetention, elections| {
            let now = elections * config.election_ticks as u64;
            retention.needed_in_wal_after(now, &archive, 0, &config)
        };
        let mut progress = Progress::new(1, 1);
        progress.become_snapshot(10);
        retention.follower(0, 2).update(0, &progress, 100, &config);
        assert_eq!([3, 60].map(|it| needed(&retention, it)), [Some(10), None]);
        progress.become_probe();
        progress.matched = 98;
        retention.follower(0, 2).update(0, &progress, 100, &config);
        assert_eq!([1, 3].map(|it| needed(&retention, it)), [Some(98), None]);
    }

    #[test]
    fn write_stall_releases_wal_if_snapshot_is_smaller() {
        let config = RaftConfig::new(MemberId(1), 0, 0);
        let mut archive = LogArchive::after(10, 1);
        archive.push(1, 1000);
        let is_kept = |applied_later, has_unapplied, state_bytes| {
            let (mut retention, later) =
                (LogRetention::default(), 3 * config.election_ticks as u64);
            retention.follower(0, 2).index = 10;
            retention.track_waiting(0, 20, has_unapplied);
            retention.track_waiting(later, applied_later, has_unapplied);
            retention.on_heartbeat_response(later, 2, false);
            retention.needed_in_wal_after(later, &archive, state_bytes, &config) == Some(10)
        };
        assert!(!is_kept(20, true, 100));
        assert!(is_kept(21, true, 100), "writes go on");
        assert!(is_kept(20, false, 100), "the cluster is idle");
        assert!(is_kept(20, true, 600), "the snapshot is large");
        assert!(is_kept(20, true, 0), "its size is unknown");
    }
}
