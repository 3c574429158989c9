//! Scripts and manifests that were written for etcd either keep working or fail with a remedy.

use std::fs;
use std::process::Command;
use std::thread::available_parallelism;
use std::time::Duration;

use kvorum_e2e::cluster::TestCluster;
use kvorum_e2e::on_each_server;
use kvorum_e2e::peers::ServerUnderTest;
use kvorum_e2e::process::run_to_completion;
use kvorum_e2e::warnings::{self, causes};

use crate::cluster::peer_port::{cluster_and_member_id, send_http_request};

const TIMEOUT: Duration = Duration::from_secs(120);

// At a restart, Bitnami's container follows the log until one of five texts appears, and hangs if none does.
// Source: bitnami/containers `libetcd.sh` (`is_node_still_a_member`).
on_each_server!(
    member_logs_the_status_lines_that_bitnami_scripts_match,
    member_logs_the_cluster_id_mismatch_that_bitnami_scripts_match
);

fn assert_logs(cluster: &TestCluster, member: usize, text: &str) {
    let found = cluster.wait_for_log_line(member, text, TIMEOUT);
    assert!(
        found,
        "missing {text}:\n{}",
        cluster.log_lines(member).join("\n")
    );
}

fn member_logs_the_status_lines_that_bitnami_scripts_match(subject: ServerUnderTest) {
    warnings::allow(causes::EXIT);
    warnings::allow(causes::MEMBERSHIP_CHANGE);
    let Some(mut cluster) = TestCluster::start(&[subject; 3], &[]) else {
        return;
    };
    assert_logs(
        &cluster,
        2,
        "established TCP streaming connection with remote peer",
    );

    let (cluster_id, sender) = cluster_and_member_id(&cluster, 0);
    let headers = [
        ("X-Etcd-Cluster-ID", cluster_id.as_str()),
        ("X-Server-Version", "3.7.1"),
        ("X-Min-Cluster-Version", "3.0.0"),
        ("X-Raft-To", "1234"),
    ];
    let path = format!("/raft/stream/message/{sender}");
    send_http_request(cluster.peer_port(2), "GET", &path, &headers, b"");
    assert_logs(&cluster, 2, "ignored streaming request; ID mismatch");

    let removed = cluster.member_id_hex(2);
    cluster.kill(2);
    cluster.wait_for_leader();
    cluster.change_membership(&["member", "remove", &removed]);
    cluster.launch(2);
    assert_logs(
        &cluster,
        2,
        "the member has been permanently removed from the cluster",
    );

    cluster.kill(1);
    let occupied = cluster.peer_url(0);
    cluster.add_flags(1, &["--listen-peer-urls", &occupied]);
    cluster.launch(1);
    assert_logs(&cluster, 1, r#""level":"fatal""#);
}

fn member_logs_the_cluster_id_mismatch_that_bitnami_scripts_match(subject: ServerUnderTest) {
    warnings::allow(causes::OTHER_CLUSTER);
    let Some(mut cluster) = TestCluster::new_unstarted(&[subject; 2], &[]) else {
        return;
    };
    cluster.replace_flags(0, &[]);
    // First, because Kvorum founds no cluster beside a member that runs alone.
    cluster.launch(1);
    assert_logs(&cluster, 1, "starting local member");
    cluster.launch(0);
    assert_logs(&cluster, 1, r#""error":"cluster ID mismatch""#);
    if subject == ServerUnderTest::Kvorum {
        cluster.poll_until("doctor's finding", || {
            let mut doctor = Command::new(kvorum_e2e::peers::kvorum_etcdctl_binary());
            doctor.args(["doctor", "--endpoints", &cluster.endpoint(0)]);
            let found = run_to_completion(&mut doctor, "", TIMEOUT).stdout;
            found.contains("A member of another cluster").then_some(())
        });
    }
}

#[test]
fn removed_flag_error_names_the_replacement() {
    let etcd = ServerUnderTest::Kvorum
        .etcd_binary()
        .expect("Kvorum is built");
    for (flag, hint) in [
        ("experimental-max-learners=2", "; use --max-learners"),
        (
            "ca-file=ca.pem",
            "; use trusted-ca-file and client-cert-auth",
        ),
        (
            "peers-file=x",
            "; remove it, since etcd 3.4 and later do not have it",
        ),
        ("experimental-nonsense", ""),
    ] {
        // `--version` keeps a server from starting if the flag is accepted.
        let arguments = [&format!("--{flag}"), "--version"];
        let output = run_to_completion(Command::new(&etcd).args(arguments), "", TIMEOUT);
        let name = flag.split_once('=').map_or(flag, |(name, _)| name);
        let expected = format!("flag provided but not defined: -{name}{hint}");
        assert_eq!(output.stderr.lines().next(), Some(expected.as_str()));
        assert_eq!(output.code, Some(2));
    }
}

#[test]
fn gomaxprocs_limits_the_worker_threads() {
    warnings::allow(causes::ODD_SETTINGS);
    let cores = available_parallelism().map_or(1, usize::from);
    for (value, workers) in [("1", 1), ("100000", cores), ("0", cores)] {
        let mut cluster =
            TestCluster::new_unstarted(&[ServerUnderTest::Kvorum], &[]).expect("Kvorum is built");
        cluster.set_wrapper_command(
            0,
            &["env", &format!("GOMAXPROCS={value}"), "GOMEMLIMIT=1GiB"],
        );
        cluster.launch_all();
        cluster.put("key", "value");
        let log = cluster.log_lines(0).join("\n");
        assert!(
            log.contains(&format!(r#""max-cpu-set":{workers},"#)),
            "{log}"
        );
        assert!(
            log.contains(r#"no effect","variable-name":"GOMEMLIMIT""#),
            "{log}"
        );
        assert_eq!(
            log.contains("not a positive integer"),
            value == "0",
            "{log}"
        );
        if value == "1" {
            // Threads for blocking calls have the same name, but exit when they are idle.
            cluster.poll_until("one worker thread", || {
                (count_tokio_threads(cluster.pid(0)) == 1).then_some(())
            });
        }
    }
}

fn count_tokio_threads(pid: u32) -> usize {
    let threads = fs::read_dir(format!("/proc/{pid}/task")).expect("the server is running");
    threads
        .filter_map(|thread| fs::read_to_string(thread.ok()?.path().join("comm")).ok())
        .filter(|name| name.starts_with("tokio"))
        .count()
}
