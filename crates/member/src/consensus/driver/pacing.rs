//! Limits the bytes on their way to a follower.
//!
//! raft-rs limits only the number of messages, which can be far more than the queue to a peer holds. After each dropped
//! message it sends everything again, so a slow link would carry little but duplicates. While a follower lacks more than
//! [`RaftConfig::in_flight_bytes_max`](super::RaftConfig), raft-rs therefore has no window for it, and this module sends.

use kvorum_proto::ids::MemberId;
use raft::eraftpb::{Entry, Message, MessageType};
use raft::{Progress, ProgressState};

use super::super::MESSAGES_IN_FLIGHT_MAX;
use super::Consensus;

/// A larger probe is not repeated with every heartbeat.
const CHEAP_PROBE_BYTES: usize = 1 << 10;

/// Outlives a term, as the size of the window in raft-rs does.
#[derive(Debug, Default)]
pub(super) struct FollowerPace {
    is_paced: bool,
    /// What the follower had at the last check for a stall.
    checked: u64,
    probe: Option<SentProbe>,
}

/// Times are ticks.
#[derive(Clone, Copy, Debug)]
struct SentProbe {
    term_and_index: (u64, u64),
    first_at: u64,
    next_at: u64,
}

impl Consensus {
    /// Whether a follower can take another message.
    pub(super) fn has_room_for(&self, progress: &Progress) -> bool {
        if progress.state != ProgressState::Replicate {
            // A follower that is being probed takes one message at a time, and one that receives a snapshot takes none.
            return !progress.is_paused();
        }
        let log = self.node.store();
        let in_flight = log.bytes_after(progress.matched) - log.bytes_after(progress.next_idx - 1);
        in_flight < self.config.in_flight_bytes_max && progress.ins.count() < MESSAGES_IN_FLIGHT_MAX
    }

    pub(super) fn pace_followers(&mut self) {
        if !self.is_leader() {
            return;
        }
        let followers = self.node.raft.prs().iter().filter_map(|(&id, progress)| {
            let lacks = self.node.store().bytes_after(progress.matched);
            let is_far = id != self.config.member.0 && lacks > self.config.in_flight_bytes_max;
            // A follower that has just caught up is included once more, to give its window back to raft-rs.
            (is_far || self.is_paced(id)).then_some((id, is_far))
        });
        let mut followers = Vec::from_iter(followers);
        // raft-rs lists the followers in hash order, and the messages must be the same in every run of the simulator.
        followers.sort_unstable();
        for (id, is_far) in followers {
            self.paces.entry(id).or_default().is_paced = is_far;
            self.restore_window(id);
            let is_replicating = |it: &Progress| it.state == ProgressState::Replicate;
            if self.node.raft.prs().get(id).is_some_and(is_replicating) {
                self.fill_window(id, self.node.raft.raft_log.last_index());
            }
        }
    }

    fn is_paced(&self, id: u64) -> bool {
        self.paces.get(&id).is_some_and(|it| it.is_paced)
    }

    fn restore_window(&mut self, id: u64) {
        let messages = match self.is_paced(id) {
            true => 0,
            false => MESSAGES_IN_FLIGHT_MAX,
        };
        self.node.raft.adjust_max_inflight_msgs(id, messages);
    }

    fn send_one_append(&mut self, id: u64) {
        let raft = &mut self.node.raft;
        // raft-rs sends nothing while the window is zero, so the window is opened for this one message.
        raft.adjust_max_inflight_msgs(id, MESSAGES_IN_FLIGHT_MAX);
        raft.send_append(id);
        self.restore_window(id);
    }

    /// Sends entries up to about `last`, for as long as the follower has room and the log has them at hand.
    fn fill_window(&mut self, id: u64, last: u64) {
        let mut previous = 0;
        // If a send has not moved `next_idx`, raft-rs could not get the entries, and another attempt would fail too.
        while let Some(progress) = self.node.raft.prs().get(id)
            && (previous + 1..=last).contains(&progress.next_idx)
            && self.has_room_for(progress)
        {
            previous = progress.next_idx;
            self.send_one_append(id);
        }
    }

    /// Sends what the follower still needs of these entries from the WAL.
    pub(super) fn send_archived(&mut self, id: u64, entries: Vec<Entry>) {
        if let Some(last) = entries.last().map(|it| it.index) {
            self.node.mut_store().lend(Some(entries));
            self.fill_window(id, last);
            self.node.mut_store().lend(None);
        }
    }

