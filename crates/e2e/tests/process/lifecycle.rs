//! Tests for server startup, shutdown and recovery from the WAL.

use std::fs::{self, OpenOptions};
use std::os::unix::fs::{FileExt as _, PermissionsExt as _};
use std::os::unix::process::ExitStatusExt as _;
use std::time::Duration;

use kvorum_e2e::grpc::{RawGrpcConnection, block_on};
use kvorum_e2e::on_each_server;
use kvorum_e2e::peers::ServerUnderTest;
use kvorum_e2e::process::BackgroundProcess;
use kvorum_e2e::server::{SingleMemberServer, free_port};
use kvorum_e2e::warnings::{self, causes};
use kvorum_proto::etcdserverpb::{
    CompactionRequest, CompactionResponse, HashKvRequest, HashKvResponse, LeaseGrantRequest,
    LeaseGrantResponse, PutRequest, PutResponse, RangeRequest, RangeResponse,
};

/// Shutdown deadline for Kvorum. Official etcd drains connections and may take longer.
const STOP_LIMIT: Duration = Duration::from_millis(1500);
const TIMEOUT: Duration = Duration::from_secs(120);
const SIGTERM: i32 = 15;
/// Torn writes are detected per disk sector.
const SECTOR: usize = 512;

on_each_server!(
    sigterm_ends_the_process_while_clients_are_connected,
    a_restart_keeps_keys_leases_and_hash,
    a_second_process_waits_for_the_data_directory,
    corrupt_record_in_middle_of_wal_fails_startup,
    a_torn_last_record_is_dropped,
    file_permissions_and_wal_name_match_etcd,
    every_log_line_is_a_json_object,
);

async fn put(port: u16, key: String, value: Vec<u8>) {
    let connection = RawGrpcConnection::open(port)
        .await
        .expect("the server accepts connections");
    let request = PutRequest {
        key: key.into(),
        value: value.into(),
        ..PutRequest::default()
    };
    let response = connection
        .call::<PutResponse>("etcdserverpb.KV/Put", &request)
        .await;
    response.expect("put");
}

async fn count_keys(port: u16) -> i64 {
    let connection = RawGrpcConnection::open(port)
        .await
        .expect("the server accepts connections");
    let zero = bytes::Bytes::from_static(b"\0");
    let all = RangeRequest {
        key: zero.clone(),
        range_end: zero,
        ..RangeRequest::default()
    };
    let response = connection
        .call::<RangeResponse>("etcdserverpb.KV/Range", &all)
        .await;
    response.expect("range").count
}

fn put_numbered_keys(server: &SingleMemberServer, keys: u32) {
    block_on(async {
        for number in 0..keys {
            put(server.port(), format!("key-{number}"), vec![b'v'; 100]).await;
        }
    });
}

fn sigterm_ends_the_process_while_clients_are_connected(subject: ServerUnderTest) {
    let Some(mut server) = SingleMemberServer::start(subject, &[]) else {
        return;
    };
    put_numbered_keys(&server, 10);
    let (status, took) = if subject == ServerUnderTest::Kvorum {
        block_on(async {
            let connection = RawGrpcConnection::open(server.port())
                .await
                .expect("the server accepts connections");
            let idle = connection.start_call("etcdserverpb.Watch/Watch", &[]).await;
            // This blocks the runtime, so the client is completely unresponsive.
            let ended = server.terminate();
            drop(idle);
            ended
        })
    } else {
        // Official etcd would wait for the client to disconnect.
        server.terminate()
    };
    assert_eq!(
        status.signal(),
        Some(SIGTERM),
        "{status}: supervisors expect termination by SIGTERM"
    );
    if subject == ServerUnderTest::Kvorum {
        assert!(took < STOP_LIMIT, "took {took:?}");
    }
    server.launch();
    server.wait_ready();
    assert_eq!(block_on(count_keys(server.port())), 10);
}

fn a_restart_keeps_keys_leases_and_hash(subject: ServerUnderTest) {
    let Some(mut server) = SingleMemberServer::start(subject, &[]) else {
        return;
    };
    put_numbered_keys(&server, 50);
    let before = block_on(async {
        let connection = RawGrpcConnection::open(server.port())
            .await
            .expect("the server accepts connections");
        let grant = LeaseGrantRequest { ttl: 1000, id: 7 };
        let granted = connection
            .call("etcdserverpb.Lease/LeaseGrant", &grant)
            .await;
        granted.map(|_: LeaseGrantResponse| ()).expect("grant");
        let compact = CompactionRequest {
            revision: 20,
            physical: true,
        };
        let compacted = connection.call("etcdserverpb.KV/Compact", &compact).await;
        compacted.map(|_: CompactionResponse| ()).expect("compact");
        let leased = PutRequest {
            key: "leased".into(),
            lease: 7,
            ..PutRequest::default()
        };
        let response = connection.call("etcdserverpb.KV/Put", &leased).await;
        response.map(|_: PutResponse| ()).expect("put");
        hash_revisions_and_lease_keys(&connection).await
    });
    server.restart();
    let after = block_on(async {
        hash_revisions_and_lease_keys(
            &RawGrpcConnection::open(server.port())
                .await
                .expect("the server accepts connections"),
        )
        .await
    });
    assert_eq!(before, after);
}

/// Hash, compacted revision, current revision, and the keys of the lease.
async fn hash_revisions_and_lease_keys(
    connection: &RawGrpcConnection,
) -> (u32, i64, i64, Vec<bytes::Bytes>) {
    use kvorum_proto::etcdserverpb::{LeaseTimeToLiveRequest, LeaseTimeToLiveResponse};
    let hash: HashKvResponse = connection
        .call("etcdserverpb.Maintenance/HashKV", &HashKvRequest::default())
        .await
        .expect("hash");
    let lease: LeaseTimeToLiveResponse = connection
        .call(
            "etcdserverpb.Lease/LeaseTimeToLive",
            &LeaseTimeToLiveRequest { id: 7, keys: true },
        )
        .await
        .expect("lease");
    let revision = hash.header.expect("header").revision;
    (hash.hash, hash.compact_revision, revision, lease.keys)
}

