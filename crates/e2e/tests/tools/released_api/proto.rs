//! Every message, field, variant and ID type of the released `kvorum-proto`.

use std::collections::HashMap;
use std::fmt::{Debug, Display};
use std::hash::Hash;
use std::time::Duration;

use bytes::Bytes;
use kvorum_proto::{
    authpb, etcdserverpb as pb, health, ids, leasepb, membershippb, mvccpb, raftpb, snappb,
    v3electionpb, v3lockpb, walpb,
};

macro_rules! message {
    ($name:path [$($bound:ident),*] $fields:tt) => {
        implements!($name: prost::Message + Clone + Debug + Default + PartialEq $(+ $bound)*);
        has_fields! { $name $fields }
    };
}

macro_rules! oneof {
    ($name:path [$($bound:ident),*] { $($variant:ident($payload:ty)),* }) => {
        implements!($name: Clone + Debug + PartialEq $(+ $bound)*);
        const _: fn($name) = |value| {
            type Oneof = $name;
            match value { $(Oneof::$variant(payload) => { let _: $payload = payload; })* }
        };
    };
}

macro_rules! enumeration {
    ($name:path { $($variant:ident = $number:literal),* }) => {
        implements!($name: Copy + Debug + Default + Hash + Ord + Into<i32> + TryFrom<i32>);
        $(const _: [(); $number] = [(); <$name>::$variant as usize];)*
        const _: fn($name) -> Option<$name> = |value| match value {
            $(<$name>::$variant)|* => <$name>::from_str_name(value.as_str_name()),
        };
    };
}

macro_rules! id {
    ($name:path, $inner:ty) => {
        implements!($name: Copy + Debug + Default + Display + Hash + Ord);
        const _: fn($inner) -> $name = $name;
    };
}

id!(ids::MemberId, u64);
id!(ids::ClusterId, u64);
id!(ids::LeaseId, i64);
id!(ids::LogIndex, u64);
id!(ids::Term, u64);
id!(ids::RequestId, u64);
implements!(ids::Moment: Copy + Debug + Default + Hash + Ord);
const _: fn(Duration) -> Duration = |span| (ids::Moment(span) + span).since(ids::Moment(span));

message! { authpb::UserAddOptions [Copy, Eq, Hash] { no_password: bool } }
message! { authpb::User [Eq, Hash] {
    name: Bytes, password: Bytes, roles: Vec<String>, options: Option<authpb::UserAddOptions>
} }
message! { authpb::Permission [Eq, Hash] { perm_type: i32, key: Bytes, range_end: Bytes } }
enumeration! { authpb::permission::Type { Read = 0, Write = 1, Readwrite = 2 } }
message! { authpb::Role [] { name: Bytes, key_permission: Vec<authpb::Permission> } }

