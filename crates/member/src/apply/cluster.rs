//! Applies changes to the membership, cluster version and downgrade status.
//!
//! Source: etcd v3.7.1 server/etcdserver/apply/backend.go (ClusterVersionSet,
//! ClusterMemberAttrSet, DowngradeInfoSet), server/etcdserver/server.go (applyConfChange).

use kvorum_proto::ids::{LogIndex, MemberId};
use kvorum_proto::membershippb::{
    ClusterMemberAttrSetRequest, ClusterVersionSetRequest, DowngradeInfoSetRequest,
};
use kvorum_proto::raftpb::ConfChange;

use super::no_response::NoResponse;
use super::state::ReplicatedState;
use super::{ApplyEffect, ApplyResponse};
use crate::cluster::{DowngradeStatus, MembershipChange, SERVER_VERSION, Version};

/// Applies or rejects a configuration change, and notifies consensus either way.
pub(super) fn apply_conf_change(
    state: &mut ReplicatedState,
    wire: ConfChange,
    local_id: MemberId,
    effects: &mut Vec<ApplyEffect>,
) -> Result<ApplyResponse, NoResponse> {
    let index = LogIndex(state.applied.0 + 1);
    let change = MembershipChange::from_wire(&wire).map_err(|error| NoResponse::fatal(&error))?;
    if let Err(error) = state.cluster().membership.check_change(&change) {
        // Consensus hears of every change in the log. The ID 0 tells it that this one has no effect.
        let change = ConfChange {
            node_id: Some(0),
            ..wire
        };
        effects.push(ApplyEffect::ConfChanged { index, change });
        return Err(error.into());
    }
    let removes_self = change == MembershipChange::Remove(local_id);
    let added = match &change {
        MembershipChange::Add(member) => Some(member.to_wire()),
        _ => None,
    };
    state.cluster_mut().membership.apply(change);
    let change = wire;
    effects.push(ApplyEffect::ConfChanged { index, change });
    effects.push(ApplyEffect::MembershipChanged);
    if removes_self {
        effects.push(ApplyEffect::Removed);
    }
    let members = state.cluster().membership.to_wire();
    Ok(match added {
        Some(member) => ApplyResponse::MemberAdd { member, members },
        None => ApplyResponse::Members(members),
    })
}

/// Records a member's name and client URLs.
pub(super) fn set_member_attributes(
    state: &mut ReplicatedState,
    request: ClusterMemberAttrSetRequest,
    effects: &mut Vec<ApplyEffect>,
) -> Result<ApplyResponse, NoResponse> {
    let id = MemberId(request.member_id);
    let attributes = request.member_attributes.unwrap_or_default();
    let membership = &mut state.cluster_mut().membership;
    if !membership.set_attributes(id, attributes.name, attributes.client_urls) {
        // The other members know this member if they accepted its request, so this member's list differs from theirs.
        return Err(NoResponse::fatal(&format_args!(
            "cannot set the name and client URLs of unknown member {id}; --max-learners must be that of the members that run etcd"
        )));
    }
    effects.push(ApplyEffect::MembershipChanged);
    Ok(empty_response(state))
}

pub(super) fn set_cluster_version(
    state: &mut ReplicatedState,
    request: &ClusterVersionSetRequest,
    effects: &mut Vec<ApplyEffect>,
) -> Result<ApplyResponse, NoResponse> {
    let text = &request.ver;
    let version: Version = text.parse().map_err(|error| {
        NoResponse::fatal(&format_args!(
            "cannot set the cluster version: {text:?} is {error}"
        ))
    })?;
    if version.without_patch() > SERVER_VERSION.without_patch() {
        // A newer cluster may log requests that this release would apply differently.
        return Err(NoResponse::fatal(&format_args!(
            "cluster version {version} is newer than server version {SERVER_VERSION}"
        )));
    }
    let from = state.cluster_mut().version.replace(version);
    super::v2::seal_legacy_store_after_upgrade(state);
    effects.push(ApplyEffect::ClusterVersionChanged { from, to: version });
    Ok(empty_response(state))
}

/// Starts or cancels a downgrade.
pub(super) fn set_downgrade(
    state: &mut ReplicatedState,
    request: DowngradeInfoSetRequest,
) -> ApplyResponse {
    state.cluster_mut().downgrade = DowngradeStatus {
        target: request.enabled.then_some(request.ver),
    };
    empty_response(state)
}

/// The revision-only response to an internal proposal, such as setting the cluster version.
pub(super) fn empty_response(state: &ReplicatedState) -> ApplyResponse {
    ApplyResponse::Done {
        revision: state.store.current_revision(),
    }
}
