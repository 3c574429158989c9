//! gRPC method paths, and one-off calls for setup and status. These calls are not part of the measured load.

use std::io::{Read as _, Write as _};
use std::net::TcpStream;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use kvorum_proto::authpb::{Permission, permission};
use kvorum_proto::etcdserverpb::{
    AuthRoleAddRequest, AuthRoleGrantPermissionRequest, AuthUserAddRequest,
    AuthUserGrantRoleRequest, AuthenticateRequest, AuthenticateResponse, CompactionRequest,
    DefragmentRequest, HashKvRequest, HashKvResponse, LeaseGrantRequest, LeaseGrantResponse,
    MemberAddRequest, MemberAddResponse, MemberRemoveRequest, MoveLeaderRequest, RangeRequest,
    RangeResponse, SnapshotRequest, StatusRequest, StatusResponse,
};
use prost::Message;

use crate::endpoint::ServerEndpoint;
use crate::fields::ProtobufFields;
use crate::http2::GrpcConnection;
use crate::keys;

pub(crate) const PUT: &str = "/etcdserverpb.KV/Put";
pub(crate) const RANGE: &str = "/etcdserverpb.KV/Range";
pub(crate) const TXN: &str = "/etcdserverpb.KV/Txn";
pub(crate) const WATCH: &str = "/etcdserverpb.Watch/Watch";
pub(crate) const LEASE_GRANT: &str = "/etcdserverpb.Lease/LeaseGrant";
pub(crate) const LEASE_KEEP_ALIVE: &str = "/etcdserverpb.Lease/LeaseKeepAlive";

/// The unprivileged user of a throwaway server, and its role.
pub(crate) const USER: &str = "bench";
/// The password of that user and of root.
pub(crate) const PASSWORD: &str = "bench";

const CALL_TIMEOUT: Duration = Duration::from_secs(30);
/// Timeout for calls that process the whole store.
pub(crate) const LONG_CALL_TIMEOUT: Duration = Duration::from_secs(600);

pub(crate) fn call_unary<M: Message + Default>(
    endpoint: &ServerEndpoint,
    path: &str,
    request: &impl Message,
    timeout: Duration,
) -> Result<M> {
    let response = GrpcConnection::call_unary(endpoint, path, &request.encode_to_vec(), timeout)?;
    M::decode(&response[..])
        .with_context(|| format!("cannot decode the response to gRPC call {path}"))
}

/// Reads one key, which need not exist, to test that the server is serving. Returns the number of keys found.
pub(crate) fn probe_read(
    endpoint: &ServerEndpoint,
    serializable: bool,
    timeout: Duration,
) -> Result<i64> {
    let request = RangeRequest {
        key: keys::PREFIX.as_bytes().to_vec().into(),
        serializable,
        ..RangeRequest::default()
    };
    let response: RangeResponse = call_unary(endpoint, RANGE, &request, timeout)?;
    Ok(response.count)
}

/// Returns the number of benchmark keys and the current revision.
pub(crate) fn key_count_and_revision(endpoint: &ServerEndpoint) -> Result<(u64, i64)> {
    let request = RangeRequest {
        key: keys::PREFIX.as_bytes().to_vec().into(),
        range_end: keys::range_end().into(),
        count_only: true,
        ..RangeRequest::default()
    };
    let response: RangeResponse = call_unary(endpoint, RANGE, &request, CALL_TIMEOUT)?;
    let revision = response.header.unwrap_or_default().revision;
    Ok((u64::try_from(response.count)?, revision))
}

/// Returns the hash of the whole key history.
pub(crate) fn hash_kv(endpoint: &ServerEndpoint) -> Result<u32> {
    let (path, request) = ("/etcdserverpb.Maintenance/HashKV", HashKvRequest::default());
    let response: HashKvResponse = call_unary(endpoint, path, &request, LONG_CALL_TIMEOUT)?;
    Ok(response.hash)
}

pub(crate) fn status(endpoint: &ServerEndpoint, timeout: Duration) -> Result<StatusResponse> {
    let path = "/etcdserverpb.Maintenance/Status";
    call_unary(endpoint, path, &StatusRequest::default(), timeout)
}

/// Authenticates and returns the token.
pub(crate) fn log_in(endpoint: &ServerEndpoint, name: &str, password: &str) -> Result<String> {
    let request = AuthenticateRequest {
        name: name.to_owned(),
        password: password.to_owned(),
    };
    let path = "/etcdserverpb.Auth/Authenticate";
    let response: AuthenticateResponse = call_unary(endpoint, path, &request, CALL_TIMEOUT)?;
    Ok(response.token)
}

/// Enables authentication on a throwaway server. Returns the token of a user who may use only the keys of the loads.
pub(crate) fn enable_auth_with_bench_user(endpoint: &ServerEndpoint) -> Result<String> {
    let auth = |method: &str, request: Vec<u8>| {
        let path = format!("/etcdserverpb.Auth/{method}");
        GrpcConnection::call_unary(endpoint, &path, &request, CALL_TIMEOUT)
    };
    for name in ["root", USER] {
        let user = AuthUserAddRequest {
            name: name.into(),
            password: PASSWORD.into(),
            ..AuthUserAddRequest::default()
        };
        auth("UserAdd", user.encode_to_vec())?;
        auth(
            "RoleAdd",
            AuthRoleAddRequest { name: name.into() }.encode_to_vec(),
        )?;
        let grant = AuthUserGrantRoleRequest {
            user: name.into(),
            role: name.into(),
        };
        auth("UserGrantRole", grant.encode_to_vec())?;
    }
    let grant = AuthRoleGrantPermissionRequest {
        name: USER.into(),
        perm: Some(Permission {
            perm_type: permission::Type::Readwrite.into(),
            key: keys::PREFIX.into(),
            range_end: keys::range_end().into(),
        }),
    };
    auth("RoleGrantPermission", grant.encode_to_vec())?;
    auth("AuthEnable", Vec::new())?;
    log_in(endpoint, USER, PASSWORD)
}