message! { pb::ResponseHeader [Copy, Eq, Hash] { cluster_id: u64, member_id: u64, revision: i64, raft_term: u64 } }
message! { pb::RangeRequest [Eq, Hash] {
    key: Bytes, range_end: Bytes, limit: i64, revision: i64, sort_order: i32, sort_target: i32, serializable: bool,
    keys_only: bool, count_only: bool, min_mod_revision: i64, max_mod_revision: i64, min_create_revision: i64,
    max_create_revision: i64
} }
enumeration! { pb::range_request::SortOrder { None = 0, Ascend = 1, Descend = 2 } }
enumeration! { pb::range_request::SortTarget { Key = 0, Version = 1, Create = 2, Mod = 3, Value = 4 } }
message! { pb::RangeResponse [] {
    header: Option<pb::ResponseHeader>, kvs: Vec<mvccpb::KeyValue>, more: bool, count: i64
} }
message! { pb::RangeStreamResponse [] { range_response: Option<pb::RangeResponse> } }
message! { pb::PutRequest [Eq, Hash] {
    key: Bytes, value: Bytes, lease: i64, prev_kv: bool, ignore_value: bool, ignore_lease: bool
} }
message! { pb::PutResponse [Eq, Hash] { header: Option<pb::ResponseHeader>, prev_kv: Option<mvccpb::KeyValue> } }
message! { pb::DeleteRangeRequest [Eq, Hash] { key: Bytes, range_end: Bytes, prev_kv: bool } }
message! { pb::DeleteRangeResponse [] {
    header: Option<pb::ResponseHeader>, deleted: i64, prev_kvs: Vec<mvccpb::KeyValue>
} }
message! { pb::TxnRequest [] {
    compare: Vec<pb::Compare>, success: Vec<pb::RequestOp>, failure: Vec<pb::RequestOp>
} }
message! { pb::Compare [Eq, Hash] {
    result: i32, target: i32, key: Bytes, range_end: Bytes, target_union: Option<pb::compare::TargetUnion>
} }
enumeration! { pb::compare::CompareResult { Equal = 0, Greater = 1, Less = 2, NotEqual = 3 } }
enumeration! { pb::compare::CompareTarget { Version = 0, Create = 1, Mod = 2, Value = 3, Lease = 4 } }
oneof! { pb::compare::TargetUnion [Eq, Hash] {
    Version(i64), CreateRevision(i64), ModRevision(i64), Value(Bytes), Lease(i64)
} }
message! { pb::RequestOp [] { request: Option<pb::request_op::Request> } }
oneof! { pb::request_op::Request [] {
    RequestRange(pb::RangeRequest), RequestPut(pb::PutRequest), RequestDeleteRange(pb::DeleteRangeRequest),
    RequestTxn(pb::TxnRequest)
} }
message! { pb::ResponseOp [] { response: Option<pb::response_op::Response> } }
oneof! { pb::response_op::Response [] {
    ResponseRange(pb::RangeResponse), ResponsePut(pb::PutResponse), ResponseDeleteRange(pb::DeleteRangeResponse),
    ResponseTxn(pb::TxnResponse)
} }
message! { pb::TxnResponse [] {
    header: Option<pb::ResponseHeader>, succeeded: bool, responses: Vec<pb::ResponseOp>
} }
message! { pb::CompactionRequest [Copy, Eq, Hash] { revision: i64, physical: bool } }
message! { pb::CompactionResponse [Copy, Eq, Hash] { header: Option<pb::ResponseHeader> } }
message! { pb::WatchRequest [Eq, Hash] { request_union: Option<pb::watch_request::RequestUnion> } }
oneof! { pb::watch_request::RequestUnion [Eq, Hash] {
    CreateRequest(pb::WatchCreateRequest), CancelRequest(pb::WatchCancelRequest),
    ProgressRequest(pb::WatchProgressRequest)
} }
message! { pb::WatchCreateRequest [Eq, Hash] {
    key: Bytes, range_end: Bytes, start_revision: i64, progress_notify: bool, filters: Vec<i32>, prev_kv: bool,
    watch_id: i64, fragment: bool
} }
enumeration! { pb::watch_create_request::FilterType { Noput = 0, Nodelete = 1 } }
message! { pb::WatchCancelRequest [Copy, Eq, Hash] { watch_id: i64 } }
message! { pb::WatchProgressRequest [Copy, Eq, Hash] {} }
message! { pb::WatchResponse [] {
    header: Option<pb::ResponseHeader>, watch_id: i64, created: bool, canceled: bool, compact_revision: i64,
    cancel_reason: String, fragment: bool, events: Vec<mvccpb::Event>
} }
message! { pb::LeaseGrantRequest [Copy, Eq, Hash] { ttl: i64, id: i64 } }
message! { pb::LeaseGrantResponse [Eq, Hash] {
    header: Option<pb::ResponseHeader>, id: i64, ttl: i64, error: String
} }
message! { pb::LeaseRevokeRequest [Copy, Eq, Hash] { id: i64 } }
message! { pb::LeaseRevokeResponse [Copy, Eq, Hash] { header: Option<pb::ResponseHeader> } }
message! { pb::LeaseKeepAliveRequest [Copy, Eq, Hash] { id: i64 } }
message! { pb::LeaseKeepAliveResponse [Copy, Eq, Hash] { header: Option<pb::ResponseHeader>, id: i64, ttl: i64 } }
message! { pb::LeaseTimeToLiveRequest [Copy, Eq, Hash] { id: i64, keys: bool } }
message! { pb::LeaseTimeToLiveResponse [Eq, Hash] {
    header: Option<pb::ResponseHeader>, id: i64, ttl: i64, granted_ttl: i64, keys: Vec<Bytes>
} }
message! { pb::LeaseLeasesRequest [Copy, Eq, Hash] {} }
message! { pb::LeaseStatus [Copy, Eq, Hash] { id: i64 } }
message! { pb::LeaseLeasesResponse [] { header: Option<pb::ResponseHeader>, leases: Vec<pb::LeaseStatus> } }
message! { pb::LeaseCheckpoint [Copy, Eq, Hash] { id: i64, remaining_ttl: i64 } }
message! { pb::LeaseCheckpointRequest [] { checkpoints: Vec<pb::LeaseCheckpoint> } }
message! { pb::LeaseCheckpointResponse [Copy, Eq, Hash] { header: Option<pb::ResponseHeader> } }
message! { pb::Member [Eq, Hash] {
    id: u64, name: String, peer_ur_ls: Vec<String>, client_ur_ls: Vec<String>, is_learner: bool
} }
message! { pb::MemberAddRequest [Eq, Hash] { peer_ur_ls: Vec<String>, is_learner: bool } }
message! { pb::MemberAddResponse [] {
    header: Option<pb::ResponseHeader>, member: Option<pb::Member>, members: Vec<pb::Member>
} }
message! { pb::MemberRemoveRequest [Copy, Eq, Hash] { id: u64 } }
message! { pb::MemberRemoveResponse [] { header: Option<pb::ResponseHeader>, members: Vec<pb::Member> } }
message! { pb::MemberUpdateRequest [Eq, Hash] { id: u64, peer_ur_ls: Vec<String> } }
message! { pb::MemberUpdateResponse [] { header: Option<pb::ResponseHeader>, members: Vec<pb::Member> } }
message! { pb::MemberListRequest [Copy, Eq, Hash] { linearizable: bool } }
message! { pb::MemberListResponse [] { header: Option<pb::ResponseHeader>, members: Vec<pb::Member> } }
message! { pb::MemberPromoteRequest [Copy, Eq, Hash] { id: u64 } }
message! { pb::MemberPromoteResponse [] { header: Option<pb::ResponseHeader>, members: Vec<pb::Member> } }
message! { pb::AlarmRequest [Copy, Eq, Hash] { action: i32, member_id: u64, alarm: i32 } }
enumeration! { pb::alarm_request::AlarmAction { Get = 0, Activate = 1, Deactivate = 2 } }
message! { pb::AlarmMember [Copy, Eq, Hash] { member_id: u64, alarm: i32 } }
message! { pb::AlarmResponse [] { header: Option<pb::ResponseHeader>, alarms: Vec<pb::AlarmMember> } }
message! { pb::StatusRequest [Copy, Eq, Hash] {} }
message! { pb::StatusResponse [Eq, Hash] {
    header: Option<pb::ResponseHeader>, version: String, db_size: i64, leader: u64, raft_index: u64, raft_term: u64,
    raft_applied_index: u64, errors: Vec<String>, db_size_in_use: i64, is_learner: bool, storage_version: String,
    db_size_quota: i64, downgrade_info: Option<pb::DowngradeInfo>
} }
message! { pb::DowngradeInfo [Eq, Hash] { enabled: bool, target_version: String } }
message! { pb::HashRequest [Copy, Eq, Hash] {} }
message! { pb::HashResponse [Copy, Eq, Hash] { header: Option<pb::ResponseHeader>, hash: u32 } }
message! { pb::HashKvRequest [Copy, Eq, Hash] { revision: i64 } }
message! { pb::HashKvResponse [Copy, Eq, Hash] {
    header: Option<pb::ResponseHeader>, hash: u32, compact_revision: i64, hash_revision: i64
} }
message! { pb::SnapshotRequest [Copy, Eq, Hash] {} }
message! { pb::SnapshotResponse [Eq, Hash] {
    header: Option<pb::ResponseHeader>, remaining_bytes: u64, blob: Bytes, version: String
} }
message! { pb::DefragmentRequest [Copy, Eq, Hash] {} }
message! { pb::DefragmentResponse [Copy, Eq, Hash] { header: Option<pb::ResponseHeader> } }
message! { pb::MoveLeaderRequest [Copy, Eq, Hash] { target_id: u64 } }
message! { pb::MoveLeaderResponse [Copy, Eq, Hash] { header: Option<pb::ResponseHeader> } }
message! { pb::DowngradeRequest [Eq, Hash] { action: i32, version: String } }
enumeration! { pb::downgrade_request::DowngradeAction { Validate = 0, Enable = 1, Cancel = 2 } }
message! { pb::DowngradeResponse [Eq, Hash] { header: Option<pb::ResponseHeader>, version: String } }
message! { pb::DowngradeVersionTestRequest [Eq, Hash] { ver: String } }
message! { pb::AuthEnableRequest [Copy, Eq, Hash] {} }
message! { pb::AuthEnableResponse [Copy, Eq, Hash] { header: Option<pb::ResponseHeader> } }
message! { pb::AuthDisableRequest [Copy, Eq, Hash] {} }
message! { pb::AuthDisableResponse [Copy, Eq, Hash] { header: Option<pb::ResponseHeader> } }
message! { pb::AuthStatusRequest [Copy, Eq, Hash] {} }
message! { pb::AuthStatusResponse [Copy, Eq, Hash] {
    header: Option<pb::ResponseHeader>, enabled: bool, auth_revision: u64
} }
message! { pb::AuthenticateRequest [Eq, Hash] { name: String, password: String } }
message! { pb::AuthenticateResponse [Eq, Hash] { header: Option<pb::ResponseHeader>, token: String } }
message! { pb::AuthUserAddRequest [Eq, Hash] {
    name: String, password: String, options: Option<authpb::UserAddOptions>, hashed_password: String
} }
message! { pb::AuthUserAddResponse [Copy, Eq, Hash] { header: Option<pb::ResponseHeader> } }
message! { pb::AuthUserGetRequest [Eq, Hash] { name: String } }
message! { pb::AuthUserGetResponse [Eq, Hash] { header: Option<pb::ResponseHeader>, roles: Vec<String> } }
message! { pb::AuthUserListRequest [Copy, Eq, Hash] {} }
message! { pb::AuthUserListResponse [Eq, Hash] { header: Option<pb::ResponseHeader>, users: Vec<String> } }
message! { pb::AuthUserDeleteRequest [Eq, Hash] { name: String } }
message! { pb::AuthUserDeleteResponse [Copy, Eq, Hash] { header: Option<pb::ResponseHeader> } }
message! { pb::AuthUserChangePasswordRequest [Eq, Hash] {
    name: String, password: String, hashed_password: String
} }
message! { pb::AuthUserChangePasswordResponse [Copy, Eq, Hash] { header: Option<pb::ResponseHeader> } }
message! { pb::AuthUserGrantRoleRequest [Eq, Hash] { user: String, role: String } }
message! { pb::AuthUserGrantRoleResponse [Copy, Eq, Hash] { header: Option<pb::ResponseHeader> } }
message! { pb::AuthUserRevokeRoleRequest [Eq, Hash] { name: String, role: String } }
message! { pb::AuthUserRevokeRoleResponse [Copy, Eq, Hash] { header: Option<pb::ResponseHeader> } }
message! { pb::AuthRoleAddRequest [Eq, Hash] { name: String } }
message! { pb::AuthRoleAddResponse [Copy, Eq, Hash] { header: Option<pb::ResponseHeader> } }
message! { pb::AuthRoleGetRequest [Eq, Hash] { role: String } }
message! { pb::AuthRoleGetResponse [] { header: Option<pb::ResponseHeader>, perm: Vec<authpb::Permission> } }
message! { pb::AuthRoleListRequest [Copy, Eq, Hash] {} }
message! { pb::AuthRoleListResponse [Eq, Hash] { header: Option<pb::ResponseHeader>, roles: Vec<String> } }
message! { pb::AuthRoleDeleteRequest [Eq, Hash] { role: String } }
message! { pb::AuthRoleDeleteResponse [Copy, Eq, Hash] { header: Option<pb::ResponseHeader> } }
message! { pb::AuthRoleGrantPermissionRequest [Eq, Hash] { name: String, perm: Option<authpb::Permission> } }
message! { pb::AuthRoleGrantPermissionResponse [Copy, Eq, Hash] { header: Option<pb::ResponseHeader> } }
message! { pb::AuthRoleRevokePermissionRequest [Eq, Hash] { role: String, key: Bytes, range_end: Bytes } }
message! { pb::AuthRoleRevokePermissionResponse [Copy, Eq, Hash] { header: Option<pb::ResponseHeader> } }
enumeration! { pb::AlarmType { None = 0, Nospace = 1, Corrupt = 2 } }
message! { pb::RequestHeader [Eq, Hash] { id: u64, username: String, auth_revision: u64 } }
message! { pb::InternalRaftRequest [] {
    header: Option<pb::RequestHeader>, id: u64, payload: Option<pb::internal_raft_request::Payload>
} }
oneof! { pb::internal_raft_request::Payload [] {
    V2(pb::Request), Range(pb::RangeRequest), Put(pb::PutRequest), DeleteRange(pb::DeleteRangeRequest),
    Txn(pb::TxnRequest), Compaction(pb::CompactionRequest), LeaseGrant(pb::LeaseGrantRequest),
    LeaseRevoke(pb::LeaseRevokeRequest), Alarm(pb::AlarmRequest), LeaseCheckpoint(pb::LeaseCheckpointRequest),
    AuthEnable(pb::AuthEnableRequest), AuthDisable(pb::AuthDisableRequest), AuthStatus(pb::AuthStatusRequest),
    Authenticate(pb::InternalAuthenticateRequest), AuthUserAdd(pb::AuthUserAddRequest),
    AuthUserDelete(pb::AuthUserDeleteRequest), AuthUserGet(pb::AuthUserGetRequest),
    AuthUserChangePassword(pb::AuthUserChangePasswordRequest), AuthUserGrantRole(pb::AuthUserGrantRoleRequest),
    AuthUserRevokeRole(pb::AuthUserRevokeRoleRequest), AuthUserList(pb::AuthUserListRequest),
    AuthRoleList(pb::AuthRoleListRequest), AuthRoleAdd(pb::AuthRoleAddRequest),
    AuthRoleDelete(pb::AuthRoleDeleteRequest), AuthRoleGet(pb::AuthRoleGetRequest),
    AuthRoleGrantPermission(pb::AuthRoleGrantPermissionRequest),
    AuthRoleRevokePermission(pb::AuthRoleRevokePermissionRequest),
    ClusterVersionSet(membershippb::ClusterVersionSetRequest),
    ClusterMemberAttrSet(membershippb::ClusterMemberAttrSetRequest),
    DowngradeInfoSet(membershippb::DowngradeInfoSetRequest), DowngradeVersionTest(pb::DowngradeVersionTestRequest)
} }
message! { pb::InternalAuthenticateRequest [Eq, Hash] { name: String, password: String, simple_token: String } }
message! { pb::EmptyResponse [Copy, Eq, Hash] {} }
message! { pb::Request [Eq, Hash] {
    id: u64, method: String, path: String, val: String, dir: bool, prev_value: String, prev_index: u64,
    prev_exist: Option<bool>, expiration: i64, wait: bool, since: u64, recursive: bool, sorted: bool, quorum: bool,
    time: i64, stream: bool, refresh: Option<bool>
} }
message! { pb::Metadata [Copy, Eq, Hash] { node_id: u64, cluster_id: u64 } }

