//! Entries that are applied before the member's own disk has them.

use kvorum_proto::ids::LogIndex;

use super::super::RaftConfig;
use super::cluster::RaftTestCluster;
use super::member::{PausableComponent, config};
use super::outgoing::led_cluster;

/// Each entry counts 200 bytes in memory.
const DATA: &[u8] = &[b'x'; 76];

/// Has the leader write `count` entries while the disk of `slow` hangs. Returns the last index before them.
fn write_during_stall(cluster: &mut RaftTestCluster, slow: usize, count: u64) -> u64 {
    let before = cluster.members[slow].consensus.status().last.0;
    cluster.members[slow].pause(PausableComponent::Disk);
    for id in 1..=count {
        cluster.members[0].propose(id, DATA);
        cluster.run_until_idle();
    }
    before
}

#[test]
fn entries_are_applied_once_and_stay_in_memory_until_they_are_durable() {
    for slow in [0, 1] {
        let mut cluster = led_cluster(3, |id| RaftConfig {
            catch_up_bytes_max: 0,
            ..config(id)
        });
        let before = write_during_stall(&mut cluster, slow, 1_000);
        let log = cluster.members[slow].consensus.status();
        assert_eq!(log.applied, LogIndex(before + 1_000));
        assert_eq!([log.persisted, log.trimmed], [LogIndex(before); 2]);

        cluster.members[slow].resume(PausableComponent::Disk);
        cluster.run_until_idle();
        cluster.tick();
        let member = &cluster.members[slow];
        assert_eq!(member.applied, cluster.members[2].applied);
        assert_eq!(member.consensus.status().trimmed, log.applied);
    }
}

#[test]
fn apply_runs_ahead_of_the_disk_only_up_to_its_bound() {
    for slow in [0, 1] {
        let mut cluster = led_cluster(3, |id| match id == slow as u64 + 1 {
            true => RaftConfig {
                in_flight_bytes_max: 999,
                ..config(id)
            },
            false => config(id),
        });
        let before = write_during_stall(&mut cluster, slow, 10);
        let log = cluster.members[slow].consensus.status();
        assert_eq!([log.applied.0, log.committed.0], [before + 4, before + 10]);
    }
}

#[test]
fn entry_that_only_a_minority_has_on_disk_is_not_applied() {
    let mut cluster = led_cluster(3, config);
    cluster.members[1].pause(PausableComponent::Disk);
    let before = write_during_stall(&mut cluster, 0, 1);
    for member in &cluster.members {
        let log = member.consensus.status();
        assert_eq!([log.applied.0, log.last.0], [before, before + 1]);
    }
}
