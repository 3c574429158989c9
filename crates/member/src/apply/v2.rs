//! Applies v2 requests found in logs taken over from etcd 3.5 and older, which uses them to set member
//! attributes and the cluster version. Client requests go to the legacy store, and are fatal if there is
//! none.
//!
//! Source: etcd v3.5.1, `server/etcdserver/apply_v2.go` (`applyV2Request`), `server.go`
//! (`applyEntryNormal`); v3.7.1, `server/etcdserver/apply/apply.go` (`v2ToV3Request`).

use std::sync::Arc;

use kvorum_proto::etcdserverpb::Request;
use kvorum_proto::membershippb::{
    Attributes, ClusterMemberAttrSetRequest, ClusterVersionSetRequest,
};
use kvorum_proto::raftpb::Entry;
use serde::Deserialize;

use super::no_response::NoResponse;
use super::state::ReplicatedState;
use super::{ApplyEffect, ApplyResponse, cluster};
use crate::legacy_v2::{V2Effect, has_v2_store};

/// Member attributes are stored at `/0/members/<id>/attributes`.
const MEMBERS: &str = "/0/members/";
const ATTRIBUTES: &str = "/attributes";
const CLUSTER_VERSION: &str = "/0/version";

#[derive(Deserialize)]
struct MemberAttributesJson {
    #[serde(default)]
    name: String,
    #[serde(rename = "clientURLs", default)]
    client_urls: Option<Vec<String>>,
}

/// Applies an entry to the legacy store, or drops the store once it is imported. Returns whether the entry was a client's
/// v2 write, which needs no further work.
#[cold]
pub(super) fn apply_to_legacy_store(state: &mut ReplicatedState, entry: &Entry) -> bool {
    match state
        .read_view()
        .unimported_v2()
        .map(|store| store.import_id())
    {
        None => state.cluster_mut().legacy_v2 = None,
        // A store that has been sealed for its import must not change any more.
        Some(Some(_sealed)) => return false,
        Some(None) => {}
    }
    let Some(effect) = V2Effect::from_entry(entry, &state.cluster().membership) else {
        return false;
    };
    let (is_write, cluster) = (effect.is_write(), state.cluster_mut());
    let Some(store) = &mut cluster.legacy_v2 else {
        return false;
    };
    effect.apply(store, cluster.version);
    is_write
}

/// Releases the legacy v2 store for import once the last old etcd member is gone. An unused store is dropped.
pub(super) fn seal_legacy_store_after_upgrade(state: &mut ReplicatedState) {
    let (log_index, cluster) = (state.applied.0 + 1, state.cluster_mut());
    if has_v2_store(cluster.version) {
        return;
    }
    cluster
        .legacy_v2
        .take_if(|store| !store.has_client_data_or_events());
    if let Some(store) = &mut cluster.legacy_v2
        && store.import_id().is_none()
    {
        Arc::make_mut(store).seal_for_import(log_index);
    }
}

pub(super) fn apply_v2_request(
    state: &mut ReplicatedState,
    request: Request,
    effects: &mut Vec<ApplyEffect>,
) -> Result<ApplyResponse, NoResponse> {
    if matches!(request.method.as_str(), "SYNC" | "QGET") {
        // SYNC concerns only the legacy store. QGET is a read, which `/health` of old members sends through the log.
        return Ok(cluster::empty_response(state));
    }
    let member = request
        .path
        .strip_prefix(MEMBERS)
        .and_then(|rest| rest.strip_suffix(ATTRIBUTES));
    match (request.method.as_str(), member) {
        ("PUT", Some(id)) => {
            let member_id = u64::from_str_radix(id, 16).map_err(|error| {
                NoResponse::fatal(&format_args!(
                    "invalid member ID {id:?} in v2 request: {error}"
                ))
            })?;
            let published: MemberAttributesJson =
                serde_json::from_str(&request.val).map_err(|error| NoResponse::fatal(&error))?;
            let attributes = Attributes {
                name: published.name,
                client_urls: published.client_urls.unwrap_or_default(),
            };
            let request = ClusterMemberAttrSetRequest {
                member_id,
                member_attributes: Some(attributes),
            };
            cluster::set_member_attributes(state, request, effects)
        }
        ("PUT", None) if request.path == CLUSTER_VERSION => {
            let request = ClusterVersionSetRequest { ver: request.val };
            cluster::set_cluster_version(state, &request, effects)
        }
        (method, _) => Err(NoResponse::fatal(&format_args!(
            "cannot apply a v2 API request ({method} of {:?}); to keep v2 data, start \
             with --enable-v2 on the data directory of an etcd member",
            request.path
        ))),
    }
}
