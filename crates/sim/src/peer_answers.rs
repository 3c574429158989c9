//! What a member's peer port tells a starting member, and what that member makes of it by the server's rules.

use kvorum_member::cluster::{ClusterMember, Membership, PeerMemberList};
use kvorum_member::consensus::{HistoryCheck, StartStatusAtPeer};
use kvorum_member::core::{Core, CoreInput};
use kvorum_member::history::{HistoryStamp, Relation};
use kvorum_proto::ids::{ClusterId, LogIndex, MemberId};

/// The member list of a peer. It has none to show while it replays its log.
pub(crate) fn member_list(peer: &Core, cluster: ClusterId, url: String) -> Option<PeerMemberList> {
    peer.replay_progress().is_none().then(|| PeerMemberList {
        url,
        cluster,
        history: peer.history(),
        members: membership(peer).members().cloned().collect(),
        founding_revision: peer.is_first_start().then(|| revision(peer)),
    })
}

/// Judges a peer's `list`, in which `listed` has the ID or the peer URL of the member `own`.
pub(crate) fn start_status(
    own: &Core,
    peer: MemberId,
    list: &PeerMemberList,
    listed: Option<&ClusterMember>,
) -> StartStatusAtPeer {
    let is_founder = membership(own).member(peer).is_some();
    StartStatusAtPeer::of(list, listed, (id(own), revision(own)), is_founder)
}

/// The result of asking `peer` for its last committed entry.
pub(crate) fn compare_logs(own: &Core, peer: &Core) -> CoreInput {
    removal_notice(peer, id(own), own.history()).unwrap_or_else(|| {
        let check = compare_last_common_entry(own, peer);
        CoreInput::History(check.unwrap_or(HistoryCheck::Inconclusive(id(peer))))
    })
}

/// What `peer` tells a caller that it has removed.
pub(crate) fn removal_notice(
    peer: &Core,
    caller: MemberId,
    stamp: HistoryStamp,
) -> Option<CoreInput> {
    let has_leader = peer.status().leadership.leader != MemberId(0);
    let is_told = membership(peer).is_removed(caller)
        && peer.history().may_announce_removal(stamp, has_leader);
    is_told.then(|| CoreInput::Removed(id(peer), peer.history()))
}

fn compare_last_common_entry(own: &Core, peer: &Core) -> Option<HistoryCheck> {
    if own.history().compare(peer.history()) == Relation::Different
        || membership(peer).is_removed(id(own))
    {
        return None;
    }
    let last = own.last_committed_entry_up_to(LogIndex(u64::MAX))?;
    let theirs = peer.last_committed_entry_up_to(LogIndex(last.index()))?;
    let ours = own.entry(LogIndex(theirs.index()))?;
    let check =
        HistoryCheck::of_entry(&ours, id(peer), theirs.term(), ours.data() == theirs.data());
    let listed = Vec::from_iter(membership(peer).members().cloned());
    Some(check.unless_left_out(id(peer), &listed, id(own)))
}

fn id(core: &Core) -> MemberId {
    core.applied_state().local_identity().member
}

fn membership(core: &Core) -> &Membership {
    &core.applied_state().cluster().membership
}

fn revision(core: &Core) -> i64 {
    core.applied_state().read_view().keys.current_revision()
}
