//! Asks for the read indexes that date revisions; see [`crate::times`].
//!
//! A probe is a round of its own, so that no client's read waits for it. It is not retried.

use kvorum_proto::ids::{LogIndex, Term};

use super::Consensus;

impl Consensus {
    pub(crate) fn may_probe_commit(&self) -> bool {
        // Until its first commit, a leader keeps one request of each follower, which must be that of the clients.
        !self.halted
            && !self.leadership.alone
            && self.node.raft.commit_to_current_term()
            && self.may_request_read_index()
    }

    pub(crate) fn probe_commit(&mut self, number: u64) {
        let context = self.reads.probe_context(number, Term(self.node.raft.term));
        self.node.read_index(context.to_vec());
    }

    /// The number and the read index of the probe that was answered last.
    pub(crate) fn take_probed_commit(&mut self) -> Option<(u64, LogIndex)> {
        self.reads.take_probe_answer()
    }
}
