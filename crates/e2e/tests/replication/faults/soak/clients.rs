//! The soak's certificates and users, and the clients that are not recorded.

use std::net::SocketAddr;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use kvorum_client::TlsOptions;
use kvorum_e2e::certificates::TestCa;
use kvorum_e2e::cluster::TestCluster;
use kvorum_e2e::grpc::{RawGrpcConnection, RawGrpcError, frame};
use kvorum_e2e::recorder::{Connector, UNRECORDED_PREFIX};
use kvorum_proto::etcdserverpb::range_request::{SortOrder, SortTarget};
use kvorum_proto::etcdserverpb::request_op::Request;
use kvorum_proto::etcdserverpb::watch_request::RequestUnion;
use kvorum_proto::etcdserverpb::{
    AuthenticateRequest, AuthenticateResponse, CompactionRequest, DeleteRangeRequest,
    LeaseLeasesResponse, LeaseRevokeRequest, PutRequest, RangeRequest, RangeResponse, RequestOp,
    TxnRequest, TxnResponse, WatchCreateRequest, WatchRequest,
};
use prost::Message;

use super::ledger;

/// The heavy reads list this many keys, which are written in batches.
pub(super) const BULK_KEYS: usize = 4000;
const BATCH_KEYS: usize = 100;
pub(super) const BULK_PREFIX: &str = "~bulk/";
const LIST_PAUSE: Duration = Duration::from_millis(200);

/// Requires certificates of clients and peers. etcdctl gets that of root.
pub(crate) fn enable_tls(cluster: &mut TestCluster) {
    let ca = TestCa::new(cluster.folder(), "ca");
    for name in ["member", "root", "worker"] {
        ca.issue_certificate(name, name, &["127.0.0.1"]);
    }
    use_tls(cluster);
    for member in 0..cluster.size() {
        require_certificates(cluster, member);
    }
}

/// Switches all URLs to `https`, and returns the flags that make etcdctl root.
pub(super) fn use_tls(cluster: &mut TestCluster) -> Vec<String> {
    let files = [
        ("cacert", "ca.pem"),
        ("cert", "root.pem"),
        ("key", "root.key"),
    ];
    let flags =
        files.map(|(flag, file)| format!("--{flag}={}", cluster.folder().join(file).display()));
    cluster.enable_client_tls(flags.to_vec());
    cluster.enable_peer_tls();
    flags.into()
}

pub(crate) fn require_certificates(cluster: &mut TestCluster, member: usize) {
    for flag in [
        "trusted-ca-file=ca.pem",
        "cert-file=member.pem",
        "key-file=member.key",
        "client-cert-auth",
    ] {
        cluster.add_flags(member, &[&format!("--{flag}"), &format!("--peer-{flag}")]);
    }
}

/// Lets `worker` use all keys, and `reader` list the bulk keys.
pub(crate) fn enable_users(cluster: &TestCluster) {
    let run = |arguments: &[&str]| {
        // An election on a busy machine can swallow the response.
        cluster.poll_until(&arguments.join(" "), || {
            let outcome = cluster.etcdctl(arguments);
            (outcome.code == Some(0) || outcome.stderr.contains("already exists")).then_some(())
        });
    };
    for name in ["root", "worker", "reader"] {
        run(&["user", "add", &format!("{name}:secret")]);
        run(&["role", "add", name]);
        run(&["user", "grant-role", name, name]);
    }
    for (role, access, key) in [
        ("worker", "readwrite", ""),
        ("reader", "read", UNRECORDED_PREFIX),
    ] {
        run(&["role", "grant-permission", "--from-key", role, access, key]);
    }
    run(&["auth", "enable"]);
}

/// Connects with the certificate of `user`.
pub(crate) fn connector(folder: &Path, user: &str) -> Connector {
    let options = TlsOptions {
        ca_file: Some(folder.join("ca.pem")),
        cert_file: Some(folder.join(format!("{user}.pem"))),
        key_file: Some(folder.join(format!("{user}.key"))),
        ..TlsOptions::default()
    };
    Arc::new(move |member: SocketAddr| {
        let options = options.clone();
        Box::pin(async move { RawGrpcConnection::open_with_tls(member, &options).await })
    })
}

fn bulk_value(key: &[u8]) -> Vec<u8> {
    key.repeat(100)
}

/// The first key after all that begin with `prefix`, which ends with a slash.
pub(super) fn prefix_end(prefix: &str) -> String {
    format!(
        "{}0",
        prefix
            .strip_suffix('/')
            .expect("a prefix ends with a slash")
    )
}

