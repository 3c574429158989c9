//! Serves the read index requests of followers.

use std::collections::BTreeMap;

use bytes::Bytes;
use raft::eraftpb::{Entry, Message, MessageType};

use super::super::{FollowerTerm, convert, reads};
use super::{Consensus, to_send_output};

#[derive(Debug, Default)]
pub(super) struct PeerReads {
    /// The last request of each follower, while this leader has not committed in its term.
    early: BTreeMap<u64, Message>,
    /// Counts the heartbeat rounds that were started for followers.
    rounds: u64,
}

impl Consensus {
    /// Handles a request that has reached the leader.
    pub(super) fn on_read_request(&mut self, mut request: Message) {
        if request.from == self.config.member.0 {
            // This is our own request, returned by the previous leader. We have already retried its reads, so drop it.
            return;
        }
        if !self.may_request_read_index() {
            // raft-rs would drop it, and the follower's reads would wait for the retry after each election.
            if self.node.raft.prs().get(request.from).is_some() {
                self.peer_reads.early.insert(request.from, request);
            }
            return;
        }
        if self.read_request_proves_quorum(&request) {
            return self.respond_with_read_index(request);
        }
        // raft-rs names a round after the request's context, which etcd repeats when it retries. Late responses to the
        // first round would confirm the second, and with it all reads that came in between.
        self.peer_reads.rounds += 1;
        request.entries[0] = Entry {
            data: Bytes::copy_from_slice(&self.peer_reads.rounds.to_be_bytes()),
            context: std::mem::take(&mut request.entries[0].data),
            ..Entry::default()
        };
        // A leader takes every such request.
        let _ = self.node.step(request);
    }

    pub(super) fn serve_early_read_requests(&mut self) {
        if !self.is_leader() {
            // Only a leader can answer these. Their senders ask again when they learn of the next one.
            self.peer_reads.early.clear();
        }
        while self.may_request_read_index()
            && let Some((_, request)) = self.peer_reads.early.pop_first()
        {
            self.on_read_request(request);
        }
    }

    fn read_request_proves_quorum(&self, request: &Message) -> bool {
        reads::parse_requester_and_term(&request.entries[0].data)
            .is_some_and(|it| it.member.0 == request.from && self.is_confirmed_by(it))
    }

    /// Whether a follower's request can skip the heartbeat round: the follower is still in this leader's term, and the
    /// two form a quorum. The commit index is then a read index. See the `reads` module.
    pub(crate) fn is_confirmed_by(&self, follower: FollowerTerm) -> bool {
        self.is_leader()
            && self.node.raft.commit_to_current_term()
            && follower.term.0 == self.node.raft.term
            && self.is_quorum([self.config.member.0, follower.member.0])
    }

    fn respond_with_read_index(&mut self, mut request: Message) {
        // Before its first commit, a leader's commit index may be lower than that of its predecessor. A read at that index
        // could miss an acknowledged write.
        assert!(
            self.is_leader() && self.node.raft.commit_to_current_term(),
            "only a leader that has committed an entry of its own term may give out a read index"
        );
        let mut response = Message {
            from: self.config.member.0,
            to: request.from,
            term: self.node.raft.term,
            index: self.node.raft.raft_log.committed,
            ..Default::default()
        };
        response.set_msg_type(MessageType::MsgReadIndexResp);
        response.set_entries(request.take_entries());
        self.outputs
            .push_back(to_send_output(convert::message_to_wire(response)));
    }
}

/// Puts the follower's own context back into the responses of raft-rs.
pub(super) fn restore_read_contexts(messages: &mut [Message]) {
    for message in messages {
        if message.msg_type == MessageType::MsgReadIndexResp {
            message.entries[0].data = std::mem::take(&mut message.entries[0].context);
        }
    }
}
