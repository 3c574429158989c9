//! Carries out the decisions of `disk_health`, `shortage` and `link_health`, for a member that cannot keep up.

use kvorum_proto::etcdserverpb::internal_raft_request::Payload;
use kvorum_proto::etcdserverpb::{AlarmRequest, InternalRaftRequest, RequestHeader};
use kvorum_proto::ids::{LogIndex, MemberId, RequestId};
use prost::Message as _;
use raft::ProgressState;
use raft::eraftpb::{Entry, Message, MessageType};

use super::super::disk_health::DiskAction;
use super::super::shortage::{LogFacts, TrialAction};
use super::super::{
    ConsensusOutput, DiskCondition, Resource, ShortageNotice, Standing, StoreFootprint, Trouble,
};
use super::Consensus;
use crate::quota;

impl Consensus {
    /// Why this member has stepped aside, if it has. It then refuses proposals and reads.
    pub fn trouble(&self) -> Option<Trouble> {
        let is_hung = self.disk.condition() == DiskCondition::Bypassed;
        is_hung
            .then_some(Trouble::HungDisk)
            .or(self.shortage.trouble())
    }

    /// Whether this member and its peers keep up.
    pub fn standing(&self) -> Standing {
        let (disk, local) = (self.disk.condition(), self.config.member);
        Standing {
            disk,
            are_commits_stalled: self.disk.are_commits_stalled(),
            trouble: self.trouble(),
            has_left_log: disk == DiskCondition::Bypassed || self.shortage.has_left_log(),
            held_for_disk_of: self.shortage.holder(Resource::Disk, local),
            held_for_memory_of: self.shortage.holder(Resource::Memory, local),
            is_quorum_short: self.shortage.is_quorum_short(),
            peers_aside: self.shortage.peers_aside(),
        }
    }

    /// Tells the rule for shortages the size of the store, if it needs that.
    pub fn update_footprint(&mut self, measure: impl FnOnce() -> StoreFootprint) {
        if !self.shortage.is_idle() {
            self.shortage.footprint = measure();
        }
    }

    pub(super) fn check_disk(&mut self) {
        let mut status = self.status();
        // The reported role is that of the last poll.
        status.leadership = self.current_leadership();
        // Apply and all reads wait for such a change, although the log itself is durable.
        status.persisted = self
            .saved_through()
            .map_or(status.persisted, |it| it.min(status.persisted));
        match self
            .disk
            .tick(self.now, &status, !self.pending_appends.is_empty())
        {
            Some(DiskAction::AppendWitness) if self.is_leader() => self.append_witness(),
            // A learner must cost the voters nothing, so it waits for their next write.
            Some(DiskAction::AppendWitness) if !self.node.raft.promotable() => {}
            Some(DiskAction::AppendWitness) => self.propose_witness(),
            Some(DiskAction::HandOver) => self.hand_over(
                "disk is hung or much slower than those of its peers",
                |_, _| true,
            ),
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
            is_leader: self.is_leader(),
            has_leader: raft.leader_id != raft::INVALID_ID,
            is_voter: raft.promotable(),
            other_voters,
            last: raft.raft_log.last_index(),
            committed: raft.raft_log.committed.max(self.disk.announced_commit()),
            applied: raft.raft_log.applied,
        };
        match self.shortage.update(self.now, facts) {
            // Unlike a hung leader, this one works, so a handover that is likely to fail would only delay deletes.
            Some(TrialAction::HandOver) => self.hand_over("disk or memory is full", |it, id| {
                !it.shortage.is_peer_short(id) && it.retention.is_present(it.now, id.0, &it.config)
            }),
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
        let mut starved = Vec::from_iter(self.other_voters().filter(|it| {
            it.matched < overdue
                && !self.link.had_trouble(it.member)
                && self.retention.is_present(now, it.member.0, &self.config)
        }));
        // Another leader helps only if the starved followers can elect one and commit without this member.
        if !(raft.prs()).has_quorum(&starved.iter().map(|it| it.member.0).collect()) {
            return;
        }
        // A voter rejects a candidate whose log is shorter than its own, so pick a follower with the longest log.
        let longest = starved.iter().map(|it| it.matched).max();
        starved.retain(|it| Some(it.matched) == longest);
        let is_fit = |_: &Self, id| starved.iter().any(|it| it.member == id);
        if let Some(successor) = self.choose_successor("link is too slow for its entries", is_fit) {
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
    fn offer_snapshot(&mut self, peer: MemberId) {
        let applied = self.node.raft.raft_log.applied;
        if self.leadership.settled
            && self.is_leader()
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
        if self.disk.condition() == DiskCondition::Bypassed {
            // The entries would pile up in memory for as long as the disk hangs.
            return false;
        }
        let own_last = self.node.raft.raft_log.last_index();
        // Raft stores nothing after a gap, and nothing twice.
        let is_new = |it: &&Entry| append.index <= own_last && it.index > own_last;
        let new_entries = append.entries.iter().filter(is_new);
        let last = append.index + append.entries.len() as u64;
        let cost = |resource| new_entries.map(|it| entry_cost(it, resource)).sum();
        self.shortage
            .takes_append(last, last <= append.commit, cost)
    }

    pub(super) fn withhold_responses_if_short(&self, messages: &mut Vec<Message>) {
        let Some(limit) = self.shortage.acknowledges_through() else {
            return;
        };
        // Acknowledging a committed entry cannot help a quorum to form, so it does not spoil the trial.
        let limit = limit.max(self.node.raft.raft_log.committed);
        if self.shortage.is_silent() {
            messages.retain(|it| it.msg_type != MessageType::MsgHeartbeatResponse);
        }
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

    fn hand_over(&mut self, reason: &str, may_succeed: impl Fn(&Self, MemberId) -> bool) {
        if let Some(successor) = self.choose_successor(reason, may_succeed) {
            self.node.transfer_leader(successor.0);
        }
    }

    /// Picks the voter that has stored the most. Among equals, a retry picks another one.
    fn choose_successor(
        &mut self,
        reason: &str,
        may_succeed: impl Fn(&Self, MemberId) -> bool,
    ) -> Option<MemberId> {
        let voters = self
            .other_voters()
            .filter(|it| may_succeed(self, it.member));
        let is_untried = |member: MemberId| Some(member) != self.last_successor;
        let successor = voters.max_by_key(|it| (it.rank_as_successor(), is_untried(it.member)))?;
        tracing::warn!(
            to = %successor.member,
            "transferring leadership because this member's {reason}"
        );
        self.last_successor = Some(successor.member);
        self.last_successor
    }
}

/// Deletes and compactions take no memory, so they reach a member that has no margin left.
fn entry_cost(entry: &Entry, resource: Resource) -> u64 {
    let request = InternalRaftRequest::decode(entry.data.clone()).ok();
    let payload = request.and_then(|it| it.payload);
    let added = payload.map_or(0, |it| quota::request_cost(&it));
    match resource {
        Resource::Disk => added.max(entry.data.len() as u64),
        Resource::Memory => added,
    }
}
