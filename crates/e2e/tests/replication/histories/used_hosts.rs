//! Hosts that have run once with the defaults, as after installing the package, and then get the settings of a cluster.

use std::process::Command;

use kvorum_e2e::cluster::TestCluster;
use kvorum_e2e::peers::ServerUnderTest::Kvorum;
use kvorum_e2e::process::BackgroundProcess;
use kvorum_e2e::warnings::{self, causes};

use super::steps::expect_refusal;
use super::{KEY, TIMEOUT, wait_for_one_history};

const SECOND_CLUSTER: &str = "starting would make a second cluster";

/// Returns an unstarted cluster of three, in which the `used` members have the data of a run with the defaults.
fn prepare_hosts(used: &[usize]) -> Option<TestCluster> {
    warnings::allow(&[causes::EXIT, causes::OTHER_CLUSTER, causes::OTHER_SETTINGS].concat());
    let cluster = TestCluster::new_unstarted(&[Kvorum; 3], &[])?;
    for &member in used {
        let mut command = Command::new(Kvorum.etcd_binary()?);
        command
            .env_clear()
            .arg("--data-dir")
            .arg(cluster.data_directory(member));
        command.args(["--listen-client-urls", &cluster.endpoint(member)]);
        command.args(["--advertise-client-urls", &cluster.endpoint(member)]);
        command.args(["--listen-peer-urls", &cluster.peer_url(member)]);
        let mut process = BackgroundProcess::spawn(&mut command);
        assert!(
            process
                .wait_for_output_line(Kvorum.ready_log_message(), 0, TIMEOUT)
                .is_some()
        );
        process.terminate();
        process.wait_exit(TIMEOUT).expect("the server stops");
    }
    Some(cluster)
}

/// Guards against three clusters of one with the same certificates.
#[test]
fn at_most_one_of_three_used_hosts_serves() {
    let Some(mut cluster) = prepare_hosts(&[0, 1, 2]) else {
        return;
    };
    (0..3).for_each(|member| cluster.launch(member));
    let serves = |it: &usize| cluster.wait_for_log_line(*it, Kvorum.ready_log_message(), TIMEOUT);
    assert!((0..3).filter(serves).count() <= 1);

    // The first of hosts that start one after the other cannot know better.
    (0..3).for_each(|member| cluster.kill(member));
    cluster.restart(0);
    (1..3).for_each(|member| cluster.launch(member));
    (1..3).for_each(|member| expect_refusal(&mut cluster, member, SECOND_CLUSTER));
}

#[test]
fn one_used_host_does_not_serve_beside_two_new_ones() {
    let Some(mut cluster) = prepare_hosts(&[0]) else {
        return;
    };
    cluster.restart(0);
    (1..3).for_each(|member| cluster.launch(member));
    (1..3).for_each(|member| expect_refusal(&mut cluster, member, SECOND_CLUSTER));

    cluster.kill(0);
    (1..3).for_each(|member| cluster.launch(member));
    cluster.put(KEY, "v");
    cluster.launch(0);
    expect_refusal(&mut cluster, 0, SECOND_CLUSTER);

    // As the message advises.
    cluster.wipe_data(0);
    cluster.restart(0);
    wait_for_one_history(&cluster);
}
