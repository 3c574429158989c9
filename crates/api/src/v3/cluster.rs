//! The Cluster service: lists and changes members.

use std::sync::Arc;

use bytes::Bytes;
use kvorum_proto::etcdserverpb::{
    MemberAddRequest, MemberAddResponse, MemberListRequest, MemberListResponse,
    MemberPromoteRequest, MemberPromoteResponse, MemberRemoveRequest, MemberRemoveResponse,
    MemberUpdateRequest, MemberUpdateResponse,
};
use kvorum_proto::ids::MemberId;

use super::{Api, access, body, decode_or_answer, status};
use kvorum_runtime::reconfigure;
use kvorum_transport::{Call, ReplySink, Turn};

pub(super) fn member_list(api: &Arc<Api>, turn: &mut Turn, message: Bytes, reply: ReplySink) {
    let request: MemberListRequest = decode_or_answer!(message, reply);
    let member = api.member.clone();
    let respond = move || {
        body(&MemberListResponse {
            // Headers of this service carry no revision.
            header: Some(member.header(0)),
            members: member.read_view().cluster.roster.to_wire(),
        })
    };
    if !request.linearizable {
        return reply.send(respond());
    }
    api.member
        .read_index(turn, move |confirmed| match confirmed {
            Ok(()) => reply.send(respond()),
            Err(error) => reply.send(Err(status(error))),
        });
}

pub(super) fn member_add(api: &Arc<Api>, message: Bytes, reply: ReplySink) {
    let request: MemberAddRequest = decode_or_answer!(message, reply);
    let urls = match reconfigure::check_urls(&request.peer_ur_ls) {
        Ok(urls) => urls,
        Err(error) => return reply.send(Err(status(error))),
    };
    let member = api.member.clone();
    api.answer_by_task(reply, async move {
        let outcome = reconfigure::add(&member, urls, request.is_learner).await;
        let (added, members) = outcome.map_err(status)?;
        body(&MemberAddResponse {
            header: Some(member.header(0)),
            member: Some(added),
            members,
        })
    });
}

pub(super) fn member_remove(api: &Arc<Api>, message: Bytes, reply: ReplySink) {
    let request: MemberRemoveRequest = decode_or_answer!(message, reply);
    let member = api.member.clone();
    api.answer_by_task(reply, async move {
        let outcome = reconfigure::remove(&member, MemberId(request.id)).await;
        body(&MemberRemoveResponse {
            header: Some(member.header(0)),
            members: outcome.map_err(status)?,
        })
    });
}

pub(super) fn member_update(api: &Arc<Api>, message: Bytes, reply: ReplySink) {
    let request: MemberUpdateRequest = decode_or_answer!(message, reply);
    // etcd commits invalid URLs here, and its peers then crash on them.
    let urls = match reconfigure::check_urls(&request.peer_ur_ls) {
        Ok(urls) => urls,
        Err(error) => return reply.send(Err(status(error))),
    };
    let member = api.member.clone();
    api.answer_by_task(reply, async move {
        let id = MemberId(request.id);
        let outcome = reconfigure::update(&member, id, urls).await;
        body(&MemberUpdateResponse {
            header: Some(member.header(0)),
            members: outcome.map_err(status)?,
        })
    });
}

pub(super) fn member_promote(api: &Arc<Api>, call: Call, message: Bytes, reply: ReplySink) {
    let request: MemberPromoteRequest = decode_or_answer!(message, reply);
    let member = api.member.clone();
    api.answer_by_task(reply, async move {
        let outcome =
            reconfigure::promote(&member, MemberId(request.id), access::token(&call)).await;
        body(&MemberPromoteResponse {
            header: Some(member.header(0)),
            members: outcome.map_err(status)?,
        })
    });
}
