//! Tests for the feature gates and flags that affect defragmentation and peer connections.

use std::net::TcpListener;

use kvorum_e2e::cluster::TestCluster;
use kvorum_e2e::grpc::{RawGrpcConnection, RawGrpcError, block_on};
use kvorum_e2e::hosts::NamespaceHosts;
use kvorum_e2e::on_each_server;
use kvorum_e2e::peers::ServerUnderTest;
use kvorum_e2e::server::SingleMemberServer;
use kvorum_proto::health::HealthCheckResponse;
use kvorum_proto::health::health_check_response::ServingStatus::{NotServing, Serving};

use crate::versions::{has_logged, read_metric};

on_each_server!(peers_are_dialed_from_the_advertised_address);

fn peers_are_dialed_from_the_advertised_address(subject: ServerUnderTest) {
    let Some(hosts) = NamespaceHosts::new(1) else {
        return;
    };
    let Some(mut cluster) =
        TestCluster::new_unstarted(&[subject], &["--feature-gates=SetMemberLocalAddr=true"])
    else {
        return;
    };
    cluster.assign_network_namespaces(&hosts);
    let peer = TcpListener::bind((hosts.test_process_address(), 0)).expect("a port");
    peer.set_nonblocking(true).expect("a socket");
    let advertised = hosts.add_secondary_address(0);
    let url = format!("http://{advertised}:{}", cluster.peer_port(0));
    let list = format!(
        "n0={url},peer=http://{}",
        peer.local_addr().expect("a local address")
    );
    cluster.replace_flags(
        0,
        &[
            "--initial-advertise-peer-urls",
            &url,
            "--initial-cluster",
            &list,
        ],
    );
    cluster.launch(0);
    let (_, source) = cluster.poll_until("connection", || peer.accept().ok());
    assert_eq!(source.ip().to_string(), advertised);
}

/// Not run on official servers, whose health watch may skip a short-lived status.
#[test]
fn grpc_health_watch_reports_not_serving_during_defragmentation() -> Result<(), RawGrpcError> {
    let flags = ["--feature-gates=StopGRPCServiceOnDefrag=true"];
    let server =
        SingleMemberServer::start(ServerUnderTest::Kvorum, &flags).expect("Kvorum is built");
    block_on(async {
        let connection = RawGrpcConnection::open(server.port()).await?;
        let mut watch = connection
            .open_stream("grpc.health.v1.Health/Watch", &())
            .await?;
        watch.close_send()?;
        let mut next = async || {
            let update = watch.next::<HealthCheckResponse>().await;
            update.expect("an update").map(|update| update.status())
        };
        assert_eq!(next().await, Some(Serving));
        connection
            .call::<()>("etcdserverpb.Maintenance/Defragment", &())
            .await?;
        assert_eq!(
            [next().await, next().await],
            [Some(NotServing), Some(Serving)]
        );
        Ok(())
    })
}

#[test]
fn startup_defragments_only_if_reclaimable_space_exceeds_threshold() {
    const MEGABYTE: u64 = 1 << 20;
    let Some(mut cluster) = TestCluster::start(&[ServerUnderTest::Kvorum], &[]) else {
        return;
    };
    let revision = block_on(async {
        let connection = RawGrpcConnection::open(cluster.client_port(0)).await?;
        for _ in 0..2 {
            connection.put_value_of_size("k", MEGABYTE as usize).await?;
        }
        connection.put_value_of_size("k", 1).await
    });
    cluster.etcdctl_ok(&["compact", &revision.expect("a put").to_string()]);
    cluster.put("later", "v");
    let mut size_after_start = |megabytes: &str| {
        cluster.terminate(0);
        cluster.add_flags(0, &["--bootstrap-defrag-threshold-megabytes", megabytes]);
        cluster.restart(0);
        cluster.put("started", "v");
        read_metric(&cluster, 0, "etcd_mvcc_db_total_size_in_bytes")
    };
    assert!(size_after_start("3") > 2 * MEGABYTE);
    assert!(size_after_start("1") < MEGABYTE);
    assert!(has_logged(&cluster, 0, "Skipping defragmentation"));
}
