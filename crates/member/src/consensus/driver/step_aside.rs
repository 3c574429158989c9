//! Carries out the decisions of `disk_health`, `shortage` and `link_health`, for a member that cannot keep up.

use std::collections::BTreeSet;

use kvorum_proto::etcdserverpb::internal_raft_request::Payload;
use kvorum_proto::etcdserverpb::{AlarmRequest, InternalRaftRequest, RequestHeader};
use kvorum_proto::ids::{LogIndex, MemberId, RequestId};
use prost::Message as _;
use raft::ProgressState;
use raft::eraftpb::{Entry, Message, MessageType};

use super::super::disk_health::DiskAction;
use super::super::shortage::{LogFacts, TrialAction};
use super::super::{ConsensusOutput, PeerProgress, Resource, ShortageNotice, StoreFootprint};
use super::Consensus;
use crate::condition::{Disk, Reason, choose_successor};
use crate::quota;

impl Consensus {
    /// The member for whose sake writes are held, because it lacks `resource`. It may be this one.
    pub fn needed_member(&self, resource: Resource) -> Option<MemberId> {
        self.shortage.holder(resource, self.config.member)
    }

    /// Whether this member is full, and those with room are no quorum even if all of them run.
    pub fn is_quorum_short(&self) -> bool {
        self.shortage.is_quorum_short()
    }

    /// The peers that have stepped aside because they are full.
    pub fn peers_aside(&self) -> BTreeSet<MemberId> {
        self.shortage.peers_aside()
    }

    /// Tells the rule for shortages the size of the store, if it needs that.
    pub fn update_footprint(&mut self, measure: impl FnOnce() -> StoreFootprint) {
        if !self.shortage.is_idle() {
            self.shortage.footprint = measure();
        }
    }

    /// Tells the rule for shortages how much the WAL can take without more disk space.
    pub fn set_zeroed_wal_bytes(&mut self, bytes: u64) {
        self.shortage.set_prepared_bytes(bytes);
    }

    pub(super) fn check_disk(&mut self) {
        let mut status = self.status();
        // The reported role is that of the last poll.
        status.leadership = self.current_leadership();
        // Apply and all reads wait for such a change, although the log itself is durable.
        status.persisted = self
            .saved_through()
            .map_or(status.persisted, |it| it.min(status.persisted));
        self.disk.track_apply(self.is_apply_blocked);
        self.disk.track_substitute(self.shortage.has_substitute());
        match self
            .disk
            .tick(self.now, &status, !self.pending_appends.is_empty())
        {
            Some(DiskAction::AppendWitness) if self.is_leader() => self.append_witness(),
            // A learner must cost the voters nothing, so it waits for their next write.
            Some(DiskAction::AppendWitness) if !self.node.raft.promotable() => {}
            Some(DiskAction::AppendWitness) => self.propose_witness(),
            Some(DiskAction::HandOver(reason)) => {
                let cause = "disk is hung or much slower than those of its peers";
                warn_of_handover(self.hand_over(reason), cause);
            }
            None => {}
        }
    }

    pub(super) fn check_shortage(&mut self) {
        if self.shortage.is_idle() {
            return;
        }
        let raft = &self.node.raft;
        let voters = raft.prs().conf().to_conf_state().voters.into_iter();
        let mut other_voters = Vec::from_iter(voters.filter(|id| *id != raft.id).map(MemberId));
        other_voters.sort_unstable();
        let facts = LogFacts {
            term: raft.term,
            is_leader: self.is_leader(),
            has_leader: raft.leader_id != raft::INVALID_ID,
            is_voter: raft.promotable(),
            other_voters,
            last: raft.raft_log.last_index(),
            committed: raft.raft_log.committed.max(self.disk.announced_commit()),
            applied: raft.raft_log.applied,
        };
        match self.shortage.update(self.now, facts) {
            Some(TrialAction::HandOver) => {
                warn_of_handover(self.hand_over(Reason::Unfit), "disk or memory is full");
            }
            Some(TrialAction::ProposeWitness) => self.propose_witness(),
            None => {}
        }
        let notice = self.shortage.take_notice();
        self.outputs.extend(notice.map(ConsensusOutput::Shortage));
    }

    pub(super) fn check_link(&mut self) {
        let (raft, now) = (&self.node.raft, self.now);
        for (&id, progress) in raft.prs().iter() {
            // The next leader would have to begin a snapshot anew.
            if progress.pending_snapshot != 0 || self.shortage.is_peer_short(MemberId(id)) {
                self.link.on_trouble_of(now, MemberId(id));
            }
        }
        let last = LogIndex(raft.raft_log.last_index());
        let last = self.is_leader().then_some(last);
        let overdue = self.link.tick(now, last, &self.config);
        // An overdue entry that is committed has reached a quorum, so writes still succeed.
        let Some(overdue) = overdue.filter(|it| it.0 > raft.raft_log.committed) else {
            return;
        };
        let is_starved = |it: &PeerProgress| {
            it.matched < overdue && it.is_present && !self.link.had_trouble(it.member)
        };
        let mut starved = Vec::from_iter(self.other_voters().filter(is_starved));
        // Another leader helps only if the starved followers can elect one and commit without this member.
        if !(raft.prs()).has_quorum(&starved.iter().map(|it| it.member.0).collect()) {
            return;
        }
        // A voter rejects a candidate whose log is shorter than its own, so pick a follower with the longest log.
        let longest = starved.iter().map(|it| it.matched).max();
        starved.retain(|it| Some(it.matched) == longest);
        if let Some(successor) = choose_successor(Reason::MustLeave, starved, self.last_successor) {
            warn_of_handover(Some(successor), "link is too slow for its entries");
            self.last_successor = successor;
            self.link.on_handover();
            // A transfer would first send the overdue entries. Stepping down is too slow as well, because each
            // late append resets the followers' election timers.
            self.node.raft.send_timeout_now(successor.0);
        }
    }

