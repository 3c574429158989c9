//! The Maintenance service.

use std::sync::Arc;
use std::time::Instant;

use bytes::Bytes;
use kvorum_member::apply::RequestError;
use kvorum_member::backend::storage_version;
use kvorum_member::check;
use kvorum_member::cluster;
use kvorum_proto::etcdserverpb::alarm_request::AlarmAction;
use kvorum_proto::etcdserverpb::downgrade_request::DowngradeAction;
use kvorum_proto::etcdserverpb::internal_raft_request::Payload;
use kvorum_proto::etcdserverpb::{
    AlarmRequest, AlarmType, DefragmentRequest, DefragmentResponse, DowngradeRequest,
    DowngradeResponse, HashKvRequest, HashKvResponse, HashRequest, HashResponse, MoveLeaderRequest,
    MoveLeaderResponse, StatusRequest, StatusResponse,
};
use kvorum_proto::ids::MemberId;
use kvorum_proto::membershippb::DowngradeInfoSetRequest;

use super::{GrpcApi, access, decode, decode_or_reject, ok_response, to_grpc_status};
use kvorum_config::version;
use kvorum_runtime::cluster::leader_transfer;
use kvorum_transport::{Call, ReplySink, Status, Turn};

pub(super) fn decode_alarm(api: &GrpcApi, call: &Call, message: Bytes) -> Result<Payload, Status> {
    let request: AlarmRequest = decode(message)?;
    if request.action != AlarmAction::Get as i32 {
        access::authorize(&api.member, call, |it| it.check_root()).map_err(to_grpc_status)?;
    }
    check::alarm(&request).map_err(to_grpc_status)?;
    Ok(Payload::Alarm(request))
}

pub(super) fn status(api: &Arc<GrpcApi>, message: Bytes, reply: ReplySink) {
    let _request: StatusRequest = decode_or_reject!(message, reply);
    let member = api.member.clone();
    api.member.inspect_core(move |_, consensus| {
        let view = member.read_view();
        let sizes = view.keys.sizes();
        let leader = consensus.leadership.leader;
        let no_leader = (leader == MemberId(0))
            .then(|| super::error_message(RequestError::NoLeader).to_owned());
        let alarms = view.cluster.alarms.list(AlarmType::None as i32);
        let alarms = alarms.iter().map(|alarm| {
            let kind =
                AlarmType::try_from(alarm.alarm).map_or("UNKNOWN", |kind| kind.as_str_name());
            format!("memberID:{} alarm:{kind}", alarm.member_id)
        });
        reply.send(ok_response(&StatusResponse {
            header: Some(member.response_header(view.keys.current_revision())),
            version: version::ETCD.to_owned(),
            db_size: sizes.total_bytes as i64,
            leader: leader.0,
            raft_index: consensus.committed.0,
            raft_term: consensus.leadership.term.0,
            raft_applied_index: view.applied.0,
            errors: no_leader.into_iter().chain(alarms).collect(),
            db_size_in_use: sizes.in_use_bytes as i64,
            is_learner: member.is_learner(),
            storage_version: storage_version(view.cluster.version).to_string(),
            db_size_quota: member.quota().reported_bytes(),
            downgrade_info: Some(view.cluster.downgrade.to_wire()),
        }));
    });
}

pub(super) fn defragment(api: &Arc<GrpcApi>, message: Bytes, reply: ReplySink) {
    let _request: DefragmentRequest = decode_or_reject!(message, reply);
    let started = Instant::now();
    let member = api.member.clone();
    let pauses = member.settings().unhealthy_during_defrag;
    let not_serving = pauses.then(|| api.health.mark_not_serving());
    api.member.defragment(move || {
        drop(not_serving);
        member
            .metrics()
            .backend_defrag
            .observe_duration(started.elapsed());
        reply.send(ok_response(&DefragmentResponse { header: None }));
    });
}

