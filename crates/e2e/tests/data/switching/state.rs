//! Reads everything that a client can see of a member.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use kvorum_e2e::grpc::{RawGrpcConnection, RawGrpcError, block_on};
use kvorum_proto::etcdserverpb::{
    AlarmRequest, AlarmResponse, AuthRoleGetRequest, AuthRoleGetResponse, AuthRoleListRequest,
    AuthRoleListResponse, AuthUserGetRequest, AuthUserGetResponse, AuthUserListRequest,
    AuthUserListResponse, LeaseLeasesRequest, LeaseLeasesResponse, LeaseTimeToLiveRequest,
    LeaseTimeToLiveResponse, Member, MemberListRequest, MemberListResponse, RangeRequest,
    RangeResponse,
};
use kvorum_proto::mvccpb::KeyValue;
use prost::Message;

#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct StoredData {
    pub(crate) revision: i64,
    pub(crate) keys: Vec<KeyValue>,
    /// The granted TTL and the keys of each lease.
    leases: BTreeMap<i64, (i64, BTreeSet<Bytes>)>,
    /// The roles of each user.
    users: BTreeMap<String, Vec<String>>,
    /// The permissions of each role.
    roles: BTreeMap<String, String>,
    alarms: BTreeSet<(u64, i32)>,
}

/// Makes one call on a new connection. `method` is relative to the package `etcdserverpb`.
pub(crate) fn call<A: Message + Default>(
    port: u16,
    method: &str,
    request: &impl Message,
) -> Result<A, RawGrpcError> {
    block_on(async { call_on(&RawGrpcConnection::open(port).await?, method, request).await })
}

async fn call_on<A: Message + Default>(
    server: &RawGrpcConnection,
    method: &str,
    request: &impl Message,
) -> Result<A, RawGrpcError> {
    server
        .call(&format!("etcdserverpb.{method}"), request)
        .await
}

/// A linearizable read also makes the member apply everything that was acknowledged.
pub(crate) fn read_keys(
    port: u16,
    serializable: bool,
) -> Result<(i64, Vec<KeyValue>), RawGrpcError> {
    let request = RangeRequest {
        key: Bytes::from_static(b"\0"),
        range_end: Bytes::from_static(b"\0"),
        serializable,
        ..RangeRequest::default()
    };
    let range: RangeResponse = call(port, "KV/Range", &request)?;
    Ok((range.header.unwrap_or_default().revision, range.kvs))
}

/// The member's own list, sorted by ID.
pub(crate) fn read_members(port: u16) -> Result<Vec<Member>, RawGrpcError> {
    let request = MemberListRequest::default();
    let mut list: MemberListResponse = call(port, "Cluster/MemberList", &request)?;
    list.members.sort_by_key(|member| member.id);
    Ok(list.members)
}

pub(crate) fn read_data(port: u16) -> Result<StoredData, RawGrpcError> {
    let (revision, keys) = read_keys(port, false)?;
    let mut data = StoredData {
        revision,
        keys,
        ..StoredData::default()
    };
    block_on(async {
        let server = &RawGrpcConnection::open(port).await?;
        let leases: LeaseLeasesResponse =
            call_on(server, "Lease/LeaseLeases", &LeaseLeasesRequest {}).await?;
        for id in leases.leases.iter().map(|lease| lease.id) {
            let request = LeaseTimeToLiveRequest { id, keys: true };
            let lease: LeaseTimeToLiveResponse =
                call_on(server, "Lease/LeaseTimeToLive", &request).await?;
            let keys = lease.keys.into_iter().collect();
            data.leases.insert(id, (lease.granted_ttl, keys));
        }
        let users: AuthUserListResponse =
            call_on(server, "Auth/UserList", &AuthUserListRequest {}).await?;
        for name in users.users {
            let request = AuthUserGetRequest { name };
            let user: AuthUserGetResponse = call_on(server, "Auth/UserGet", &request).await?;
            data.users.insert(request.name, user.roles);
        }
        let roles: AuthRoleListResponse =
            call_on(server, "Auth/RoleList", &AuthRoleListRequest {}).await?;
        for role in roles.roles {
            let request = AuthRoleGetRequest { role };
            let role: AuthRoleGetResponse = call_on(server, "Auth/RoleGet", &request).await?;
            data.roles.insert(request.role, format!("{:?}", role.perm));
        }
        let alarms: AlarmResponse =
            call_on(server, "Maintenance/Alarm", &AlarmRequest::default()).await?;
        let alarms = alarms.alarms.iter();
        data.alarms = alarms.map(|it| (it.member_id, it.alarm)).collect();
        Ok(data)
    })
}
