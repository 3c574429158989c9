//! Tests that inject partitions, delays and broken connections between members.

use std::time::Duration;

use kvorum_e2e::cluster::TestCluster;
use kvorum_e2e::grpc::{RawGrpcConnection, block_on};
use kvorum_e2e::hosts::NamespaceHosts;
use kvorum_e2e::network::{FaultInjectingProxy, LinkFaults};
use kvorum_e2e::peers::ServerUnderTest;
use kvorum_e2e::warnings;

use crate::faults::trial::{ClusterUnderLoad, FaultyMember};
use crate::faults::{fault_repetitions, servers_under_test};

/// Few entries are kept, so that a member that was cut off needs a snapshot.
const FEW_ENTRIES: [&str; 2] = ["--snapshot-count=100", "--snapshot-catchup-entries=50"];

/// Breaks the network around one member.
type PartitionFn = fn(&FaultInjectingProxy, usize);

#[test]
fn partitions_preserve_consistency_and_majority_availability() {
    let cuts: [(&str, PartitionFn); 3] = [
        ("cut off", |network, member| network.isolate(&[member])),
        ("cannot send", FaultInjectingProxy::block_outbound),
        ("cannot receive", FaultInjectingProxy::block_inbound),
    ];
    for &subject in servers_under_test() {
        let name = "partition";
        let Some(trial) =
            ClusterUnderLoad::start_with_faulty_network(name, subject, 3, &FEW_ENTRIES)
        else {
            return;
        };
        for _ in 0..fault_repetitions() {
            for (how, cut) in cuts {
                for role in ["leader", "follower"] {
                    let leader = trial.cluster.wait_for_leader();
                    let victim = (leader + usize::from(role == "follower")) % 3;
                    cut(trial.network(), victim);
                    trial.wait_for_leader_excluding(&[victim]);
                    trial.assert_available(
                        &format!("{role} {how}"),
                        &[FaultyMember::Partitioned(victim)],
                    );
                    trial.heal_and_wait_for_leader();
                }
            }
            // The leader keeps its majority through the third member.
            let leader = trial.cluster.wait_for_leader();
            let victim = (leader + 1) % 3;
            trial.network().partition_pair(leader, victim);
            trial.assert_available(
                "link between leader and one follower cut",
                &[FaultyMember::Partitioned(victim)],
            );
            trial.heal_and_wait_for_leader();
        }
        trial.stop_and_check_history();
    }
}

/// A leader that is cut off while sending a snapshot must not block the next leader's transfer.
#[test]
fn cluster_tolerates_packet_loss_between_hosts() {
    for &subject in servers_under_test() {
        let started =
            ClusterUnderLoad::start_in_network_namespaces("lost packets", subject, 3, &FEW_ENTRIES);
        let Some(trial) = started else {
            return;
        };
        let hosts = trial.hosts();
        let others = |victim: usize| [(victim + 1) % 3, (victim + 2) % 3];
        let drop_outgoing = |victim| others(victim).map(|other| hosts.drop_packets(victim, other));
        let drop_incoming = |victim| others(victim).map(|other| hosts.drop_packets(other, victim));
        for _ in 0..fault_repetitions() {
            let leader = trial.cluster.wait_for_leader();
            drop_outgoing(leader);
            drop_incoming(leader);
            trial.wait_for_leader_excluding(&[leader]);
            trial.assert_available(
                "the leader's host is cut off",
                &[FaultyMember::Partitioned(leader)],
            );
            let leader = trial.heal_and_wait_for_leader();
            drop_outgoing(leader);
            trial.wait_for_leader_excluding(&[leader]);
            trial.assert_available(
                "the leader's host cannot send",
                &[FaultyMember::Partitioned(leader)],
            );
            let leader = trial.heal_and_wait_for_leader();
            drop_incoming(leader);
            trial.wait_for_leader_excluding(&[leader]);
            trial.assert_available(
                "the leader's host cannot receive",
                &[FaultyMember::Partitioned(leader)],
            );
            let leader = trial.heal_and_wait_for_leader();
            // Brief, repeated packet loss that connections survive.
            for number in 0..10 {
                let [one, other] = others(leader);
                match number % 2 {
                    0 => hosts.drop_packets(leader, one),
                    _ => hosts.drop_packets(other, leader),
                }
                trial.wait_for_requests(20);
                hosts.heal();
            }
            trial.heal_and_wait_for_leader();
            trial.assert_available("healed", &[]);
        }
        trial.stop_and_check_history();
    }
}

