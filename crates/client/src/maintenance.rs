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

use crate::client::Client;
use crate::error::Error;

const ALARM: &str = "/etcdserverpb.Maintenance/Alarm";

impl Client {
    /// Lists the members. Without `linearizable`, the list may be stale.
    ///
    /// # Errors
    /// The server rejects the request.
    pub async fn member_list(&self, linearizable: bool) -> Result<MemberListResponse, Error> {
        self.call_repeatable(
            "/etcdserverpb.Cluster/MemberList",
            &MemberListRequest { linearizable },
        )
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
        self.call_method("/etcdserverpb.Cluster/MemberAdd", &request)
            .await
    }

    /// Removes a member.
    ///
    /// # Errors
    /// See [`Client::member_add`].
    pub async fn member_remove(&self, member: MemberId) -> Result<MemberRemoveResponse, Error> {
        self.call_method(
            "/etcdserverpb.Cluster/MemberRemove",
            &MemberRemoveRequest { id: member.0 },
        )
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
        self.call_method("/etcdserverpb.Cluster/MemberUpdate", &request)
            .await
    }

    /// Promotes a learner to a voter.
    ///
    /// # Errors
    /// See [`Client::member_add`].
    pub async fn member_promote(&self, member: MemberId) -> Result<MemberPromoteResponse, Error> {
        self.call_method(
            "/etcdserverpb.Cluster/MemberPromote",
            &MemberPromoteRequest { id: member.0 },
        )
        .await
    }

    /// The active alarms of all members.
    ///
    /// # Errors
    /// The server rejects the request.
    pub async fn alarm_list(&self) -> Result<AlarmResponse, Error> {
        // The default action is to list.
        self.call_repeatable(ALARM, &AlarmRequest::default()).await
    }

    /// Disarms an alarm. The response includes it if it was active.
    ///
    /// # Errors
    /// The server rejects the request.
    pub async fn alarm_disarm(&self, alarm: AlarmMember) -> Result<AlarmResponse, Error> {
        let request = AlarmRequest {
            action: AlarmAction::Deactivate.into(),
            member_id: alarm.member_id,
            alarm: alarm.alarm,
        };
        self.call_repeatable(ALARM, &request).await
    }

    /// Version, sizes and raft state of a member.
    ///
    /// # Errors
    /// The server rejects the request.
    pub async fn status(&self) -> Result<StatusResponse, Error> {
        self.call_repeatable("/etcdserverpb.Maintenance/Status", &StatusRequest {})
            .await
    }

    /// Hash of a member's keys and their history up to `revision`, 0 for all.
    ///
    /// # Errors
    /// The server rejects the request.
    pub async fn hash_kv(&self, revision: i64) -> Result<HashKvResponse, Error> {
        self.call_repeatable(
            "/etcdserverpb.Maintenance/HashKV",
            &HashKvRequest { revision },
        )
        .await
    }

    /// Returns a member's unused disk space to the file system.
    ///
    /// # Errors
    /// The server rejects the request.
    pub async fn defragment(&self) -> Result<DefragmentResponse, Error> {
        self.call_method(
            "/etcdserverpb.Maintenance/Defragment",
            &DefragmentRequest {},
        )
        .await
    }

    /// Transfers leadership to `target`. Must be sent to the leader.
    ///
    /// # Errors
    /// The server rejects the request.
    pub async fn move_leader(&self, target: MemberId) -> Result<MoveLeaderResponse, Error> {
        self.call_repeatable(
            "/etcdserverpb.Maintenance/MoveLeader",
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
        self.call_method("/etcdserverpb.Maintenance/Downgrade", &request)
            .await
    }
}
