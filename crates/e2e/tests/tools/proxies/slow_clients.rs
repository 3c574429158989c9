//! A client that receives slowly keeps its lease, with or without a proxy.

use std::time::Duration;

use kvorum_e2e::grpc::{RawGrpcConnection, block_on};
use kvorum_e2e::machine_time::timeout_ignoring_stalls;
use kvorum_e2e::on_each_server;
use kvorum_e2e::peers::ServerUnderTest;
use kvorum_e2e::server::SingleMemberServer;
use kvorum_proto::etcdserverpb::{
    LeaseGrantRequest, LeaseGrantResponse, LeaseKeepAliveRequest, RangeRequest,
};

use crate::proxies::harness::{PROXY_KINDS, read_metric, start_proxy};

const KEEP_ALIVE: &str = "etcdserverpb.Lease/LeaseKeepAlive";
const SENT_BYTES: &str = "etcd_network_client_grpc_sent_bytes_total";
const RENEWAL: LeaseKeepAliveRequest = LeaseKeepAliveRequest { id: 7 };

/// Stores more than all buffers on the way can hold, and grants the lease of [`RENEWAL`].
async fn fill(port: u16) {
    let client = RawGrpcConnection::open(port)
        .await
        .expect("the server is alive");
    for number in 0..24 {
        let key = format!("/app/{number}");
        client
            .put_value_of_size(&key, 600_000)
            .await
            .expect("the server is alive");
    }
    let grant = LeaseGrantRequest {
        ttl: 3600,
        id: RENEWAL.id,
    };
    let granted = client.call::<LeaseGrantResponse>("etcdserverpb.Lease/LeaseGrant", &grant);
    granted.await.expect("the server is alive");
}

/// The connections of this runtime go on sending meanwhile.
async fn wait_for_metric(port: u16, name: &str, value: f64) {
    let reached = async {
        while read_metric(port, "/metrics", name) < value {
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    };
    let outcome = timeout_ignoring_stalls(Duration::from_secs(20), reached).await;
    assert!(outcome.is_some(), "{name} stays below {value}");
}

on_each_server!(keep_alives_pass_a_large_reply_that_is_backed_up);

/// Guards against a server that stops reading a connection while its output waits.
fn keep_alives_pass_a_large_reply_that_is_backed_up(subject: ServerUnderTest) {
    const RENEWALS: &str = "etcd_debugging_lease_renewed_total";
    let Some(server) = SingleMemberServer::start(subject, &[]) else {
        return;
    };
    let proxies = PROXY_KINDS.map(|kind| start_proxy(kind, &server.endpoint(), ""));
    let metric = |name| read_metric(server.port(), "/metrics", name);
    block_on(async {
        fill(server.port()).await;
        for port in [server.port(), proxies[0].1, proxies[1].1] {
            let slow = RawGrpcConnection::open_and_stall_after(port, 100_000)
                .await
                .expect("the server is alive");
            let mut renewals = slow
                .start_call(KEEP_ALIVE, &[])
                .await
                .expect("the server is alive");
            let list = RangeRequest {
                key: "/app/".into(),
                range_end: "/app0".into(),
                ..RangeRequest::default()
            };
            let sent_bytes = metric(SENT_BYTES);
            let mut unread = slow
                .open_stream("etcdserverpb.KV/Range", &list)
                .await
                .expect("the server is alive");
            unread.close_send().expect("the server is alive");
            wait_for_metric(server.port(), SENT_BYTES, sent_bytes + 14e6).await;
            for _ in 0..20 {
                let renewed = metric(RENEWALS);
                renewals.send(&RENEWAL).expect("the server is alive");
                wait_for_metric(server.port(), RENEWALS, renewed + 1.0).await;
            }
        }
    });
}
