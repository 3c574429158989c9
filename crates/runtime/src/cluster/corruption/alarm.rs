//! Raises the CORRUPT alarm.

use kvorum_proto::etcdserverpb::alarm_request::AlarmAction;
use kvorum_proto::etcdserverpb::internal_raft_request::Payload;
use kvorum_proto::etcdserverpb::{AlarmRequest, AlarmType};
use kvorum_proto::ids::MemberId;
use tracing::warn;

use crate::MemberHandle;

/// The member id used in an alarm when no majority identifies the corrupt member.
pub(super) const WHOLE_CLUSTER: MemberId = MemberId(0);

/// Raises the CORRUPT alarm for `culprit`, and returns whether it is active now.
pub(super) async fn raise_corrupt_alarm(member: &MemberHandle, culprit: MemberId) -> bool {
    let alarm = AlarmType::Corrupt as i32;
    if member.with_read_view(|view| view.cluster.alarms.contains(culprit, alarm)) {
        return true;
    }
    let request = AlarmRequest {
        action: AlarmAction::Activate as i32,
        member_id: culprit.0,
        alarm,
    };
    let raised = member.propose_and_wait(Payload::Alarm(request)).await;
    if let Err(error) = &raised {
        warn!(member_id = %culprit, %error, "failed to raise the CORRUPT alarm");
    }
    raised.is_ok()
}
