//! The lease calls whose replies grow with the store: the list of leases, and the keys of one.

use std::sync::Arc;

use bytes::Bytes;
use kvorum_member::apply::RequestError;
use kvorum_proto::etcdserverpb::{
    LeaseLeasesRequest, LeaseLeasesResponse, LeaseStatus, LeaseTimeToLiveRequest,
};
use kvorum_proto::ids::LeaseId;
use kvorum_runtime::MemberHandle;
use kvorum_runtime::cluster::lease_forwarding;
use kvorum_transport::{Call, ClientKey, ReplyBody, ReplySink, Reservation, Status};
use prost::Message;

use super::{GrpcApi, access, audit, decode_or_reject, to_grpc_status};

/// A reply that needs more memory than this waits for it, as a heavy read does.
const LIGHT_REPLY_BYTES_MAX: usize = 64 << 10;

/// The memory of one lease in a list: its ID, twice, and its encoding.
const LISTED_LEASE_BYTES: usize = 32;

pub(super) fn list_leases(api: &Arc<GrpcApi>, call: Call, message: Bytes, reply: ReplySink) {
    let _request: LeaseLeasesRequest = decode_or_reject!(message, reply);
    api.respond_from_task(reply, |member| async move {
        let count = member.with_read_view(|view| view.leases.leases);
        let memory = reserve_if_heavy(&member, &call, count * LISTED_LEASE_BYTES).await;
        let user = access::authorize(&member, &call, |_| Ok(())).map_err(to_grpc_status)?;
        let listed = member.query_core(move |core| {
            let state = core.applied_state();
            let keys = state.grants().iter().flat_map(|(_, lease)| lease.keys());
            state
                .cluster()
                .auth
                .permission_checker(user.principal())
                .check_read_each(keys)?;
            Ok((
                core.leases().lease_ids_by_expiry(),
                state.read_view().keys.current_revision(),
            ))
        });
        let listed = listed.await.unwrap_or(Err(RequestError::Stopped));
        let (leases, revision) = listed.map_err(|error| audit::deny(&member, &call, &[], error))?;
        let response = LeaseLeasesResponse {
            header: Some(member.response_header(revision)),
            leases: leases
                .into_iter()
                .map(|id| LeaseStatus { id: id.0 })
                .collect(),
        };
        Ok(encode_holding(&response, memory))
    });
}

/// Asks the leader, which may be this member.
pub(super) fn time_to_live_in_task(
    api: &Arc<GrpcApi>,
    call: Call,
    request: LeaseTimeToLiveRequest,
    reply: ReplySink,
) {
    api.respond_from_task(reply, |member| async move {
        let memory = reserve_if_heavy(&member, &call, key_bytes(&member, request).await?).await;
        let mut response = lease_forwarding::time_to_live(&member, request)
            .await
            .map_err(to_grpc_status)?;
        access::authorize(&member, &call, |it| it.check_read_each(&response.keys))
            .map_err(to_grpc_status)?;
        response.header = Some(member.response_header(member.keys_view().current_revision()));
        Ok(encode_holding(&response, memory))
    });
}

/// The memory for a lease's keys and their encoding. A follower's own copy of the lease is close enough.
async fn key_bytes(
    member: &MemberHandle,
    request: LeaseTimeToLiveRequest,
) -> Result<usize, Status> {
    if !request.keys {
        return Ok(0);
    }
    let bytes = member.query_core(move |core| {
        let lease = core.applied_state().grants().lease(LeaseId(request.id));
        lease.map_or(0, |lease| 2 * lease.key_bytes() as usize)
    });
    bytes
        .await
        .ok_or_else(|| to_grpc_status(RequestError::Stopped))
}

async fn reserve_if_heavy(member: &MemberHandle, call: &Call, bytes: usize) -> Option<Reservation> {
    if bytes <= LIGHT_REPLY_BYTES_MAX {
        return None;
    }
    let client = ClientKey::new(access::user_name(member, call).as_deref(), &call.peer);
    Some(
        member
            .memory()
            .budget()
            .reserve_for_read(client, bytes)
            .await,
    )
}

fn encode_holding(response: &impl Message, memory: Option<Reservation>) -> ReplyBody {
    let body = ReplyBody::from_message(response);
    match memory {
        Some(memory) => body.holding(memory),
        None => body,
    }
}
