//! `--kvorum-recover` after three of five members are lost under load, with TLS and users.

use std::fs;
use std::process::Command;
use std::time::Duration;

use kvorum_e2e::certificates::TestCa;
use kvorum_e2e::cluster::TestCluster;
use kvorum_e2e::folder::fingerprint_directory;
use kvorum_e2e::http;
use kvorum_e2e::machine_time::StallTolerantStopwatch;
use kvorum_e2e::peers::ServerUnderTest::{self, Kvorum, Official371, PreviousRelease};
use kvorum_e2e::process::run_to_completion;
use kvorum_e2e::warnings::{self, causes};

use crate::faults::repair::{run_to_exit, start_load, start_secured, wait_for_writes};
use crate::faults::soak::clients;

const TIMEOUT: Duration = Duration::from_secs(120);
const BUMP: i64 = 1_000_000_000;

/// Stops a member and returns the exit code and text of its plan.
pub(crate) fn plan_on(cluster: &mut TestCluster, member: usize) -> (Option<i32>, String) {
    cluster.kill(member);
    let before = fingerprint_directory(&cluster.data_directory(member));
    cluster.add_flags(member, &["--kvorum-recover=plan"]);
    let plan = run_to_exit(cluster, member);
    cluster.add_flags(member, &["--kvorum-recover="]);
    assert_eq!(
        fingerprint_directory(&cluster.data_directory(member)),
        before
    );
    plan
}

/// A peer needs a moment to start, and to notice that its leader is gone.
pub(crate) fn wait_for_plan(
    cluster: &mut TestCluster,
    member: usize,
    text: &str,
) -> (Option<i32>, String) {
    let waited = StallTolerantStopwatch::start();
    loop {
        let plan = plan_on(cluster, member);
        if plan.1.contains(text) {
            return plan;
        }
        assert!(waited.elapsed() < TIMEOUT, "no {text:?} in {plan:?}");
    }
}

pub(crate) fn last_word(text: &str) -> &str {
    text.split_whitespace().last().expect("a word")
}

/// Member 0 has every write. Member 1 survives too, but lags.
fn check_recovery(lagging: ServerUnderTest, others: ServerUnderTest) {
    let Some(mut cluster) = start_secured(&[Kvorum, lagging, others, others, Kvorum]) else {
        return;
    };
    cluster.kill(1);
    cluster.kill(2);
    cluster.put("~k", "kept");
    let load = start_load(&cluster, &[0, 3, 4]);
    wait_for_writes(&cluster, &load);
    for member in [3, 4, 0] {
        cluster.kill(member);
    }
    let acknowledged = load.highest_revision();
    load.abandon();

    if lagging == Kvorum {
        cluster.launch(0);
        assert_eq!(
            wait_for_plan(&mut cluster, 1, "n0 has a more recent log").0,
            Some(1)
        );
    }
    cluster.launch(1);
    let (code, plan) = wait_for_plan(&mut cluster, 0, "Stop n1 ");
    assert!(
        code == Some(0) && plan.contains("reached only n2, n3, n4."),
        "{plan}"
    );
    assert_eq!(
        plan.contains("cannot be compared"),
        lagging == Official371,
        "{plan}"
    );
    let kept = plan
        .lines()
        .find(|line| line.starts_with("Kept"))
        .expect("a line");
    let kept: i64 = last_word(kept)
        .trim_end_matches('.')
        .parse()
        .expect("a revision");
    assert!(kept >= acknowledged, "{acknowledged}: {plan}");
    cluster.add_flags(0, &[last_word(&plan)]);
    cluster.launch(0);
    assert!(cluster.wait_for_log_line(0, "n1 still runs", TIMEOUT));
    cluster.kill(1);
    let (_, plan) = plan_on(&mut cluster, 0);
    cluster.add_flags(0, &[last_word(&plan)]);

    for step in ["recovering the cluster", "restarting local member"] {
        cluster.launch(0);
        assert!(cluster.wait_for_log_line(0, step, TIMEOUT), "{step}");
        cluster.kill(0);
    }
    cluster.restart(0);
    let (_, revision) = cluster.wait_for_equal_hashes();
    assert!(revision >= kept + BUMP, "{revision}");
    assert!(
        cluster
            .etcdctl_ok(&["get", "~k", "--user=reader:secret"])
            .contains("kept")
    );
    let watched = cluster.etcdctl(&["watch", "~k", &format!("--rev={}", kept + 1)]);
    assert!(watched.stderr.contains("has been compacted"), "{watched:?}");
    assert!(
        run_to_exit(&mut cluster, 3)
            .1
            .contains("permanently removed")
    );

    let new = cluster
        .add_member(others, false)
        .expect("an installed server");
    let members = format!(
        "--initial-cluster=n0={},n{new}={}",
        cluster.peer_url(0),
        cluster.peer_url(new)
    );
    cluster.add_flags(new, &[&members]);
    clients::require_certificates(&mut cluster, new);
    cluster.restart(new);
    cluster.put("after", "v");
    cluster.wait_for_equal_hashes();
    cluster.restart(0);
    assert!(cluster.wait_for_log_line(0, "ignoring --kvorum-recover", TIMEOUT));
    assert_eq!(cluster.etcdctl_ok(&["member", "list"]).lines().count(), 2);
}

#[test]
fn recovery_keeps_every_write_of_the_best_survivor() {
    check_recovery(Kvorum, Official371);
}

