//! The messages of a repair, and the sender's decision.

use kvorum_proto::etcdserverpb::AlarmType;
use kvorum_proto::ids::{ClusterId, LogIndex, MemberId};
use kvorum_proto::raftpb::Entry;
use serde::{Deserialize, Serialize};

use crate::backend::BackendExport;
use crate::consensus::FOUNDING_TERM;
use crate::core::Core;
use crate::history::{HistoryStamp, Relation};

/// Asks a peer for its state.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub struct StateRequest {
    pub(super) cluster: u64,
    pub(super) member: u64,
    /// The state must include this log entry.
    pub(super) index_min: u64,
    /// The asking member's commit index.
    pub(super) commit: u64,
    #[serde(default)]
    pub(super) history: HistoryStamp,
}

impl StateRequest {
    /// The member that asks.
    pub fn member(&self) -> MemberId {
        MemberId(self.member)
    }
}

/// Describes the state that a peer is about to send.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub struct StateOffer {
    pub(super) member: u64,
    /// The last log entry in the state.
    pub index: u64,
    pub(super) term: u64,
    /// The approximate size of the state.
    pub bytes: u64,
    /// The last entry that both members know to be committed, if the sender still has it.
    pub(super) witness: Option<EntryFingerprint>,
}

/// Tells an entry from that of another history, which can have the same index and term.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct EntryFingerprint {
    pub(super) index: u64,
    pub(super) term: u64,
    checksum: u32,
}

impl EntryFingerprint {
    pub(super) fn of(entry: &Entry) -> Self {
        // Each member writes the founding entries itself, and etcd's tools encode them differently.
        let data = if entry.term() > FOUNDING_TERM {
            entry.data()
        } else {
            &[]
        };
        Self {
            index: entry.index(),
            term: entry.term(),
            checksum: crc32c::crc32c(data),
        }
    }
}

/// Reasons a member does not send its state.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum StateRefusal {
    /// The caller has another cluster ID, or was removed.
    #[error("the caller is not a member of this cluster")]
    Stranger,
    /// One of the two was founded again, restored or recovered.
    #[error("this member has another history than the caller")]
    OtherHistory,
    /// The state is too old for the caller.
    #[error("this member has not applied enough of the log")]
    Behind,
    /// The state may be wrong.
    #[error("this member's data differs from that of a peer")]
    InDoubt,
}

/// Captures the state for a peer that repairs itself. `is_disputed` says whether this member has diverged, or differs
/// from a peer and does not know yet who is right.
///
/// # Errors
/// See [`StateRefusal`].
pub fn offer_state(
    core: &Core,
    cluster: ClusterId,
    is_disputed: bool,
    request: &StateRequest,
) -> Result<(StateOffer, BackendExport), StateRefusal> {
    let apply = core.applied_state();
    let (view, local) = (apply.read_view(), apply.local_identity().member);
    let membership = &view.cluster.membership;
    if request.cluster != cluster.0 || membership.is_removed(request.member()) {
        return Err(StateRefusal::Stranger);
    }
    if core.history().compare(request.history) == Relation::Different {
        return Err(StateRefusal::OtherHistory);
    }
    // An alarm for member 0 means that nobody has a majority.
    let has_alarm = |id| view.cluster.alarms.contains(id, AlarmType::Corrupt as i32);
    if is_disputed || has_alarm(local) || has_alarm(MemberId(0)) {
        return Err(StateRefusal::InDoubt);
    }
    // In the founding term, this member may have lost its disk and hold an empty store in place of a restored one.
    if view.term.0 <= FOUNDING_TERM
        || request.history.is_ahead_of_founder(core.history())
        || view.applied.0 < request.index_min
        || membership.member(request.member()).is_none()
    {
        return Err(StateRefusal::Behind);
    }
    let witness = core.last_committed_entry_up_to(LogIndex(request.commit));
    let offer = StateOffer {
        member: local.0,
        index: view.applied.0,
        term: view.term.0,
        bytes: view.keys.sizes().in_use_bytes,
        witness: witness.as_ref().map(EntryFingerprint::of),
    };
    Ok((offer, BackendExport::new(apply)))
}
