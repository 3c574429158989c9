//! Tests our etcdctl against a three-member cluster whose leader changes.

use std::process::Command;
use std::time::Duration;

use kvorum_e2e::cluster::TestCluster;
use kvorum_e2e::on_each_server;
use kvorum_e2e::peers::{self, ServerUnderTest};
use kvorum_e2e::process::{BackgroundProcess, run_to_completion};

on_each_server!(
    long_running_commands_survive_leader_failure,
    move_leader_transfers_leadership
);

/// A timeout long enough for a leader election plus a 60 s lease.
const TIMEOUT: Duration = Duration::from_secs(90);
fn etcdctl_command(endpoints: &str, arguments: &[&str]) -> Command {
    let mut command = Command::new(peers::kvorum_etcdctl_binary());
    command.env("ETCDCTL_ENDPOINTS", endpoints);
    command.args(arguments);
    command
}

fn run_etcdctl(endpoints: &str, arguments: &[&str]) -> String {
    let outcome = run_to_completion(&mut etcdctl_command(endpoints, arguments), "", TIMEOUT);
    assert_eq!(outcome.code, Some(0), "{arguments:?}: {}", outcome.stderr);
    outcome.stdout
}

fn wait_for_line(process: &BackgroundProcess, text: &str, from: usize) -> usize {
    let found = process.wait_for_output_line(text, from, TIMEOUT);
    found.unwrap_or_else(|| panic!("no line with {text:?}: {:?}", process.output_lines()))
}

fn leader_endpoint(endpoints: &str) -> String {
    let status = run_etcdctl(endpoints, &["endpoint", "status"]);
    let line = status.lines().find(|line| {
        // The ninth column is IS LEADER.
        line.split(", ").nth(8) == Some("true")
    });
    let line = line.unwrap_or_else(|| panic!("no leader: {status}"));
    line.split(", ").next().unwrap_or_default().to_owned()
}

fn long_running_commands_survive_leader_failure(subject: ServerUnderTest) {
    let Some(mut cluster) = TestCluster::start(&[subject; 3], &[]) else {
        return;
    };
    let endpoints = cluster.endpoints();
    let all = endpoints.join(",");
    run_etcdctl(&all, &["put", "k/0", "first"]);
    let start =
        |arguments: &[&str]| BackgroundProcess::spawn(&mut etcdctl_command(&all, arguments));
    let watch = start(&["watch", "k/", "--prefix", "--rev=2"]);
    wait_for_line(&watch, "first", 0);
    let mut holder = start(&["lock", "door", "--ttl=60"]);
    wait_for_line(&holder, "door/", 0);
    let mut candidate = start(&["elect", "crown", "one"]);
    wait_for_line(&candidate, "one", 0);
    let granted = run_etcdctl(&all, &["lease", "grant", "20"]);
    let lease = granted
        .split(' ')
        .nth(1)
        .expect("the ID of the lease")
        .to_owned();
    let mut keeper = start(&["lease", "keep-alive", &lease]);
    wait_for_line(&keeper, "keepalived", 0);

    let dead = leader_endpoint(&all);
    let at = endpoints.iter().position(|endpoint| *endpoint == dead);
    cluster.kill(at.expect("the leader is a known endpoint"));
    let renewals = keeper.output_lines().len();
    // The endpoint list still includes the dead member.
    for number in 1..4 {
        // During the election, writes fail with an unknown outcome.
        let put = ["put", &format!("k/{number}"), "later"];
        while run_to_completion(&mut etcdctl_command(&all, &put), "", TIMEOUT).code != Some(0) {}
    }
    wait_for_line(&watch, "k/3", 0);
    wait_for_line(&keeper, "keepalived", renewals);
    assert!(holder.is_running() && candidate.is_running() && keeper.is_running());
    // Every event arrives once and in order. A retried write may have been applied twice.
    let history = run_etcdctl(&all, &["get", "k/", "--prefix", "-w", "fields"]);
    let versions = history
        .lines()
        .filter_map(|line| line.strip_prefix("\"Version\" : "));
    let written: usize = versions
        .map(|version| version.parse::<usize>().expect("a number"))
        .sum();
    let mut from = 0;
    for _ in 0..written {
        from = wait_for_line(&watch, "k/", from) + 1;
    }
    let mut keys = watch.output_lines();
    keys.retain(|line| line.starts_with("k/"));
    let mut sorted = keys.clone();
    sorted.sort();
    assert_eq!(keys, sorted);
    assert_eq!(keys.len(), written, "{keys:?}");
    for process in [&mut holder, &mut candidate] {
        process.terminate();
        let (status, _) = process.wait_exit(TIMEOUT).expect("the process exits");
        assert_eq!(status.code(), Some(0), "{:?}", process.output_lines());
    }
    assert_eq!(run_etcdctl(&all, &["get", "door/", "--prefix"]), "");
}

fn move_leader_transfers_leadership(subject: ServerUnderTest) {
    // Avoid spurious elections if the machine stalls for a few seconds.
    let flags = ["--election-timeout=5000"];
    let Some(cluster) = TestCluster::start(&[subject; 3], &flags) else {
        return;
    };
    let all = cluster.endpoints().join(",");
    let before = leader_endpoint(&all);
    let status = run_etcdctl(&all, &["endpoint", "status"]);
    let other = status.lines().find(|line| !line.starts_with(&before));
    let id = other
        .and_then(|line| line.split(", ").nth(1))
        .expect("a number");
    let moved = run_etcdctl(&all, &["move-leader", id]);
    assert!(moved.ends_with(&format!(" to {id}\n")), "{moved}");
    assert_ne!(leader_endpoint(&all), before);
    // `move-leader` requires the leader's endpoint.
    let follower = run_to_completion(
        &mut etcdctl_command(&before, &["move-leader", id]),
        "",
        TIMEOUT,
    );
    assert_eq!(follower.code, Some(128));
    let expected = format!("Error: no leader endpoint given at [{before}]\n");
    assert_eq!(follower.stderr, expected);
    let healthy = run_etcdctl(&before, &["endpoint", "health", "--cluster"]);
    assert_eq!(healthy.matches("is healthy").count(), 3, "{healthy}");
}