message! { health::HealthCheckRequest [Eq, Hash] { service: String } }
message! { health::HealthCheckResponse [Copy, Eq, Hash] { status: i32 } }
enumeration! { health::health_check_response::ServingStatus {
    Unknown = 0, Serving = 1, NotServing = 2, ServiceUnknown = 3
} }
message! { health::HealthListRequest [Copy, Eq, Hash] {} }
message! { health::HealthListResponse [] { statuses: HashMap<String, health::HealthCheckResponse> } }

message! { leasepb::Lease [Copy, Eq, Hash] { id: i64, ttl: i64, remaining_ttl: i64 } }
message! { leasepb::LeaseInternalRequest [Copy, Eq, Hash] {
    lease_time_to_live_request: Option<pb::LeaseTimeToLiveRequest>
} }
message! { leasepb::LeaseInternalResponse [Eq, Hash] {
    lease_time_to_live_response: Option<pb::LeaseTimeToLiveResponse>
} }

message! { membershippb::RaftAttributes [Eq, Hash] { peer_urls: Vec<String>, is_learner: bool } }
message! { membershippb::Attributes [Eq, Hash] { name: String, client_urls: Vec<String> } }
message! { membershippb::Member [Eq, Hash] {
    id: u64, raft_attributes: Option<membershippb::RaftAttributes>,
    member_attributes: Option<membershippb::Attributes>
} }
message! { membershippb::ClusterVersionSetRequest [Eq, Hash] { ver: String } }
message! { membershippb::ClusterMemberAttrSetRequest [Eq, Hash] {
    member_id: u64, member_attributes: Option<membershippb::Attributes>
} }
message! { membershippb::DowngradeInfoSetRequest [Eq, Hash] { enabled: bool, ver: String } }