    pub(super) fn on_shortage_of_peer(&mut self, peer: MemberId, notice: ShortageNotice) {
        if self.node.raft.prs().get(peer.0).is_none() {
            // The notice comes from a stranger or a removed member, which must not be able to hold writes.
            return;
        }
        self.shortage.on_notice(self.now, peer, notice);
        self.check_shortage();
        self.offer_snapshot(peer);
    }

    /// Sends a full peer a snapshot, because replaying the log would make it store keys that were deleted later.
    /// A new leader does so before its first commit, which may depend on that peer.
    fn offer_snapshot(&mut self, peer: MemberId) {
        let applied = self.node.raft.raft_log.applied;
        if self.is_leader()
            && let Some(progress) = self.node.raft.mut_prs().get_mut(peer.0)
            && progress.state != ProgressState::Snapshot
            && progress.matched < applied
            && self.shortage.take_snapshot_offer(peer)
        {
            progress.become_probe();
            // The notice is a sign of life, although the peer answers no heartbeats.
            (progress.pending_request_snapshot, progress.recent_active) = (applied, true);
            self.node.raft.send_append(peer.0);
        }
    }

    /// Returns whether this member has the means to store the append.
    pub(super) fn takes_append(&mut self, append: &Message) -> bool {
        self.disk.on_commit_announced(append.commit);
        if append.commit > append.index {
            self.shortage.on_commit_without_this_member();
        }
        if self.disk.wal_condition() == Disk::Bypassed {
            // The entries would pile up in memory for as long as the disk hangs.
            return false;
        }
        let own_last = self.node.raft.raft_log.last_index();
        if append.index <= own_last && !append.entries.is_empty() {
            self.shortage.on_log_continued();
        }
        // Raft stores nothing after a gap, and nothing twice.
        let is_new = |it: &&Entry| append.index <= own_last && it.index > own_last;
        let new_entries = append.entries.iter().filter(is_new);
        let last = append.index + append.entries.len() as u64;
        let cost = |resource| new_entries.clone().map(|it| entry_cost(it, resource)).sum();
        self.shortage
            .takes_append(last, last <= append.commit, cost)
    }

    /// Returns whether this member, as the leader, has the means to store a follower's proposal.
    pub(super) fn takes_forwarded(&mut self, entry: &Entry) -> bool {
        (self.shortage).has_room_for(|resource| entry_cost(entry, resource))
    }

    pub(super) fn withhold_responses_if_short(&self, messages: &mut Vec<Message>) {
        if self.shortage.is_silent() || self.disk.makes_way() {
            messages.retain(|it| it.msg_type != MessageType::MsgHeartbeatResponse);
        }
        let Some(limit) = self.shortage.acknowledges_through() else {
            return;
        };
        // Acknowledging a committed entry cannot help a quorum to form, so it does not spoil the trial.
        let limit = limit.max(self.node.raft.raft_log.committed);
        for message in messages {
            // An acknowledgement of less than it has is safe, and keeps the entries coming.
            if message.msg_type == MessageType::MsgAppendResponse && !message.reject {
                message.index = message.index.min(limit);
            }
        }
    }

    /// An ordinary learner must cost the voters nothing, so it waits for their next write.
    pub(super) fn advance_log(&mut self) {
        let raft = &self.node.raft;
        if raft.leader_id != raft::INVALID_ID
            && (raft.promotable() || self.config.serves_as_learner)
        {
            self.propose_witness();
        }
    }

    /// Bypasses the queue and its limits, which a hung disk soon reaches.
    fn append_witness(&mut self) {
        let raft = &mut self.node.raft;
        if raft.append_entry(&mut [Entry::default()]) {
            raft.bcast_append();
        }
    }

    /// Lists the alarms, because an empty entry would make an etcd leader restart all leases.
    fn propose_witness(&mut self) {
        let request = InternalRaftRequest {
            header: Some(RequestHeader::default()),
            payload: Some(Payload::Alarm(AlarmRequest::default())),
            ..InternalRaftRequest::default()
        };
        let entry = Entry {
            data: request.encode_to_vec().into(),
            ..Entry::default()
        };
        self.queue_proposal(RequestId(0), entry);
    }

    /// A transfer that fails ends after an election timeout, and then the next voter gets its turn.
    pub(super) fn hand_over_if_diverged(&mut self) {
        if self.condition().has_diverged()
            && self.node.raft.lead_transferee.is_none()
            && let Some(to) = self.hand_over(Reason::Divergence)
        {
            tracing::info!(%to, "transferring leadership because this member has diverged");
        }
    }

    /// Starts a transfer, if this member leads and finds a successor.
    pub(super) fn hand_over(&mut self, reason: Reason) -> Option<MemberId> {
        self.last_successor = choose_successor(reason, self.other_voters(), self.last_successor)?;
        self.node.transfer_leader(self.last_successor.0);
        Some(self.last_successor)
    }
}

fn warn_of_handover(to: Option<MemberId>, cause: &str) {
    to.inspect(|to| tracing::warn!(%to, "transferring leadership because this member's {cause}"));
}

/// Deletes and compactions take no memory, so they reach a member that has no margin left.
fn entry_cost(entry: &Entry, resource: Resource) -> u64 {
    let request = InternalRaftRequest::decode(entry.data.clone()).ok();
    let payload = request.and_then(|it| it.payload);
    let added = payload.map_or(0, |it| quota::request_cost(&it));
    match resource {
        // It is written to the WAL, and then to a segment.
        Resource::Disk => entry.data.len() as u64 + added,
        Resource::Memory => added,
    }
}
