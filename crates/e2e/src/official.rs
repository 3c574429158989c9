//! Test data that covers everything an etcd data directory can contain.

use std::fs::{self, OpenOptions};
use std::io::{Seek as _, SeekFrom, Write as _};
use std::path::Path;

use kvorum_proto::etcdserverpb::alarm_request::AlarmAction;
use kvorum_proto::etcdserverpb::request_op::Request;
use kvorum_proto::etcdserverpb::{
    AlarmRequest, AlarmResponse, AlarmType, AuthRoleAddRequest, AuthRoleAddResponse,
    AuthUserAddRequest, AuthUserAddResponse, AuthUserGrantRoleRequest, AuthUserGrantRoleResponse,
    CompactionRequest, CompactionResponse, DeleteRangeRequest, DeleteRangeResponse, HashKvRequest,
    HashKvResponse, LeaseGrantRequest, LeaseGrantResponse, PutRequest, PutResponse, RequestOp,
    SnapshotRequest, SnapshotResponse, StatusRequest, StatusResponse, TxnRequest, TxnResponse,
};

use crate::grpc::{RawGrpcConnection, RawGrpcError};

/// The ID of the sample lease that has keys attached.
pub const LEASE: i64 = 0x1234_5678_9abc;
/// A lease without keys. Its ID is positive because etcd loses negative IDs on restart.
pub const BARE_LEASE: i64 = 7;
/// A user that is created although authentication stays disabled.
pub const USER: &str = "reader";

/// Runs puts, transactions, deletes and a compaction, and creates leases and a user with a role.
///
/// # Errors
/// The server rejects the request.
pub async fn populate_with_sample_data(port: u16) -> Result<(), RawGrpcError> {
    let server = RawGrpcConnection::open(port).await?;
    for id in [LEASE, BARE_LEASE] {
        let grant = LeaseGrantRequest { ttl: 100_000, id };
        let _: LeaseGrantResponse = server.call("etcdserverpb.Lease/LeaseGrant", &grant).await?;
    }
    add_user_with_role(&server).await?;
    for round in 0..12_usize {
        let put = |number: usize| PutRequest {
            key: format!("key/{:03}", round * 7 + number).into(),
            value: vec![b'v'; number * 31].into(),
            lease: if number.is_multiple_of(9) { LEASE } else { 0 },
            ..PutRequest::default()
        };
        let operation = |number| RequestOp {
            request: Some(Request::RequestPut(put(number))),
        };
        let txn = TxnRequest {
            success: (0..20).map(operation).collect(),
            ..TxnRequest::default()
        };
        let _: TxnResponse = server.call("etcdserverpb.KV/Txn", &txn).await?;
        let delete = DeleteRangeRequest {
            key: format!("key/{:03}", round * 7 + 4).into(),
            range_end: format!("key/{:03}", round * 7 + 6).into(),
            ..DeleteRangeRequest::default()
        };
        let method = "etcdserverpb.KV/DeleteRange";
        let _: DeleteRangeResponse = server.call(method, &delete).await?;
        let revision = put_one(&server, "long", vec![round as u8; 20_000]).await?;
        if round == 5 {
            // Compact at a put: releases differ in how they hash a tombstone at the compact revision.
            let compact = CompactionRequest {
                revision,
                physical: true,
            };
            let _: CompactionResponse = server.call("etcdserverpb.KV/Compact", &compact).await?;
        }
    }
    Ok(())
}

async fn add_user_with_role(server: &RawGrpcConnection) -> Result<(), RawGrpcError> {
    let role = AuthRoleAddRequest {
        name: "role".to_owned(),
    };
    let _: AuthRoleAddResponse = server.call("etcdserverpb.Auth/RoleAdd", &role).await?;
    add_user_named(server, USER).await?;
    let grant = AuthUserGrantRoleRequest {
        user: USER.to_owned(),
        role: "role".to_owned(),
    };
    let method = "etcdserverpb.Auth/UserGrantRole";
    let _: AuthUserGrantRoleResponse = server.call(method, &grant).await?;
    Ok(())
}