pub(super) fn hash(api: &Arc<GrpcApi>, message: Bytes, reply: ReplySink) {
    let _request: HashRequest = decode_or_reject!(message, reply);
    let member = api.member.clone();
    reply.compute_and_send_in_pool(0, move || {
        let started = Instant::now();
        let view = member.keys_view();
        let hash = view
            .hash_kv(0)
            .map_err(|error| to_grpc_status(error.into()))?;
        member.metrics().hash.observe_duration(started.elapsed());
        ok_response(&HashResponse {
            header: Some(member.response_header(view.current_revision())),
            hash: hash.hash,
        })
    });
}

pub(super) fn hash_kv(api: &Arc<GrpcApi>, message: Bytes, reply: ReplySink) {
    let request: HashKvRequest = decode_or_reject!(message, reply);
    let member = api.member.clone();
    reply.compute_and_send_in_pool(0, move || {
        let started = Instant::now();
        let view = member.keys_view();
        let hash = view
            .hash_kv(request.revision)
            .map_err(|error| to_grpc_status(error.into()))?;
        member
            .metrics()
            .hash_revision
            .observe_duration(started.elapsed());
        ok_response(&HashKvResponse {
            header: Some(member.response_header(view.current_revision())),
            hash: hash.hash,
            compact_revision: hash.compact_revision,
            hash_revision: hash.revision,
        })
    });
}

pub(super) fn move_leader(api: &Arc<GrpcApi>, message: Bytes, reply: ReplySink) {
    let request: MoveLeaderRequest = decode_or_reject!(message, reply);
    let member = &api.member;
    let membership = &member.read_view().cluster.membership;
    let local = member.identity().member;
    match cluster::check_move_leader(
        membership,
        local,
        member.leader(),
        MemberId(request.target_id),
    ) {
        Ok(true) => reply.send(ok_response(&MoveLeaderResponse { header: None })),
        Ok(false) => {
            api.respond_from_task(reply, |member| async move {
                let limit = member.settings().request_timeout;
                let target = MemberId(request.target_id);
                let moved = leader_transfer::transfer_leadership(&member, target);
                let error = match tokio::time::timeout(limit, moved).await {
                    Ok(leader) if leader == target => {
                        return ok_response(&MoveLeaderResponse { header: None });
                    }
                    Ok(_) => RequestError::LeaderChanged,
                    Err(_) => RequestError::TimeoutLeaderTransfer,
                };
                Err(to_grpc_status(error))
            });
        }
        Err(error) => reply.send(Err(to_grpc_status(error))),
    }
}

pub(super) fn downgrade(api: &Arc<GrpcApi>, turn: &mut Turn, message: Bytes, reply: ReplySink) {
    let request: DowngradeRequest = decode_or_reject!(message, reply);
    let member = api.member.clone();
    let Ok(action) = DowngradeAction::try_from(request.action) else {
        return reply.send(Err(to_grpc_status(RequestError::UnknownMethod)));
    };
    api.member.read_index(turn, move |confirmed| {
        let view = member.read_view();
        let checked = confirmed.and_then(|()| match action {
            DowngradeAction::Cancel => Ok(None),
            DowngradeAction::Validate | DowngradeAction::Enable => {
                let target = cluster::parse_downgrade_target(&request.version)?;
                let state = &view.cluster;
                cluster::check_downgrade(state.version, &state.downgrade, target)?;
                Ok(Some(target.to_string()))
            }
        });
        let target = match checked {
            Ok(target) => target,
            Err(error) => return reply.send(Err(to_grpc_status(error))),
        };
        let version = view
            .cluster
            .version
            .map(cluster::Version::major_minor_string)
            .unwrap_or_default();
        let respond = {
            let member = member.clone();
            move || {
                let header = Some(member.response_header(member.keys_view().current_revision()));
                ok_response(&DowngradeResponse { header, version })
            }
        };
        if action == DowngradeAction::Validate {
            return reply.send(respond());
        }
        let set = DowngradeInfoSetRequest {
            enabled: action == DowngradeAction::Enable,
            ver: target.unwrap_or_default(),
        };
        member.propose_internal(Payload::DowngradeInfoSet(set), move |outcome| {
            reply.send(outcome.map_err(to_grpc_status).and_then(|_| respond()));
        });
    });
}