message! { mvccpb::KeyValue [Eq, Hash] {
    key: Bytes, create_revision: i64, mod_revision: i64, version: i64, value: Bytes, lease: i64
} }
message! { mvccpb::Event [Eq, Hash] {
    r#type: i32, kv: Option<mvccpb::KeyValue>, prev_kv: Option<mvccpb::KeyValue>
} }
enumeration! { mvccpb::event::EventType { Put = 0, Delete = 1 } }

message! { raftpb::Entry [Eq, Hash] {
    r#type: Option<i32>, term: Option<u64>, index: Option<u64>, data: Option<Bytes>
} }
message! { raftpb::SnapshotMetadata [Eq, Hash] {
    conf_state: Option<raftpb::ConfState>, index: Option<u64>, term: Option<u64>
} }
message! { raftpb::Snapshot [Eq, Hash] { data: Option<Bytes>, metadata: Option<raftpb::SnapshotMetadata> } }
message! { raftpb::Message [] {
    r#type: Option<i32>, to: Option<u64>, from: Option<u64>, term: Option<u64>, log_term: Option<u64>,
    index: Option<u64>, entries: Vec<raftpb::Entry>, commit: Option<u64>, snapshot: Option<raftpb::Snapshot>,
    reject: Option<bool>, reject_hint: Option<u64>, context: Option<Bytes>, vote: Option<u64>,
    responses: Vec<raftpb::Message>
} }
message! { raftpb::HardState [Copy, Eq, Hash] { term: Option<u64>, vote: Option<u64>, commit: Option<u64> } }
message! { raftpb::ConfState [Eq, Hash] {
    voters: Vec<u64>, learners: Vec<u64>, voters_outgoing: Vec<u64>, learners_next: Vec<u64>, auto_leave: Option<bool>
} }
message! { raftpb::ConfChange [Eq, Hash] {
    id: Option<u64>, r#type: Option<i32>, node_id: Option<u64>, context: Option<Bytes>
} }
message! { raftpb::ConfChangeSingle [Copy, Eq, Hash] { r#type: Option<i32>, node_id: Option<u64> } }
message! { raftpb::ConfChangeV2 [] {
    transition: Option<i32>, changes: Vec<raftpb::ConfChangeSingle>, context: Option<Bytes>
} }
enumeration! { raftpb::EntryType { EntryNormal = 0, EntryConfChange = 1, EntryConfChangeV2 = 2 } }
enumeration! { raftpb::MessageType {
    MsgHup = 0, MsgBeat = 1, MsgProp = 2, MsgApp = 3, MsgAppResp = 4, MsgVote = 5, MsgVoteResp = 6, MsgSnap = 7,
    MsgHeartbeat = 8, MsgHeartbeatResp = 9, MsgUnreachable = 10, MsgSnapStatus = 11, MsgCheckQuorum = 12,
    MsgTransferLeader = 13, MsgTimeoutNow = 14, MsgReadIndex = 15, MsgReadIndexResp = 16, MsgPreVote = 17,
    MsgPreVoteResp = 18, MsgStorageAppend = 19, MsgStorageAppendResp = 20, MsgStorageApply = 21,
    MsgStorageApplyResp = 22, MsgForgetLeader = 23
} }
enumeration! { raftpb::ConfChangeType {
    ConfChangeAddNode = 0, ConfChangeRemoveNode = 1, ConfChangeUpdateNode = 2, ConfChangeAddLearnerNode = 3
} }
enumeration! { raftpb::ConfChangeTransition { Auto = 0, JointImplicit = 1, JointExplicit = 2 } }

message! { snappb::Snapshot [Eq, Hash] { crc: Option<u32>, data: Option<Bytes> } }

message! { v3electionpb::CampaignRequest [Eq, Hash] { name: Bytes, lease: i64, value: Bytes } }
message! { v3electionpb::CampaignResponse [Eq, Hash] {
    header: Option<pb::ResponseHeader>, leader: Option<v3electionpb::LeaderKey>
} }
message! { v3electionpb::LeaderKey [Eq, Hash] { name: Bytes, key: Bytes, rev: i64, lease: i64 } }
message! { v3electionpb::LeaderRequest [Eq, Hash] { name: Bytes } }
message! { v3electionpb::LeaderResponse [Eq, Hash] {
    header: Option<pb::ResponseHeader>, kv: Option<mvccpb::KeyValue>
} }
message! { v3electionpb::ProclaimRequest [Eq, Hash] { leader: Option<v3electionpb::LeaderKey>, value: Bytes } }
message! { v3electionpb::ProclaimResponse [Copy, Eq, Hash] { header: Option<pb::ResponseHeader> } }
message! { v3electionpb::ResignRequest [Eq, Hash] { leader: Option<v3electionpb::LeaderKey> } }
message! { v3electionpb::ResignResponse [Copy, Eq, Hash] { header: Option<pb::ResponseHeader> } }

message! { v3lockpb::LockRequest [Eq, Hash] { name: Bytes, lease: i64 } }
message! { v3lockpb::LockResponse [Eq, Hash] { header: Option<pb::ResponseHeader>, key: Bytes } }
message! { v3lockpb::UnlockRequest [Eq, Hash] { key: Bytes } }
message! { v3lockpb::UnlockResponse [Copy, Eq, Hash] { header: Option<pb::ResponseHeader> } }

message! { walpb::Record [Eq, Hash] { r#type: Option<i64>, crc: Option<u32>, data: Option<Bytes> } }
message! { walpb::Snapshot [Eq, Hash] {
    index: Option<u64>, term: Option<u64>, conf_state: Option<raftpb::ConfState>
} }
