//! Client calls for membership changes, alarms, status and other cluster maintenance.
//!
//! Status, hash, defragmentation and leadership transfer apply to one member, so use a client with only that
//! member's endpoint.

use kvorum_proto::etcdserverpb::{
    AlarmMember, AlarmRequest, AlarmResponse, DefragmentRequest, DefragmentResponse,
    DowngradeRequest, DowngradeResponse, HashKvRequest, HashKvResponse, MemberAddRequest,
    MemberAddResponse, MemberListRequest, MemberListResponse, MemberPromoteRequest,
    MemberPromoteResponse, MemberRemoveRequest, MemberRemoveResponse, MemberUpdateRequest,
    MemberUpdateResponse, MoveLeaderRequest, MoveLeaderResponse, StatusRequest, StatusResponse,
    alarm_request::AlarmAction, downgrade_request::DowngradeAction,
};
use kvorum_proto::ids::MemberId;

use crate::client::{Client, RetryPolicy, RpcMethod};
use crate::error::Error;

const MEMBER_LIST: RpcMethod<MemberListRequest, MemberListResponse> =
    RpcMethod::new("/etcdserverpb.Cluster/MemberList", RetryPolicy::Repeatable);
const MEMBER_ADD: RpcMethod<MemberAddRequest, MemberAddResponse> =
    RpcMethod::new("/etcdserverpb.Cluster/MemberAdd", RetryPolicy::AtMostOnce);
const MEMBER_REMOVE: RpcMethod<MemberRemoveRequest, MemberRemoveResponse> = RpcMethod::new(
    "/etcdserverpb.Cluster/MemberRemove",
    RetryPolicy::AtMostOnce,
);
const MEMBER_UPDATE: RpcMethod<MemberUpdateRequest, MemberUpdateResponse> = RpcMethod::new(
    "/etcdserverpb.Cluster/MemberUpdate",
    RetryPolicy::AtMostOnce,
);
const MEMBER_PROMOTE: RpcMethod<MemberPromoteRequest, MemberPromoteResponse> = RpcMethod::new(
    "/etcdserverpb.Cluster/MemberPromote",
    RetryPolicy::AtMostOnce,
);
const ALARM: RpcMethod<AlarmRequest, AlarmResponse> =
    RpcMethod::new("/etcdserverpb.Maintenance/Alarm", RetryPolicy::Repeatable);
const DOWNGRADE: RpcMethod<DowngradeRequest, DowngradeResponse> = RpcMethod::new(
    "/etcdserverpb.Maintenance/Downgrade",
    RetryPolicy::AtMostOnce,
);
const STATUS: RpcMethod<StatusRequest, StatusResponse> =
    RpcMethod::new("/etcdserverpb.Maintenance/Status", RetryPolicy::Repeatable);
const HASH_KV: RpcMethod<HashKvRequest, HashKvResponse> =
    RpcMethod::new("/etcdserverpb.Maintenance/HashKV", RetryPolicy::Repeatable);
const DEFRAGMENT: RpcMethod<DefragmentRequest, DefragmentResponse> = RpcMethod::new(
    "/etcdserverpb.Maintenance/Defragment",
    RetryPolicy::AtMostOnce,
);
const MOVE_LEADER: RpcMethod<MoveLeaderRequest, MoveLeaderResponse> = RpcMethod::new(
    "/etcdserverpb.Maintenance/MoveLeader",
    RetryPolicy::Repeatable,
);

impl Client {
    /// Lists the members. Without `linearizable`, the list may be stale.
    ///
    /// # Errors
    /// The server rejects the request.
    pub async fn member_list(&self, linearizable: bool) -> Result<MemberListResponse, Error> {
        self.call_unary(&MEMBER_LIST, &MemberListRequest { linearizable })
            .await
    }