/// Grants a lease and returns its id.
pub(crate) fn grant_lease(endpoint: &ServerEndpoint, ttl_seconds: i64) -> Result<i64> {
    let request = LeaseGrantRequest {
        ttl: ttl_seconds,
        ..LeaseGrantRequest::default()
    };
    let response: LeaseGrantResponse = call_unary(endpoint, LEASE_GRANT, &request, CALL_TIMEOUT)?;
    ensure!(
        response.id != 0,
        "the LeaseGrant response has no lease ID; server error: {}",
        response.error
    );
    Ok(response.id)
}

/// Compacts to `revision`. With `physical`, waits until the compaction has finished on disk.
pub(crate) fn compact(endpoint: &ServerEndpoint, revision: i64, physical: bool) -> Result<()> {
    let request = CompactionRequest { revision, physical }.encode_to_vec();
    GrpcConnection::call_unary(
        endpoint,
        "/etcdserverpb.KV/Compact",
        &request,
        LONG_CALL_TIMEOUT,
    )?;
    Ok(())
}

/// Gives free space back to the file system.
pub(crate) fn defragment(endpoint: &ServerEndpoint) -> Result<()> {
    let request = DefragmentRequest::default().encode_to_vec();
    let path = "/etcdserverpb.Maintenance/Defragment";
    GrpcConnection::call_unary(endpoint, path, &request, LONG_CALL_TIMEOUT)?;
    Ok(())
}

/// Reads a whole snapshot and returns its length in bytes.
pub(crate) fn download_snapshot_and_count_bytes(endpoint: &ServerEndpoint) -> Result<u64> {
    const BLOB: u64 = 3;
    let request = SnapshotRequest::default().encode_to_vec();
    let path = "/etcdserverpb.Maintenance/Snapshot";
    let mut bytes = 0;
    GrpcConnection::call_server_streaming(
        endpoint,
        path,
        &request,
        LONG_CALL_TIMEOUT,
        |message| {
            let mut fields = ProtobufFields(message);
            while let Some((field, value)) = fields.next()? {
                if field == BLOB {
                    bytes += value.as_bytes().len() as u64;
                }
            }
            Ok(())
        },
    )?;
    ensure!(
        bytes > 0,
        "the snapshot downloaded from {} is empty",
        endpoint.address
    );
    Ok(bytes)
}

/// Reads a Prometheus metric, summed over its labels. Returns `None` if the server does not export it.
pub(crate) fn read_metric(endpoint: &ServerEndpoint, name: &str) -> Result<Option<f64>> {
    let mut stream = TcpStream::connect_timeout(&endpoint.address, CALL_TIMEOUT)?;
    stream.set_read_timeout(Some(CALL_TIMEOUT))?;
    stream.write_all(b"GET /metrics HTTP/1.0\r\nHost: bench\r\n\r\n")?;
    let mut page = String::new();
    stream.read_to_string(&mut page)?;
    let series = page.lines().filter_map(|line| line.rsplit_once(' '));
    let mut sum = None;
    for (_, number) in series.filter(|(at, _)| at.split('{').next() == Some(name)) {
        *sum.get_or_insert(0.0) += number.trim().parse::<f64>().with_context(|| {
            format!("cannot parse the value {number:?} of server metric {name} as a number")
        })?;
    }
    Ok(sum)
}

/// Adds a member and returns its ID.
pub(crate) fn member_add(
    endpoint: &ServerEndpoint,
    peer_url: &str,
    is_learner: bool,
) -> Result<u64> {
    let request = MemberAddRequest {
        peer_ur_ls: vec![peer_url.to_owned()],
        is_learner,
    };
    let path = "/etcdserverpb.Cluster/MemberAdd";
    let response: MemberAddResponse = call_unary(endpoint, path, &request, CALL_TIMEOUT)?;
    Ok(response
        .member
        .context("the server's MemberAdd response does not describe the added member")?
        .id)
}

pub(crate) fn member_remove(endpoint: &ServerEndpoint, id: u64) -> Result<()> {
    let request = MemberRemoveRequest { id }.encode_to_vec();
    let path = "/etcdserverpb.Cluster/MemberRemove";
    GrpcConnection::call_unary(endpoint, path, &request, CALL_TIMEOUT)?;
    Ok(())
}

pub(crate) fn move_leader(leader: &ServerEndpoint, target_id: u64) -> Result<()> {
    let request = MoveLeaderRequest { target_id }.encode_to_vec();
    let path = "/etcdserverpb.Maintenance/MoveLeader";
    GrpcConnection::call_unary(leader, path, &request, CALL_TIMEOUT)?;
    Ok(())
}