/// Adds a user without roles.
///
/// # Errors
/// The server rejects the request.
pub async fn add_user_named(server: &RawGrpcConnection, name: &str) -> Result<(), RawGrpcError> {
    let user = AuthUserAddRequest {
        name: name.to_owned(),
        password: "secret".to_owned(),
        ..AuthUserAddRequest::default()
    };
    let _: AuthUserAddResponse = server.call("etcdserverpb.Auth/UserAdd", &user).await?;
    Ok(())
}

/// Puts a key and returns the revision.
///
/// # Errors
/// The server rejects the request.
pub async fn put_one(
    server: &RawGrpcConnection,
    key: &'static str,
    value: Vec<u8>,
) -> Result<i64, RawGrpcError> {
    let put = PutRequest {
        key: key.into(),
        value: value.into(),
        ..PutRequest::default()
    };
    let put: PutResponse = server.call("etcdserverpb.KV/Put", &put).await?;
    Ok(put.header.unwrap_or_default().revision)
}

/// Raises a NOSPACE alarm for the member, after which puts are rejected.
///
/// # Errors
/// The server rejects the request.
pub async fn raise_nospace_alarm(port: u16) -> Result<(), RawGrpcError> {
    let server = RawGrpcConnection::open(port).await?;
    let status: StatusResponse = server
        .call("etcdserverpb.Maintenance/Status", &StatusRequest {})
        .await?;
    let alarm = AlarmRequest {
        action: AlarmAction::Activate as i32,
        member_id: status.header.unwrap_or_default().member_id,
        alarm: AlarmType::Nospace as i32,
    };
    let _: AlarmResponse = server
        .call("etcdserverpb.Maintenance/Alarm", &alarm)
        .await?;
    Ok(())
}

/// HashKV at the newest revision: hash, revision, compacted revision.
///
/// # Errors
/// The server rejects the request.
pub async fn hash_kv(port: u16) -> Result<(u32, i64, i64), RawGrpcError> {
    let server = RawGrpcConnection::open(port).await?;
    let request = HashKvRequest { revision: 0 };
    let hash: HashKvResponse = server
        .call("etcdserverpb.Maintenance/HashKV", &request)
        .await?;
    let revision = hash.header.unwrap_or_default().revision;
    Ok((hash.hash, revision, hash.compact_revision))
}

/// Appends a partial record to a WAL file, like a crash during a write.
///
/// # Panics
/// If the file cannot be changed.
pub fn append_torn_wal_record(log: &Path) {
    const RECORD_BYTES: u64 = 3_000;
    const WRITTEN_BYTES: usize = 100;
    /// The start of a WAL record: type, CRC, and the header of a 2,989-byte data field.
    const HEAD: [u8; 11] = [
        0x08, 0x02, 0x10, 0xf8, 0xac, 0xd1, 0x91, 0x01, 0x1a, 0xad, 0x17,
    ];
    let bytes = fs::read(log).expect("failed to read WAL file");
    let used = bytes
        .iter()
        .rposition(|byte| *byte != 0)
        .map_or(0, |at| at + 1);
    let end = used.next_multiple_of(8) as u64;
    let mut file = OpenOptions::new()
        .write(true)
        .open(log)
        .expect("failed to open WAL file");
    file.seek(SeekFrom::Start(end))
        .expect("failed to seek in WAL file");
    let mut torn = RECORD_BYTES.to_le_bytes().to_vec();
    torn.extend_from_slice(&HEAD);
    torn.resize(8 + WRITTEN_BYTES, 0xa5);
    file.write_all(&torn).expect("failed to write torn record");
}

/// Downloads a snapshot with its trailing checksum, like `snapshot save`.
///
/// # Errors
/// The server rejects the request.
pub async fn download_snapshot_bytes(port: u16) -> Result<Vec<u8>, RawGrpcError> {
    let server = RawGrpcConnection::open(port).await?;
    let method = "etcdserverpb.Maintenance/Snapshot";
    let request = SnapshotRequest::default();
    let mut stream = server.open_stream(method, &request).await?;
    stream.close_send()?;
    let mut file = Vec::new();
    while let Some(chunk) = stream.next::<SnapshotResponse>().await? {
        file.extend_from_slice(&chunk.blob);
    }
    Ok(file)
}