    /// Adds a member, as a learner or a voter.
    ///
    /// # Errors
    /// The server rejects the request. If the connection broke, the change may or may not have been applied.
    pub async fn member_add(
        &self,
        peer_urls: Vec<String>,
        is_learner: bool,
    ) -> Result<MemberAddResponse, Error> {
        let request = MemberAddRequest {
            peer_ur_ls: peer_urls,
            is_learner,
        };
        self.call_unary(&MEMBER_ADD, &request).await
    }

    /// Removes a member.
    ///
    /// # Errors
    /// See [`Client::member_add`].
    pub async fn member_remove(&self, member: MemberId) -> Result<MemberRemoveResponse, Error> {
        self.call_unary(&MEMBER_REMOVE, &MemberRemoveRequest { id: member.0 })
            .await
    }

    /// Replaces the peer URLs of a member.
    ///
    /// # Errors
    /// See [`Client::member_add`].
    pub async fn member_update(
        &self,
        member: MemberId,
        peer_urls: Vec<String>,
    ) -> Result<MemberUpdateResponse, Error> {
        let request = MemberUpdateRequest {
            id: member.0,
            peer_ur_ls: peer_urls,
        };
        self.call_unary(&MEMBER_UPDATE, &request).await
    }

    /// Promotes a learner to a voter.
    ///
    /// # Errors
    /// See [`Client::member_add`].
    pub async fn member_promote(&self, member: MemberId) -> Result<MemberPromoteResponse, Error> {
        self.call_unary(&MEMBER_PROMOTE, &MemberPromoteRequest { id: member.0 })
            .await
    }

    /// The active alarms of all members.
    ///
    /// # Errors
    /// The server rejects the request.
    pub async fn alarm_list(&self) -> Result<AlarmResponse, Error> {
        self.send_alarm_request(AlarmAction::Get, AlarmMember::default())
            .await
    }

    /// Disarms an alarm. The response includes it if it was active.
    ///
    /// # Errors
    /// The server rejects the request.
    pub async fn alarm_disarm(&self, alarm: AlarmMember) -> Result<AlarmResponse, Error> {
        self.send_alarm_request(AlarmAction::Deactivate, alarm)
            .await
    }

    async fn send_alarm_request(
        &self,
        action: AlarmAction,
        alarm: AlarmMember,
    ) -> Result<AlarmResponse, Error> {
        let request = AlarmRequest {
            action: action.into(),
            member_id: alarm.member_id,
            alarm: alarm.alarm,
        };
        self.call_unary(&ALARM, &request).await
    }

    /// Version, sizes and raft state of a member.
    ///
    /// # Errors
    /// The server rejects the request.
    pub async fn status(&self) -> Result<StatusResponse, Error> {
        self.call_unary(&STATUS, &StatusRequest {}).await
    }

    /// Hash of a member's keys and their history up to `revision`, 0 for all.
    ///
    /// # Errors
    /// The server rejects the request.
    pub async fn hash_kv(&self, revision: i64) -> Result<HashKvResponse, Error> {
        self.call_unary(&HASH_KV, &HashKvRequest { revision }).await
    }

    /// Returns a member's unused disk space to the file system.
    ///
    /// # Errors
    /// The server rejects the request.
    pub async fn defragment(&self) -> Result<DefragmentResponse, Error> {
        self.call_unary(&DEFRAGMENT, &DefragmentRequest {}).await
    }

    /// Transfers leadership to `target`. Must be sent to the leader.
    ///
    /// # Errors
    /// The server rejects the request.
    pub async fn move_leader(&self, target: MemberId) -> Result<MoveLeaderResponse, Error> {
        self.call_unary(
            &MOVE_LEADER,
            &MoveLeaderRequest {
                target_id: target.0,
            },
        )
        .await
    }

    /// Validates, enables or cancels a downgrade to `version` (`X.Y`). Canceling needs no version.
    ///
    /// # Errors
    /// The server rejects the request.
    pub async fn downgrade(
        &self,
        action: DowngradeAction,
        version: &str,
    ) -> Result<DowngradeResponse, Error> {
        let request = DowngradeRequest {
            action: action.into(),
            version: version.to_owned(),
        };
        self.call_unary(&DOWNGRADE, &request).await
    }
}
