//! Detects a lost or outdated data directory; see `consensus::first_start`.

use kvorum_proto::ids::LogIndex;
use kvorum_proto::raftpb;

use super::{Core, CoreOutput};
use crate::cluster::ReplacementInstructions;
use crate::consensus::DataDirMismatch;

impl Core {
    /// On a first start, blocks messages with each peer until [`CoreInput::PeerRecord`] confirms that the peer
    /// lists this member as unstarted. Returns whether the shell must query the peers. `name` and `urls` are
    /// fallbacks for the replacement instructions.
    ///
    /// [`CoreInput::PeerRecord`]: super::CoreInput::PeerRecord
    pub fn require_peer_records(&mut self, name: &str, urls: &[String]) -> bool {
        name.clone_into(&mut self.own_name);
        self.own_urls = urls.to_vec();
        self.consensus.require_peer_records()
    }

    /// Blocks a peer's entries until [`CoreInput::History`] reports that the logs were compared. Returns whether
    /// the shell must compare them.
    ///
    /// [`CoreInput::History`]: super::CoreInput::History
    pub fn require_history_check(&mut self) -> bool {
        self.consensus.require_history_check()
    }

    /// The last committed entry at or before `up_to`, if it is still in memory.
    pub fn last_committed_entry_up_to(&self, up_to: LogIndex) -> Option<raftpb::Entry> {
        self.entry(up_to.min(self.status().committed))
    }

    /// Whether the log has nothing but the founding entries of the cluster.
    pub fn is_first_start(&self) -> bool {
        self.consensus.is_first_start()
    }

    pub(super) fn stop_for_data_dir_mismatch(&mut self, reason: DataDirMismatch) {
        let id = self.apply.local_identity().member;
        let membership = &self.apply.cluster().membership;
        let steps = ReplacementInstructions::for_member(
            id,
            membership.members(),
            &self.own_name,
            &self.own_urls,
        );
        self.outputs.push_back(CoreOutput::WrongDisk(reason));
        self.outputs.push_back(CoreOutput::Stop {
            reason: format!("{reason}; {steps}"),
        });
    }
}
