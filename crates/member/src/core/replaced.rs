//! Detects a lost or outdated data directory; see `consensus::first_start`.

use kvorum_proto::ids::LogIndex;
use kvorum_proto::raftpb;

use super::{Core, Output};
use crate::cluster::Replacement;
use crate::consensus::WrongDisk;

impl Core {
    /// On a first start, blocks messages with each peer until [`Input::PeerRecord`] confirms that the peer
    /// lists this member as unstarted. Returns whether the shell must query the peers. `name` and `urls` are
    /// fallbacks for the replacement instructions.
    ///
    /// [`Input::PeerRecord`]: super::Input::PeerRecord
    pub fn await_peers(&mut self, name: &str, urls: &[String]) -> bool {
        name.clone_into(&mut self.own_name);
        self.own_urls = urls.to_vec();
        self.consensus.await_peers()
    }

    /// Blocks a peer's entries until [`Input::History`] reports that the logs were compared. Returns whether
    /// the shell must compare them.
    ///
    /// [`Input::History`]: super::Input::History
    pub fn await_histories(&mut self) -> bool {
        self.consensus.await_histories()
    }

    /// The last committed entry at or before `up_to`, if it is still in memory.
    pub fn committed_entry(&self, up_to: LogIndex) -> Option<raftpb::Entry> {
        self.entry(up_to.min(self.status().committed))
    }

    /// Whether the log has nothing but the founding entries of the cluster.
    pub fn is_first_start(&self) -> bool {
        self.consensus.is_first_start()
    }

    pub(super) fn wrong_disk(&mut self, reason: WrongDisk) {
        let id = self.apply.local().member;
        let membership = &self.apply.cluster().roster;
        let steps = Replacement::of(id, membership.members(), &self.own_name, &self.own_urls);
        self.outputs.push_back(Output::Stop {
            reason: format!("{reason}; {steps}"),
        });
    }
}