#[test]
fn recovery_works_beside_previous_release() {
    check_recovery(PreviousRelease, PreviousRelease);
}

#[test]
fn leftover_token_does_not_prevent_a_takeover() {
    let Some(mut cluster) = TestCluster::start(&[Official371], &[]) else {
        return;
    };
    cluster.terminate(0);
    cluster.replace_binary(0, Kvorum);
    cluster.add_flags(0, &["--kvorum-recover=r01234567"]);
    cluster.restart(0);
    assert!(cluster.wait_for_log_line(0, "ignoring --kvorum-recover", TIMEOUT));
    cluster.put("k", "v");
}

#[test]
fn plan_has_a_token_only_without_a_quorum() {
    let Some(mut cluster) = TestCluster::start(&[Kvorum, Kvorum, Official371], &[]) else {
        return;
    };
    cluster.put("k", "v");
    cluster.wait_for_equal_hashes();
    let file = cluster.folder().join("etcd.yml");
    for (data, value, error) in [
        ("n0", "plan", "a stopped member"),
        ("mistyped", "plan", "has no write-ahead log"),
        ("mistyped", "r01234567", "has no write-ahead log"),
        ("n0", "true", "must be plan or a token"),
        ("n2", "plan", "in etcd's format"),
    ] {
        let urls = ["listen-client", "advertise-client", "listen-peer"]
            .map(|it| format!("{it}-urls: http://127.0.0.1:0\n"));
        fs::write(&file, format!("data-dir: {data}\n{}", urls.concat()))
            .expect("a writable folder");
        let mut command = Command::new(Kvorum.etcd_binary().expect("Kvorum is built"));
        command.current_dir(cluster.folder()).args([
            "--config-file=etcd.yml",
            "--kvorum-recover",
            value,
        ]);
        let outcome = run_to_completion(&mut command, "", TIMEOUT);
        assert!(
            outcome.code == Some(1) && outcome.stderr.contains(error),
            "{outcome:?}"
        );
    }
    for (peer, obstacle) in [(1, "has a leader"), (2, "a quorum is left")] {
        assert_eq!(wait_for_plan(&mut cluster, 0, obstacle).0, Some(1));
        cluster.kill(peer);
    }
    let (_, plan) = plan_on(&mut cluster, 0);
    cluster.add_flags(0, &[last_word(&plan)]);
    cluster.restart(0);
    assert_eq!(cluster.etcdctl_ok(&["get", "k"]), "k\nv\n");
    let page = http::get(cluster.client_port(0), "/metrics").expect("a page");
    assert!(http::parse_metric_samples(&page.body)["kvorum_recovery_last_timestamp_seconds"] > 0.0);
}

/// Guards against taking a healthy majority for lost because of this member's certificates.
#[test]
fn plan_has_no_token_if_tls_with_a_peer_fails() {
    warnings::allow(causes::BAD_HANDSHAKE);
    let Some(mut cluster) = start_secured(&[Kvorum; 3]) else {
        return;
    };
    cluster.wait_for_equal_hashes();
    TestCa::new(cluster.folder(), "other-ca").issue_certificate("other", "member", &["127.0.0.1"]);
    // First the peers reject this member, then it rejects them.
    for flags in [
        &["--peer-cert-file=other.pem", "--peer-key-file=other.key"][..],
        &["--peer-trusted-ca-file=other-ca.pem"][..],
    ] {
        cluster.add_flags(0, flags);
        let (code, plan) = plan_on(&mut cluster, 0);
        assert!(
            code == Some(1) && plan.contains("TLS with it fails"),
            "{plan}"
        );
    }
    cluster.kill(1);
    cluster.kill(2);
    assert_eq!(plan_on(&mut cluster, 0).0, Some(0));
}

/// Guards against ignoring the token and waiting forever for the lost quorum.
#[test]
fn token_names_the_remedy_during_an_unfinished_replacement() {
    let Some(mut cluster) = TestCluster::start(&[Kvorum; 2], &[]) else {
        return;
    };
    cluster.put("k", "v");
    cluster.wait_for_equal_hashes();
    cluster.kill(1);
    let (_, plan) = plan_on(&mut cluster, 0);
    let record = cluster.data_directory(0).join("member/admission");
    for stage in [
        r#"{"stopped":{"reason":"outdated"}}"#,
        r#"{"accepted":{"votes":true,"archive":1}}"#,
    ] {
        let text = format!(r#"{{"cluster":1,"members":[],"stage":{stage}}}"#);
        fs::write(&record, text).expect("a writable directory");
        cluster.add_flags(0, &["--kvorum-replace-lost", "--kvorum-recover=r01234567"]);
        cluster.launch(0);
        for line in ["ignoring --kvorum-recover", "asking to join the cluster"] {
            assert!(cluster.wait_for_log_line(0, line, TIMEOUT), "{line}");
        }
        cluster.kill(0);

        cluster.add_flags(0, &[last_word(&plan)]);
        let (code, output) = run_to_exit(&mut cluster, 0);
        assert!(
            code == Some(1) && output.contains("with the token but without --kvorum-join"),
            "{output}"
        );
        assert!(record.exists());
    }
    cluster.add_flags(0, &["--kvorum-replace-lost=false"]);
    cluster.restart(0);
    assert_eq!(cluster.etcdctl_ok(&["get", "k"]), "k\nv\n");
}
