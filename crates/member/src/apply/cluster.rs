//! Applies changes to the membership, cluster version and downgrade status.
//!
//! Source: etcd v3.7.1 server/etcdserver/apply/backend.go (ClusterVersionSet,
//! ClusterMemberAttrSet, DowngradeInfoSet), server/etcdserver/server.go (applyConfChange).

use kvorum_proto::ids::{LogIndex, MemberId};
use kvorum_proto::membershippb::{
    ClusterMemberAttrSetRequest, ClusterVersionSetRequest, DowngradeInfoSetRequest,
};
use kvorum_proto::raftpb::ConfChange;

use super::machine::Refused;
use super::state::State;
use super::{Effect, Response};
use crate::cluster::{Change, Downgrade, SERVER_VERSION, Version};

/// Applies or rejects a configuration change, and notifies consensus either way.
pub(super) fn conf_change(
    state: &mut State,
    wire: ConfChange,
    local_id: MemberId,
    effects: &mut Vec<Effect>,
) -> Result<Response, Refused> {
    let index = LogIndex(state.applied.0 + 1);
    let change = Change::from_wire(&wire).map_err(|error| Refused::broken(&error))?;
    if let Err(error) = state.cluster().roster.check(&change) {
        let change = ConfChange {
            node_id: Some(0),
            ..wire
        };
        effects.push(Effect::ConfChanged { index, change });
        return Err(error.into());
    }
    let removes_self = change == Change::Remove(local_id);
    let added = match &change {
        Change::Add(member) => Some(member.to_wire()),
        _ => None,
    };
    state.cluster_mut().roster.apply(change);
    let change = wire;
    effects.push(Effect::ConfChanged { index, change });
    effects.push(Effect::RosterChanged);
    if removes_self {
        effects.push(Effect::Removed);
    }
    let members = state.cluster().roster.to_wire();
    Ok(match added {
        Some(member) => Response::MemberAdd { member, members },
        None => Response::Members(members),
    })
}

/// Records a member's name and client URLs.
pub(super) fn publish(
    state: &mut State,
    request: ClusterMemberAttrSetRequest,
    effects: &mut Vec<Effect>,
) -> Result<Response, Refused> {
    let id = MemberId(request.member_id);
    let attributes = request.member_attributes.unwrap_or_default();
    let membership = &mut state.cluster_mut().roster;
    if !membership.publish(id, attributes.name, attributes.client_urls) {
        return Err(Refused::broken(&format_args!(
            "cannot set attributes of unknown member {id}"
        )));
    }
    effects.push(Effect::RosterChanged);
    Ok(done(state))
}

pub(super) fn set_version(
    state: &mut State,
    request: &ClusterVersionSetRequest,
    effects: &mut Vec<Effect>,
) -> Result<Response, Refused> {
    let text = &request.ver;
    let version: Version = text
        .parse()
        .map_err(|error| Refused::broken(&format_args!("cluster version {text:?} is {error}")))?;
    if version.of_cluster() > SERVER_VERSION.of_cluster() {
        return Err(Refused::broken(&format_args!(
            "cluster version {version} is newer than server version {SERVER_VERSION}"
        )));
    }
    let from = state.cluster_mut().version.replace(version);
    super::v2::seal_if_upgraded(state);
    effects.push(Effect::ClusterVersionChanged { from, to: version });
    Ok(done(state))
}

/// Starts or cancels a downgrade.
pub(super) fn set_downgrade(state: &mut State, request: DowngradeInfoSetRequest) -> Response {
    state.cluster_mut().downgrade = Downgrade {
        target: request.enabled.then_some(request.ver),
    };
    done(state)
}

/// The response to internal proposals.
pub(super) fn done(state: &State) -> Response {
    Response::Done {
        revision: state.store.current_revision(),
    }
}
