//! Timers: progress notifications, and ending streams after the leader is lost.

use std::time::Duration;

use kvorum_proto::ids::{Moment, Term};

use super::hub::{NO_WATCHER, WatchHub};
use super::interface::{
    PROGRESS_INTERVAL_DEFAULT, PROGRESS_INTERVAL_MIN, WatchHubOutput, WatchResponseKind,
};
use super::slab::SlabKey;
use super::stream::{HubStream, StreamId, WatcherCursor};

/// Jitter is less than the progress interval divided by this.
const JITTER_DIVISOR: u64 = 10;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum LeaderPresence {
    Known,
    Missing {
        /// When to end the streams that require a leader; `None` if that is already done.
        deadline: Option<Moment>,
    },
}

impl WatchHub {
    /// Returns when the next [`super::WatchHubInput::Tick`] is due, or `None` if no timer is set.
    pub fn next_deadline(&self) -> Option<Moment> {
        let timer = self.timers.first().map(|(at, _)| *at);
        let leader = match self.leader {
            LeaderPresence::Missing { deadline } => deadline,
            LeaderPresence::Known => None,
        };
        timer.into_iter().chain(leader).min()
    }

    pub(super) fn fire_due_timers(&mut self) {
        while let Some((at, stream)) = self.timers.first().copied() {
            if at > self.now {
                break;
            }
            self.timers.remove(&(at, stream));
            self.streams[stream].progress_at = None;
            self.send_progress_to_idle_watchers(stream);
        }
        if let LeaderPresence::Missing {
            deadline: Some(deadline),
        } = self.leader
            && deadline <= self.now
        {
            self.leader = LeaderPresence::Missing { deadline: None };
            self.end_streams_that_require_leader();
        }
    }

    /// Responds to a progress request, but only if all watchers of the stream are synced.
    ///
    /// Source: etcd v3.7.1, `server/storage/mvcc/watchable_store.go` (`progressIfSync`).
    pub(super) fn handle_progress_request(&mut self, stream: StreamId) {
        let Some(slot) = self.streams_by_id.get(&stream).copied() else {
            return;
        };
        let stream = &self.streams[slot];
        let mut watchers = stream
            .watchers
            .values()
            .map(|watcher| &self.watchers[*watcher]);
        let synced = !stream.watchers.is_empty()
            && stream.lagging.is_empty()
            && watchers.all(|watcher| watcher.min_progress_revision <= self.live_revision);
        if synced {
            let notification = self.new_response(self.live_revision, NO_WATCHER);
            self.send_response(slot, WatchResponseKind::Progress, &notification);
        }
    }

    /// Starts the stream's progress notification timer, unless it is already running.
    pub(super) fn start_progress_timer(&mut self, slot: SlabKey<HubStream>) {
        if self.streams[slot].progress_at.is_none() {
            let at = self.now + self.jittered_progress_interval();
            self.streams[slot].progress_at = Some(at);
            self.timers.insert((at, slot));
        }
    }

    /// Returns the progress notification interval plus jitter, which spreads out the notifications of clients
    /// that connected together.
    fn jittered_progress_interval(&mut self) -> Duration {
        let interval = match self.config.progress_interval {
            Duration::ZERO => PROGRESS_INTERVAL_DEFAULT,
            interval => interval.max(PROGRESS_INTERVAL_MIN),
        };
        self.draws += 1;
        let random = super::splitmix64(self.config.seed ^ super::splitmix64(self.draws));
        let jitter_max = u64::try_from(interval.as_nanos()).unwrap_or(u64::MAX) / JITTER_DIVISOR;
        interval + Duration::from_nanos(random % jitter_max)
    }

    /// Notifies synced `progress_notify` watchers that got no event in this interval. Skips them if the
    /// window is full.
    fn send_progress_to_idle_watchers(&mut self, stream: SlabKey<HubStream>) {
        let watchers: Vec<_> = self.streams[stream].watchers.values().copied().collect();
        let mut needs_timer = false;
        for slot in watchers {
            let watcher = &mut self.watchers[slot];
            if !watcher.progress_notify {
                continue;
            }
            needs_timer = true;
            let was_idle = std::mem::replace(&mut watcher.idle, true);
            let synced = watcher.position == WatcherCursor::Synced
                && watcher.min_progress_revision <= self.live_revision;
            if was_idle && synced && self.streams[stream].is_window_open() {
                let notification = self.new_response(self.live_revision, self.watchers[slot].id);
                self.send_response(stream, WatchResponseKind::Progress, &notification);
            }
        }
        if needs_timer {
            self.start_progress_timer(stream);
        }
    }

    /// Starts or clears the deadline for streams that require a leader.
    ///
    /// Source: etcd v3.7.1, `server/etcdserver/api/v3rpc/interceptor.go` (`monitorLeader`).
    pub(super) fn handle_leader_change(&mut self, term: Term, has_leader: bool) {
        self.term = term;
        self.leader = match (has_leader, self.leader) {
            (true, _) => LeaderPresence::Known,
            (false, LeaderPresence::Known) => LeaderPresence::Missing {
                deadline: Some(self.now + self.config.leaderless_max),
            },
            (false, missing) => missing,
        };
    }

    fn end_streams_that_require_leader(&mut self) {
        let streams = self.streams.iter().map(|(_, stream)| stream);
        let ended: Vec<_> = streams
            .filter(|stream| stream.requires_leader)
            .map(|stream| stream.id)
            .collect();
        for stream in ended {
            self.close_stream(stream);
            self.outputs.push_back(WatchHubOutput::NoLeader { stream });
        }
    }
}