/// Removes the last round's leases and history, and all keys but those of the ledger. Rewrites the bulk keys, so that
/// members have disk space to reclaim. Returns the revision.
pub(super) async fn reset_store(root: &Connector, member: SocketAddr) -> Result<i64, RawGrpcError> {
    let root = root(member).await?;
    let list: LeaseLeasesResponse = root.call("etcdserverpb.Lease/LeaseLeases", &()).await?;
    for lease in list.leases {
        root.call::<()>(
            "etcdserverpb.Lease/LeaseRevoke",
            &LeaseRevokeRequest { id: lease.id },
        )
        .await?;
    }
    let all = DeleteRangeRequest {
        key: "\0".into(),
        range_end: ledger::PREFIX.into(),
        prev_kv: false,
    };
    root.call::<()>("etcdserverpb.KV/DeleteRange", &all).await?;
    let mut revision = 0;
    for first in (0..BULK_KEYS).step_by(BATCH_KEYS) {
        let puts = (first..first + BATCH_KEYS).map(|number| {
            let key = format!("{BULK_PREFIX}{number:04}");
            let value = bulk_value(key.as_bytes()).into();
            let put = PutRequest {
                key: key.into(),
                value,
                ..PutRequest::default()
            };
            RequestOp {
                request: Some(Request::RequestPut(put)),
            }
        });
        let txn = TxnRequest {
            success: puts.collect(),
            ..TxnRequest::default()
        };
        let response: TxnResponse = root.call("etcdserverpb.KV/Txn", &txn).await?;
        revision = response.header.unwrap_or_default().revision;
    }
    root.call::<()>(
        "etcdserverpb.KV/Compact",
        &CompactionRequest {
            revision,
            physical: true,
        },
    )
    .await?;
    Ok(revision)
}

/// Returns the user's token.
pub(super) async fn log_in(
    connection: &RawGrpcConnection,
    user: &str,
) -> Result<String, RawGrpcError> {
    let login = AuthenticateRequest {
        name: user.into(),
        password: "secret".into(),
    };
    let login: AuthenticateResponse = connection
        .call("etcdserverpb.Auth/Authenticate", &login)
        .await?;
    Ok(login.token)
}

/// Logs in with a password, verifies lists in key and value order, and leaves a third list unread.
pub(super) async fn list_bulk_keys(
    connect: &Connector,
    member: SocketAddr,
) -> Result<(), RawGrpcError> {
    tokio::time::sleep(LIST_PAUSE).await;
    let connection = connect(member).await?;
    let token = log_in(&connection, "reader").await?;
    let mut calls = Vec::new();
    for target in [SortTarget::Mod, SortTarget::Key, SortTarget::Value] {
        let list = RangeRequest {
            key: BULK_PREFIX.into(),
            range_end: prefix_end(BULK_PREFIX).into(),
            sort_target: target.into(),
            sort_order: SortOrder::Ascend.into(),
            ..RangeRequest::default()
        };
        let mut call = connection
            .start_call("etcdserverpb.KV/Range", &[("token", &token)])
            .await?;
        call.send_raw(frame(&list.encode_to_vec()), true)?;
        calls.push(call);
    }
    for call in &mut calls[1..] {
        let list: RangeResponse = call
            .next()
            .await?
            .expect("a successful list has a response");
        assert_eq!(list.kvs.len(), BULK_KEYS);
        assert!(list.kvs.is_sorted_by(|one, next| one.key < next.key));
        assert!(
            list.kvs
                .iter()
                .all(|pair| pair.value == bulk_value(&pair.key))
        );
    }
    Ok(())
}

/// Writes `keys` values of `bytes` each, and deletes them at once while 30 watchers do not read.
pub(super) async fn write_and_delete_burst(
    root: &Connector,
    member: SocketAddr,
    (keys, bytes): (usize, usize),
) -> Result<(), RawGrpcError> {
    const PREFIX: &str = "~burst/";
    let (writer, batch) = (root(member).await?, ((1 << 20) / bytes).min(BATCH_KEYS));
    for first in (0..keys).step_by(batch) {
        let puts = (first..first + batch).map(|number| {
            let put = PutRequest {
                key: format!("{PREFIX}{number}").into(),
                value: vec![b'x'; bytes].into(),
                ..PutRequest::default()
            };
            RequestOp {
                request: Some(Request::RequestPut(put)),
            }
        });
        let txn = TxnRequest {
            success: puts.collect(),
            ..TxnRequest::default()
        };
        writer.call::<()>("etcdserverpb.KV/Txn", &txn).await?;
    }
    let mut watchers = Vec::new();
    for watch_id in 1..=30 {
        let create = WatchCreateRequest {
            key: PREFIX.into(),
            range_end: prefix_end(PREFIX).into(),
            prev_kv: true,
            watch_id,
            ..WatchCreateRequest::default()
        };
        let request = WatchRequest {
            request_union: Some(RequestUnion::CreateRequest(create)),
        };
        let mut stream = root(member)
            .await?
            .open_stream("etcdserverpb.Watch/Watch", &request)
            .await?;
        stream.next_bytes().await?;
        watchers.push(stream);
    }
    let delete = DeleteRangeRequest {
        key: PREFIX.into(),
        range_end: prefix_end(PREFIX).into(),
        prev_kv: false,
    };
    writer
        .call::<()>("etcdserverpb.KV/DeleteRange", &delete)
        .await?;
    watchers[0].next_bytes().await.map(drop)
}

/// Overwrites one key with up to `mebibytes` of history, and stops at the first error.
pub(super) async fn fill_history(
    root: &Connector,
    member: SocketAddr,
    mebibytes: u64,
) -> Result<(), RawGrpcError> {
    let put = PutRequest {
        key: "~full".into(),
        value: vec![b'x'; 1 << 20].into(),
        ..PutRequest::default()
    };
    let writer = root(member).await?;
    for _ in 0..mebibytes {
        writer.call::<()>("etcdserverpb.KV/Put", &put).await?;
    }
    Ok(())
}
