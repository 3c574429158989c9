//! Detects a data directory that is lost, outdated or from another history; see `consensus::first_start` and
//! [`crate::history`].

use kvorum_proto::ids::LogIndex;
use kvorum_proto::raftpb;

use super::{Core, CoreOutput};
use crate::apply::Apply;
use crate::checkpoint::StateJob;
use crate::cluster::{ClusterMember, ReplacementInstructions};
use crate::consensus::DataDirMismatch;
use crate::history::{HistoryRecord, HistoryStamp, Relation, StartMarks, cannot_descend_from};
use crate::stop::{FatalError, StopCause};

impl Core {
    /// Gives the member the history and the marks that it has on disk. Until then it behaves like an older release. If the record
    /// asks for a new history, that is saved once the other members' removal is durable.
    pub fn set_history(&mut self, record: HistoryRecord, marks: Option<StartMarks>) {
        let revision = self.apply.read_view().keys.current_revision();
        self.consensus.set_history(record, revision);
        self.consensus.set_start_marks(marks);
        self.update_started_members();
    }

    /// What this member knows of its history.
    pub fn history(&self) -> HistoryStamp {
        self.consensus.history_stamp()
    }

    /// A number that differs between any two starts of a member.
    pub fn boot_nonce(&self) -> u64 {
        self.consensus.boot_nonce()
    }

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

    /// Whether a snapshot that would replace this member's data shows another history, although the IDs do not.
    pub(super) fn is_from_other_history(&self, message: &raftpb::Message, state: &Apply) -> bool {
        let theirs = message.vote().into();
        // Different IDs are refused by consensus. A first start has no data to lose, and a snapshot of an old term or
        // index is not installed anyway.
        self.history().compare(theirs) == Relation::Unknown
            && !self.is_first_start()
            && message.term() >= self.status().leadership.term.0
            && state.applied_index() > self.apply.applied_index()
            && (self.consensus.has_other_founding_than(theirs)
                || cannot_descend_from(&state.read_view().keys, &self.apply.read_view().keys))
    }

    pub(super) fn announce_history_if_changed(&mut self) {
        let stamp = self.history();
        if std::mem::replace(&mut self.announced_history, stamp) != stamp {
            self.outputs.push_back(CoreOutput::History(stamp));
        }
    }

    pub(super) fn update_started_members(&mut self) {
        let members = self.apply.cluster().membership.members();
        let started = members.filter(|it| it.has_published());
        self.consensus
            .set_started_members(started.map(ClusterMember::id).collect());
    }

    /// Two removed members that start together would elect a leader, so the next start has to know of the removal.
    pub(super) fn stop_as_removed(&mut self) {
        // A member with only the founding entries has no part in the old cluster. Its data may just have been restored.
        if !self.is_first_start() {
            let job = CoreOutput::StateJob(StateJob::Removal.into());
            self.outputs.push_back(job);
        }
        self.consensus.is_removed = true;
        self.outputs.push_back(CoreOutput::Removed);
    }

    pub(super) fn stop_for_data_dir_mismatch(&mut self, mismatch: DataDirMismatch) {
        let id = self.apply.local_identity().member;
        let membership = &self.apply.cluster().membership;
        let steps = ReplacementInstructions::for_member(
            id,
            membership.members(),
            &self.own_name,
            &self.own_urls,
        );
        let reason = match mismatch {
            // These steps would remove the original.
            DataDirMismatch::Cloned => mismatch.to_string(),
            DataDirMismatch::OtherCluster { .. } | DataDirMismatch::OtherHistory { .. } => format!(
                "{mismatch}; the data was left as it is; if it is the right data, stop the other members, and \
                 give them their data back or recover from this member; if not, {steps}; if `etcdctl member list` \
                 has another ID for this member, remove that one"
            ),
            DataDirMismatch::Lost => format!("{mismatch}; {}", steps.for_lost_data()),
            DataDirMismatch::Outdated {
                is_same_history: false,
                ..
            } => format!(
                "{mismatch}; nothing shows that the cluster has the same history, so check that it has the \
                 right data; then {steps}"
            ),
            _ => format!("{mismatch}; {steps}"),
        };
        let cause = Some(StopCause::Mismatch(mismatch));
        self.outputs
            .push_back(CoreOutput::Stop(FatalError { cause, reason }));
    }
}
