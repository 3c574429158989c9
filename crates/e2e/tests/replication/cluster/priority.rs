//! `--kvorum-leader-priority` across two sites.

use std::process::Command;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::Duration;

use kvorum_e2e::cluster::TestCluster;
use kvorum_e2e::grpc::{RawGrpcConnection, block_on};
use kvorum_e2e::hosts::NamespaceHosts;
use kvorum_e2e::machine_time::StallTolerantStopwatch;
use kvorum_e2e::network::{FaultInjectingProxy, LinkFaults};
use kvorum_e2e::peers::ServerUnderTest::{Kvorum, Official371};
use kvorum_e2e::peers::kvorum_etcdctl_binary;
use kvorum_e2e::process::run_to_completion;

const LIMIT: Duration = Duration::from_secs(15);

#[test]
fn leader_returns_to_the_preferred_site_without_a_failed_write() {
    let Some(mut cluster) = TestCluster::new_unstarted(&[Kvorum; 3], &["--unsafe-no-fsync"]) else {
        return;
    };
    let network = FaultInjectingProxy::between_members(&mut cluster, 1);
    for (from, to) in [(0, 1), (1, 0), (0, 2), (2, 0)] {
        network.set_link_faults(
            from,
            to,
            LinkFaults {
                delay: Duration::from_millis(30),
                ..LinkFaults::default()
            },
        );
    }
    cluster.add_flags(0, &["--kvorum-leader-priority=2"]);
    cluster.launch_all();
    cluster.poll_until("the preferred leader", || {
        (cluster.wait_for_leader() == 0).then_some(())
    });
    cluster.kill(0);
    cluster.wait_for_leader();
    cluster.restart(0);

    let (waited, has_moved) = (StallTolerantStopwatch::start(), AtomicBool::new(false));
    let write_through = async |port| {
        let connection = RawGrpcConnection::open(port)
            .await
            .expect("the member serves");
        while !has_moved.load(Ordering::Relaxed) && waited.elapsed() < LIMIT {
            connection
                .put_value_of_size("k", 100)
                .await
                .expect("no write fails");
        }
    };
    thread::scope(|scope| {
        for port in [0, 1, 2].map(|member| cluster.client_port(member)) {
            scope.spawn(move || block_on(write_through(port)));
        }
        cluster.poll_until("the leader's return", || {
            (cluster.wait_for_leader() == 0).then_some(())
        });
        has_moved.store(true, Ordering::Relaxed);
        eprintln!("the leader returned after {:?}", waited.elapsed());
        assert!(waited.elapsed() < LIMIT);
    });
}

#[test]
fn arbiter_leads_only_while_nobody_else_can() {
    let Some(mut cluster) = TestCluster::new_unstarted(&[Kvorum, Kvorum, Official371], &[]) else {
        return;
    };
    cluster.add_flags(0, &["--kvorum-leader-priority=0"]);
    cluster.launch_all();
    cluster.kill(2);
    cluster.put("k", "only the arbiter and n1 have this");
    cluster.kill(1);
    cluster.restart(2);
    let arbiter = cluster.member_id_hex(0);
    assert!(cluster.wait_for_log_line(2, &format!("elected leader {arbiter}"), 8 * LIMIT));
    cluster.poll_until("the handover", || {
        (cluster.wait_for_leader() == 2).then_some(())
    });
    assert!(
        cluster
            .etcdctl_ok(&["get", "k"])
            .contains("only the arbiter")
    );
}

/// Raft's messages still flow both ways then, but the etcd member could not forward keep-alives.
#[test]
fn priority_waits_until_every_member_can_connect() {
    let (Some(hosts), Some(mut cluster)) = (
        NamespaceHosts::new(3),
        TestCluster::new_unstarted(&[Kvorum, Kvorum, Official371], &["--unsafe-no-fsync"]),
    ) else {
        return;
    };
    cluster.assign_network_namespaces(&hosts);
    cluster.launch_all();
    cluster.kill(0);
    cluster.move_leader_to(1);
    let port = cluster.peer_port(0).to_string();
    let firewall = |verb: &str| {
        let prefix = hosts.command_prefix(2);
        let mut rule = Command::new(&prefix[0]);
        rule.args(&prefix[1..])
            .args(["ip", "rule", verb, "dport", &port, "prohibit"]);
        assert_eq!(run_to_completion(&mut rule, "", 8 * LIMIT).code, Some(0));
    };
    firewall("add");
    cluster.add_flags(0, &["--kvorum-leader-priority=2"]);
    cluster.restart(0);
    assert!(cluster.wait_for_log_line(1, "until it shows that it reaches", 8 * LIMIT));
    assert_eq!(cluster.wait_for_leader(), 1);

    firewall("delete");
    cluster.poll_until("the move", || {
        (cluster.wait_for_leader() == 0).then_some(())
    });
    cluster.poll_until("the note of doctor", || {
        let mut doctor = Command::new(kvorum_etcdctl_binary());
        doctor
            .env_clear()
            .args(["doctor", "--endpoints", &cluster.endpoint(0)]);
        let output = run_to_completion(&mut doctor, "", 8 * LIMIT);
        output.stdout.contains("[leader-priority]").then_some(())
    });
}
