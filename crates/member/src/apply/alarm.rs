//! Applies alarm requests and enforces active alarms.
//!
//! Source: etcd v3.7.1 server/etcdserver/apply (Alarm, applierV3Capped,
//! applierV3Corrupt).

use kvorum_proto::etcdserverpb::alarm_request::AlarmAction;
use kvorum_proto::etcdserverpb::internal_raft_request::Payload;
use kvorum_proto::etcdserverpb::{AlarmMember, AlarmRequest, AlarmType};
use kvorum_proto::ids::MemberId;

use super::state::ReplicatedState;
use super::{ApplyEffect, ApplyResponse, RequestError};
use crate::alarm::Alarms;
use crate::quota;

/// Checks that no active alarm blocks the request.
///
/// # Errors
/// `Corrupt` for key and lease requests during a `CORRUPT` alarm; `NoSpace` for requests that add data during
/// a `NOSPACE` alarm.
pub fn check_alarms(alarms: &Alarms, request: &Payload) -> Result<(), RequestError> {
    let touches_data = matches!(
        request,
        Payload::Range(_)
            | Payload::Put(_)
            | Payload::DeleteRange(_)
            | Payload::Txn(_)
            | Payload::Compaction(_)
            | Payload::LeaseGrant(_)
            | Payload::LeaseRevoke(_)
    );
    if touches_data && alarms.is_raised(AlarmType::Corrupt) {
        return Err(RequestError::Corrupt);
    }
    // Deletes and compactions cost nothing, so a full cluster can still free its space.
    if alarms.is_raised(AlarmType::Nospace) && quota::request_cost(request) > 0 {
        return Err(RequestError::NoSpace);
    }
    Ok(())
}

/// Lists, raises or clears alarms. Raising an active alarm returns it; clearing an inactive one returns an
/// empty list.
pub(super) fn apply_alarm(
    state: &mut ReplicatedState,
    request: &AlarmRequest,
    effects: &mut Vec<ApplyEffect>,
) -> ApplyResponse {
    let (member, kind) = (MemberId(request.member_id), request.alarm);
    let requested = AlarmMember {
        member_id: member.0,
        alarm: kind,
    };
    let mut changed = false;
    let alarms = match AlarmAction::try_from(request.action) {
        Ok(AlarmAction::Get) => state.cluster().alarms.list(kind),
        Ok(AlarmAction::Activate) if kind != AlarmType::None as i32 => {
            changed = state.cluster_mut().alarms.activate(member, kind);
            vec![requested]
        }
        Ok(AlarmAction::Deactivate) => {
            changed = state.cluster_mut().alarms.deactivate(member, kind);
            Vec::from_iter(changed.then_some(requested))
        }
        Ok(AlarmAction::Activate) | Err(_) => Vec::new(),
    };
    if changed {
        effects.push(ApplyEffect::AlarmsChanged);
    }
    ApplyResponse::Alarm {
        revision: state.store.current_revision(),
        alarms,
    }
}