/// Heartbeats still get through, so the followers' election timers never fire.
#[test]
fn leader_with_saturated_link_is_replaced() {
    warnings::allow(&["transferring leadership because this member's *link is too slow"]);
    for &follower in &[ServerUnderTest::Kvorum, ServerUnderTest::Official371] {
        let subjects = [ServerUnderTest::Kvorum, follower, follower];
        let (Some(hosts), Some(mut cluster)) = (
            NamespaceHosts::new(3),
            TestCluster::new_unstarted(&subjects, &[]),
        ) else {
            return;
        };
        cluster.assign_network_namespaces(&hosts);
        cluster.launch_all();
        cluster.move_leader_to(0);
        // The entry takes 45 s to reach a follower.
        (1..3).for_each(|to| hosts.throttle_with_short_queue(0, to, 250));
        let large = block_on(async {
            let leader = RawGrpcConnection::open_at(cluster.client_address(0)).await?;
            leader.put_value_of_size("large", 1_400_000).await
        });
        assert!(large.is_err(), "{large:?}");
        let successor = cluster.wait_for_leader_among(&[1, 2]);
        cluster.etcdctl_ok_on(successor, &["put", "small", "x"]);
        let keys = cluster.etcdctl_ok_on(successor, &["get", "", "--prefix", "--keys-only"]);
        assert_eq!(keys.trim(), "small");
        let handed_over = cluster.wait_for_log_line(0, "link is too slow", Duration::from_secs(60));
        assert!(handed_over, "the leader was lost for another reason");
        hosts.unthrottle();
        cluster.wait_for_equal_hashes();
    }
}

#[test]
fn majority_replaces_leader_in_minority_partition() {
    for &subject in servers_under_test() {
        let name = "partition of five";
        let Some(trial) = ClusterUnderLoad::start_with_faulty_network(name, subject, 5, &[]) else {
            return;
        };
        for _ in 0..fault_repetitions() {
            let leader = trial.cluster.wait_for_leader();
            let minority = [leader, (leader + 1) % 5];
            trial.network().isolate(&minority);
            trial.wait_for_leader_excluding(&minority);
            trial.assert_available("two of five", &minority.map(FaultyMember::Partitioned));
            trial.heal_and_wait_for_leader();
            trial.assert_available("healed", &[]);
        }
        trial.stop_and_check_history();
    }
}

#[test]
fn cluster_tolerates_delay_jitter_and_connection_resets() {
    let delayed = LinkFaults {
        delay: Duration::from_millis(3),
        jitter: Duration::from_millis(8),
        ..LinkFaults::default()
    };
    let lossy = LinkFaults {
        reset_one_in: 300,
        ..delayed
    };
    for &subject in servers_under_test() {
        let Some(trial) =
            ClusterUnderLoad::start_with_faulty_network("flaky network", subject, 3, &[])
        else {
            return;
        };
        for _ in 0..fault_repetitions() {
            trial.network().set_all_link_faults(delayed);
            trial.assert_available("delay and jitter", &[]);
            trial.network().set_all_link_faults(lossy);
            trial.assert_available("connection resets", &[]);
            for _ in 0..5 {
                trial.network().reset_all_connections();
                trial.wait_for_requests(50);
            }
            trial.network().heal();
            trial.assert_available("healed", &[]);
        }
        let broken = trial.network().connection_reset_count();
        eprintln!("flaky network: {broken} connections were broken");
        assert!(broken > 20, "only {broken} connections were broken");
        trial.stop_and_check_history();
    }
}
