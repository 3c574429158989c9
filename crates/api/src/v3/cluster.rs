//! The Cluster service: lists and changes members.

use std::sync::Arc;

use bytes::Bytes;
use kvorum_proto::etcdserverpb::{
    MemberAddRequest, MemberAddResponse, MemberListRequest, MemberListResponse,
    MemberPromoteRequest, MemberPromoteResponse, MemberRemoveRequest, MemberRemoveResponse,
    MemberUpdateRequest, MemberUpdateResponse,
};
use kvorum_proto::ids::MemberId;

use super::{GrpcApi, caller, decode_or_reject, ok_response, to_grpc_status};
use kvorum_runtime::cluster::reconfigure;
use kvorum_transport::{Call, ReplySink, Turn};

pub(super) fn member_list(api: &Arc<GrpcApi>, turn: &mut Turn, message: Bytes, reply: ReplySink) {
    let request: MemberListRequest = decode_or_reject!(message, reply);
    let member = api.member.clone();
    let respond = move || {
        ok_response(&MemberListResponse {
            // Response headers of the Cluster service carry no revision.
            header: Some(member.response_header(0)),
            members: member.read_view().cluster.membership.to_wire(),
        })
    };
    if !request.linearizable {
        return reply.send(respond());
    }
    api.member.read_index(turn, move |confirmed| {
        reply.send(confirmed.map_err(to_grpc_status).and_then(|()| respond()));
    });
}

pub(super) fn member_add(api: &Arc<GrpcApi>, message: Bytes, reply: ReplySink) {
    let request: MemberAddRequest = decode_or_reject!(message, reply);
    let urls = reconfigure::validate_and_normalize_urls(&request.peer_ur_ls);
    api.respond_from_task(reply, |member| async move {
        let urls = urls.map_err(to_grpc_status)?;
        let outcome = reconfigure::add_member(&member, urls, request.is_learner).await;
        let (added, members) = outcome.map_err(to_grpc_status)?;
        ok_response(&MemberAddResponse {
            header: Some(member.response_header(0)),
            member: Some(added),
            members,
        })
    });
}

pub(super) fn member_remove(api: &Arc<GrpcApi>, message: Bytes, reply: ReplySink) {
    let request: MemberRemoveRequest = decode_or_reject!(message, reply);
    api.respond_from_task(reply, |member| async move {
        let outcome = reconfigure::remove_member(&member, MemberId(request.id)).await;
        ok_response(&MemberRemoveResponse {
            header: Some(member.response_header(0)),
            members: outcome.map_err(to_grpc_status)?,
        })
    });
}

pub(super) fn member_update(api: &Arc<GrpcApi>, message: Bytes, reply: ReplySink) {
    let request: MemberUpdateRequest = decode_or_reject!(message, reply);
    // etcd commits invalid peer URLs here, and its peers then crash on them.
    let urls = reconfigure::validate_and_normalize_urls(&request.peer_ur_ls);
    api.respond_from_task(reply, |member| async move {
        let urls = urls.map_err(to_grpc_status)?;
        let id = MemberId(request.id);
        let outcome = reconfigure::update_peer_urls(&member, id, urls).await;
        ok_response(&MemberUpdateResponse {
            header: Some(member.response_header(0)),
            members: outcome.map_err(to_grpc_status)?,
        })
    });
}

pub(super) fn member_promote(api: &Arc<GrpcApi>, call: Call, message: Bytes, reply: ReplySink) {
    let request: MemberPromoteRequest = decode_or_reject!(message, reply);
    api.respond_from_task(reply, |member| async move {
        let outcome =
            reconfigure::promote_learner(&member, MemberId(request.id), caller::auth_token(&call))
                .await;
        ok_response(&MemberPromoteResponse {
            header: Some(member.response_header(0)),
            members: outcome.map_err(to_grpc_status)?,
        })
    });
}
