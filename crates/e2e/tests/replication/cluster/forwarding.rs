//! Lease calls through a follower.

use std::collections::BTreeSet;
use std::time::Duration;

use kvorum_e2e::cluster::TestCluster;
use kvorum_e2e::grpc::{RawGrpcConnection, RawGrpcError, block_on};
use kvorum_e2e::on_each_server;
use kvorum_e2e::peers::ServerUnderTest::{self, Kvorum, Official371};
use kvorum_e2e::server::free_port;
use kvorum_proto::etcdserverpb::{
    LeaseGrantRequest, LeaseGrantResponse, LeaseKeepAliveRequest, LeaseKeepAliveResponse,
    LeaseTimeToLiveRequest, LeaseTimeToLiveResponse,
};

on_each_server!(lease_calls_without_a_leader_say_so);

const KEEP_ALIVE: &str = "etcdserverpb.Lease/LeaseKeepAlive";
const LEASE: i64 = 7;
const TTL: i64 = 600;
const TIMEOUT: Duration = Duration::from_secs(120);

/// Makes member 0 the leader, and grants a lease through member 1.
async fn connect_to_follower(cluster: &TestCluster) -> RawGrpcConnection {
    cluster.move_leader_to(0);
    let follower = RawGrpcConnection::open(cluster.client_port(1))
        .await
        .expect("a connection");
    let grant = LeaseGrantRequest {
        id: LEASE,
        ttl: TTL,
    };
    let granted = follower.call::<LeaseGrantResponse>("etcdserverpb.Lease/LeaseGrant", &grant);
    granted.await.expect("a lease");
    follower
}

/// Sends all keep-alives on one stream before it reads their IDs and TTLs.
async fn keep_alive(
    member: &RawGrpcConnection,
    ids: &[i64],
) -> Result<Vec<(i64, i64)>, RawGrpcError> {
    let mut stream = member.start_call(KEEP_ALIVE, &[]).await?;
    for &id in ids {
        stream.send(&LeaseKeepAliveRequest { id })?;
    }
    stream.close_send()?;
    let mut ttls = Vec::new();
    while let Some(response) = stream.next::<LeaseKeepAliveResponse>().await? {
        ttls.push((response.id, response.ttl));
    }
    Ok(ttls)
}

async fn time_to_live(member: &RawGrpcConnection, id: i64) -> Result<i64, RawGrpcError> {
    let request = LeaseTimeToLiveRequest { id, keys: false };
    let response =
        member.call::<LeaseTimeToLiveResponse>("etcdserverpb.Lease/LeaseTimeToLive", &request);
    Ok(response.await?.granted_ttl)
}

/// The other ends of all connections with this port, including those in `TIME_WAIT`.
fn ports_connected_to(port: u16) -> BTreeSet<String> {
    let (table, own) = (
        std::fs::read_to_string("/proc/net/tcp").expect("the socket table"),
        format!("0100007F:{port:04X}"),
    );
    let ends = table
        .lines()
        .map(|line| line.split_whitespace().skip(1).take(2).collect::<Vec<_>>());
    let ends = ends.filter(|ends| ends.contains(&own.as_str()));
    ends.flatten().map(str::to_owned).collect()
}

#[test]
fn follower_reuses_its_connections_for_lease_calls() {
    // An official leader takes keep-alives one by one, on up to 64 connections.
    for (leader, opened_max) in [(Kvorum, 16), (Official371, 80)] {
        let Some(cluster) = TestCluster::start(&[leader, Kvorum], &[]) else {
            return;
        };
        block_on(async {
            let follower = connect_to_follower(&cluster).await;
            let before = ports_connected_to(cluster.peer_port(0));
            for _ in 0..100 {
                assert_eq!(
                    keep_alive(&follower, &[LEASE]).await.unwrap(),
                    [(LEASE, TTL)]
                );
                assert_eq!(time_to_live(&follower, LEASE).await.unwrap(), TTL);
            }
            let ids = [LEASE, LEASE + 1, LEASE].repeat(300);
            let expected = [(LEASE, TTL), (LEASE + 1, 0), (LEASE, TTL)].repeat(300);
            assert_eq!(keep_alive(&follower, &ids).await.unwrap(), expected);
            let opened = &ports_connected_to(cluster.peer_port(0)) - &before;
            assert!(opened.len() <= opened_max, "{leader:?}: {opened:?}");
        });
    }
}

#[test]
fn failing_forwards_are_logged_and_go_to_the_leaders_next_url() {
    let Some(cluster) = TestCluster::start(&[Kvorum; 2], &[]) else {
        return;
    };
    let set_urls = |urls: &str| {
        cluster.etcdctl_ok_on(
            1,
            &[
                "member",
                "update",
                &cluster.member_id_hex(0),
                "--peer-urls",
                urls,
            ],
        );
    };
    block_on(async {
        let follower = connect_to_follower(&cluster).await;
        // The open streams keep the leader in office.
        set_urls(&format!("http://127.0.0.1:{}", free_port()));
        let error = keep_alive(&follower, &[LEASE]).await.unwrap_err();
        assert!(
            format!("{error:?}").contains("etcdserver: request timed out"),
            "{error:?}"
        );
        let log = cluster.log_lines(1);
        let warnings: Vec<_> = log
            .iter()
            .filter(|it| it.contains("cannot forward requests"))
            .collect();
        assert!(
            warnings
                .first()
                .is_some_and(|it| it.contains("connection refused")),
            "{log:#?}"
        );

        // The client port accepts connections, and answers 404.
        set_urls(&format!("{},{}", cluster.endpoint(0), cluster.peer_url(0)));
        assert_eq!(
            keep_alive(&follower, &[LEASE]).await.unwrap(),
            [(LEASE, TTL)]
        );
        assert!(cluster.wait_for_log_line(1, "requests reach the leader again", TIMEOUT));
    });
}

fn lease_calls_without_a_leader_say_so(subject: ServerUnderTest) {
    let Some(mut cluster) = TestCluster::start(&[subject; 2], &[]) else {
        return;
    };
    block_on(async {
        let follower = connect_to_follower(&cluster).await;
        let mut idle = follower
            .start_call(KEEP_ALIVE, &[("hasleader", "true")])
            .await
            .expect("a stream");
        idle.send(&LeaseKeepAliveRequest { id: LEASE })
            .expect("an open stream");
        idle.next::<LeaseKeepAliveResponse>()
            .await
            .expect("a renewal");
        cluster.kill(0);
        let (idle, renewed, asked) = tokio::join!(
            idle.next::<LeaseKeepAliveResponse>(),
            keep_alive(&follower, &[LEASE]),
            time_to_live(&follower, LEASE)
        );
        for error in [idle.err(), renewed.err(), asked.err()] {
            assert!(
                format!("{error:?}").contains("etcdserver: no leader"),
                "{error:?}"
            );
        }
    });
}