    /// If the last messages were lost, the follower rejects an empty append, and raft-rs goes back.
    pub(super) fn probe_stalled_followers(&mut self) {
        if !self.is_leader() || !self.now.is_multiple_of(self.config.election_ticks as u64) {
            return;
        }
        let (tracker, mut stalled) = (self.node.raft.prs(), Vec::new());
        self.paces.retain(|id, _| tracker.get(*id).is_some());
        for (&id, progress) in tracker.iter() {
            let pace = self.paces.entry(id).or_default();
            // Otherwise raft-rs sends something after each heartbeat.
            let is_silent = pace.is_paced || progress.next_idx <= self.node.store().trimmed_index();
            if std::mem::replace(&mut pace.checked, progress.matched) == progress.matched
                && is_silent
                && progress.state == ProgressState::Replicate
                && progress.matched + 1 < progress.next_idx
                && self.retention.is_present(self.now, id, &self.config)
            {
                stalled.push(id);
            }
        }
        stalled.sort_unstable();
        (stalled.into_iter()).for_each(|id| self.send_empty_append(id));
    }

    /// Only appends show that the others commit without it, and a follower whose disk hangs soon has no room for them.
    pub(super) fn on_slow_disk_of(&mut self, id: u64) {
        self.link.on_trouble_of(self.now, MemberId(id));
        let is_full =
            |it: &Progress| it.state == ProgressState::Replicate && !self.has_room_for(it);
        if self.node.raft.prs().get(id).is_some_and(is_full) {
            self.send_empty_append(id);
        }
    }

    fn send_empty_append(&mut self, id: u64) {
        self.node.mut_store().lend(Some(Vec::new()));
        self.send_one_append(id);
        self.node.mut_store().lend(None);
    }

    /// A late rejection of an append that the follower has acknowledged since. While it probes, raft-rs would go back
    /// before the acknowledged entries, which are no longer kept, and send a snapshot.
    pub(super) fn is_overtaken_rejection(&self, message: &Message) -> bool {
        let is_overtaken =
            |it: &Progress| it.state == ProgressState::Probe && message.index <= it.matched;
        message.msg_type == MessageType::MsgAppendResponse
            && message.reject
            // A member without a log rejects without a hint.
            && message.reject_hint > 0
            && message.term == self.node.raft.term
            && self.node.raft.prs().get(message.from).is_some_and(is_overtaken)
    }

    /// A follower that resumes answers thousands of old heartbeats at once, and raft-rs builds a whole probe for each.
    pub(super) fn drop_repeated_append(&mut self) {
        let key = |it: &Message| (it.msg_type, it.to, it.term, it.index, it.entries.len());
        let queue = &mut self.node.raft.msgs;
        let last =
            queue.pop_if(|it| it.msg_type == MessageType::MsgAppend && !it.entries.is_empty());
        let new = last.filter(|last| queue.iter().all(|it| key(it) != key(last)));
        queue.extend(new);
    }

    /// raft-rs repeats a probe after every heartbeat and read index round, even if the first is still on its way. On a slow
    /// link the copies would hold up new entries, so a repeat keeps only one entry. If even that is large, the pauses
    /// double, up to an election timeout. Returns whether to send the message.
    pub(super) fn thin_out_probe(&mut self, message: &mut Message) -> bool {
        let progress = self.node.raft.prs().get(message.to);
        if message.msg_type != MessageType::MsgAppend
            || progress.is_none_or(|it| it.state != ProgressState::Probe)
            || message.entries.is_empty()
        {
            return true;
        }
        let term_and_index = (message.term, message.index);
        let probe = &mut self.paces.entry(message.to).or_default().probe;
        let earlier = probe.filter(|it| it.term_and_index == term_and_index);
        if let Some(earlier) = earlier {
            // Without any entry, the response might show no progress, and raft-rs would keep probing. A new list frees the old one.
            message.entries = vec![message.entries[0].clone()].into();
            if self.now < earlier.next_at {
                return message.entries[0].data.len() <= CHEAP_PROBE_BYTES;
            }
        }
        let first_at = earlier.map_or(self.now, |it| it.first_at);
        let pause = (self.now - first_at).clamp(1, self.config.election_ticks as u64);
        *probe = Some(SentProbe {
            term_and_index,
            first_at,
            next_at: self.now + pause,
        });
        true
    }
}