fn a_second_process_waits_for_the_data_directory(subject: ServerUnderTest) {
    warnings::allow(causes::SECOND_PROCESS);
    let Some(mut server) = SingleMemberServer::start(subject, &[]) else {
        return;
    };
    put_numbered_keys(&server, 1);
    let port = free_port();
    let mut second = BackgroundProcess::spawn(&mut server.launch_command(port));
    let waits = second.wait_for_output_line("locked by another process", 0, TIMEOUT);
    assert!(
        waits.is_some(),
        "the lock wait was not logged:\n{}",
        second.output_lines().join("\n")
    );
    assert!(
        second.is_running(),
        "the second process exited:\n{}",
        second.output_lines().join("\n")
    );
    assert_eq!(
        block_on(count_keys(server.port())),
        1,
        "the first process must keep serving"
    );
    server.kill();
    let ready = second.wait_for_output_line(subject.ready_log_message(), 0, TIMEOUT);
    assert!(
        ready.is_some(),
        "the second process did not take over:\n{}",
        second.output_lines().join("\n")
    );
    assert_eq!(block_on(count_keys(port)), 1);
}

fn corrupt_record_in_middle_of_wal_fails_startup(subject: ServerUnderTest) {
    let Some(mut server) = SingleMemberServer::start(subject, &[]) else {
        return;
    };
    put_numbered_keys(&server, 20);
    server.kill();
    let path = server.last_wal();
    let bytes = fs::read(&path).expect("the WAL is readable");
    let at = find_bytes(&bytes, b"key-7").expect("the put is in the WAL");
    let file = OpenOptions::new()
        .write(true)
        .open(&path)
        .expect("the WAL is writable");
    file.write_all_at(b"X", at as u64)
        .expect("the WAL is writable");
    server.launch();
    let (status, _) = server.wait_exit();
    assert!(!status.success(), "started on a damaged log");
    if subject == ServerUnderTest::Kvorum {
        let log = server.log_lines().join("\n");
        let name = path
            .file_name()
            .expect("a file")
            .to_string_lossy()
            .into_owned();
        assert!(log.contains(&name), "the error omits the file name:\n{log}");
        assert!(log.contains("offset"), "the error omits the offset:\n{log}");
        let now = fs::read(&path).expect("the WAL is readable");
        assert_eq!(now.len(), bytes.len(), "the damaged file was changed");
        assert_eq!(&now[at..at + 5], b"Xey-7", "the damaged file was changed");
    }
}

/// Simulates a power loss in which only the first sectors of the last record reached the disk.
fn a_torn_last_record_is_dropped(subject: ServerUnderTest) {
    let Some(mut server) = SingleMemberServer::start(subject, &[]) else {
        return;
    };
    put_numbered_keys(&server, 5);
    block_on(put(
        server.port(),
        "torn".to_owned(),
        vec![b'v'; 20 * SECTOR],
    ));
    server.kill();
    let path = server.last_wal();
    let bytes = fs::read(&path).expect("the WAL is readable");
    let start = find_bytes(&bytes, b"torn").expect("the put is in the WAL");
    // The torn range reaches from the middle of the last value to the end of the WAL's data.
    let from = (start / SECTOR + 10) * SECTOR;
    let written = bytes
        .iter()
        .rposition(|byte| *byte != 0)
        .expect("not empty")
        + 1;
    let file = OpenOptions::new()
        .write(true)
        .open(&path)
        .expect("the WAL is writable");
    file.write_all_at(&vec![0; written - from], from as u64)
        .expect("the WAL is writable");
    server.launch();
    server.wait_ready();
    assert_eq!(
        block_on(count_keys(server.port())),
        5,
        "records before the torn tail must survive"
    );
    put_numbered_keys(&server, 7);
    server.restart();
    assert_eq!(
        block_on(count_keys(server.port())),
        7,
        "writes after the repair must survive"
    );
}

fn find_bytes(bytes: &[u8], needle: &[u8]) -> Option<usize> {
    bytes
        .windows(needle.len())
        .position(|window| window == needle)
}

fn file_permissions_and_wal_name_match_etcd(subject: ServerUnderTest) {
    let Some(server) = SingleMemberServer::start(subject, &[]) else {
        return;
    };
    let mode = |path| {
        fs::metadata(path)
            .expect("the path exists")
            .permissions()
            .mode()
            & 0o777
    };
    assert_eq!(mode(server.data_directory()), 0o700);
    assert_eq!(mode(server.data_directory().join("member")), 0o700);
    let wal = server.last_wal();
    assert_eq!(mode(wal.clone()), 0o600);
    let name = wal
        .file_name()
        .expect("a file")
        .to_string_lossy()
        .into_owned();
    assert_eq!(name, "0000000000000000-0000000000000000.wal");
}

fn every_log_line_is_a_json_object(subject: ServerUnderTest) {
    let Some(server) = SingleMemberServer::start(subject, &["--log-level", "debug"]) else {
        return;
    };
    put_numbered_keys(&server, 3);
    let log = server.log_lines();
    assert!(log.len() > 3, "too few log lines: {log:?}");
    for line in log {
        let value: serde_json::Value = serde_json::from_str(&line).unwrap_or_default();
        for field in ["level", "ts", "msg"] {
            assert!(value[field].is_string(), "no {field} in: {line}");
        }
        assert_ne!(
            value["level"], "error",
            "an error in normal operation: {line}"
        );
    }
}
