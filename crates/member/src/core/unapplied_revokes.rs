//! Lets keep-alives pass a busy apply.
//!
//! A keep-alive must not succeed after its lease's revoke was acknowledged, which a faster member may have done
//! already. Waiting until the read index is applied ensures that. So does finding no such revoke in the log between
//! the applied index and the read index, however long those entries take.

use kvorum_proto::etcdserverpb::LeaseRevokeRequest;
use kvorum_proto::ids::{LeaseId, LogIndex};
use kvorum_proto::raftpb::Entry;
use prost::Message;

/// The revokes among the committed entries that are not applied yet. Entries are searched on demand, and only once.
#[derive(Debug, Default)]
pub(super) struct UnappliedRevokes {
    searched: LogIndex,
    found: Vec<(LogIndex, LeaseId)>,
}

/// An `InternalRaftRequest` whose other fields are skipped.
#[derive(Message)]
struct OnlyRevoke {
    #[prost(message, optional, tag = "9")]
    lease_revoke: Option<LeaseRevokeRequest>,
}

impl UnappliedRevokes {
    /// Returns at least the leases that are revoked after `applied` and up to `committed`, sorted; `None` if an entry
    /// is not available.
    pub(super) fn between(
        &mut self,
        applied: LogIndex,
        committed: LogIndex,
        entry_at: impl Fn(LogIndex) -> Option<Entry>,
    ) -> Option<Vec<LeaseId>> {
        self.found.retain(|(index, _)| *index > applied);
        for index in (self.searched.max(applied).0 + 1..=committed.0).map(LogIndex) {
            if let Ok(OnlyRevoke {
                lease_revoke: Some(revoke),
            }) = OnlyRevoke::decode(entry_at(index)?.data())
            {
                self.found.push((index, LeaseId(revoke.id)));
            }
            self.searched = index;
        }
        let mut leases: Vec<_> = self.found.iter().map(|(_, id)| *id).collect();
        leases.sort_unstable();
        Some(leases)
    }
}
