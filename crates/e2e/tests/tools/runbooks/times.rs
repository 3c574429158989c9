//! Times in `export`, `undo`, `history` and the audit log, through members that were late.

use std::time::UNIX_EPOCH;

use kvorum_e2e::cluster::TestCluster;
use kvorum_e2e::peers::ServerUnderTest::{Kvorum, Official371};
use kvorum_e2e::peers::{kvorum_etcdctl_binary, third_party_file};
use rustix::process::Signal;
use serde_json::Value;

use super::tools::{assert_fails_with, command, etcdctl, run, succeed};

const REFUSAL: &str = "no member knows which revision was current";

fn now() -> u64 {
    UNIX_EPOCH.elapsed().expect("after 1970").as_secs()
}

/// Returns the Unix time once that many further seconds have begun.
fn after_seconds(cluster: &TestCluster, seconds: u64) -> u64 {
    let end = now() + seconds;
    cluster.poll_until("the time", || (now() >= end).then_some(end))
}

#[test]
fn paused_member_leaves_its_pause_to_the_others() {
    let servers = [Official371, Kvorum, Kvorum];
    let Some(mut cluster) = TestCluster::new_unstarted(&servers, &["--unsafe-no-fsync"]) else {
        return;
    };
    let audit = cluster.folder().join("audit.log");
    cluster.add_flags(2, &[&format!("--kvorum-audit-log={}", audit.display())]);
    cluster.launch_all();
    cluster.move_leader_to(0);
    cluster.signal(2, Signal::STOP);
    let began = now();
    cluster.etcdctl_ok_on(1, &["put", "/orders", "precious"]);
    let (written, time) = (began..=now(), after_seconds(&cluster, 4));
    cluster.signal(2, Signal::CONT);
    cluster.etcdctl_ok_on(2, &["put", "/mistake", "x"]);

    let late = cluster.endpoint(2);
    let ask = |words: &str| succeed(&mut etcdctl(&late, words));
    let exported = ask(&format!("export / --at {time}.000000"));
    assert_eq!(exported, "{\"key\":\"/orders\",\"value\":\"precious\"}\n");
    let since = ask(&format!("history --prefix / --since @{time}"));
    assert!(
        since.contains("/mistake") && !since.contains("/orders"),
        "{since}"
    );
    let history: Value = serde_json::from_str(&ask("history /orders -w json")).expect("JSON");
    let told = history["changes"][0]["author"]["time"].as_u64();
    assert!(told.is_some_and(|it| written.contains(&it)), "{history}");
    let line: Value = cluster.poll_until("the audit line", || {
        let text = std::fs::read_to_string(&audit).ok()?;
        serde_json::from_str(text.lines().find(|it| it.contains("/orders"))?).ok()
    });
    assert!(line["ts"].is_null() && line["ts_max"].is_string(), "{line}");

    cluster.kill(1);
    let undo = format!("--endpoints={late} --dial-timeout=10s undo --all --to @{time}");
    assert_fails_with(&mut command(&kvorum_etcdctl_binary(), &undo), REFUSAL);
}

#[test]
fn new_member_does_not_take_the_store_for_empty() {
    let Some(mut cluster) = TestCluster::start(&[Official371], &[]) else {
        return;
    };
    cluster.put("/db", "good");
    let time = after_seconds(&cluster, 1);
    let new = cluster.add_member(Kvorum, false).expect("Kvorum is built");
    cluster.restart(new);
    let undo = format!("undo --all --to @{time}");
    assert_fails_with(&mut etcdctl(&cluster.endpoint(new), &undo), REFUSAL);
}

#[test]
fn member_with_a_wrong_clock_is_not_believed() {
    let (Some(library), Some(mut cluster)) = (
        third_party_file("faketime", "libfaketimeMT.so.1"),
        TestCluster::new_unstarted(&[Kvorum], &[]),
    ) else {
        return;
    };
    cluster.set_variable(0, "LD_PRELOAD", library);
    cluster.set_variable(0, "FAKETIME", "+1h");
    cluster.set_variable(0, "FAKETIME_DONT_FAKE_MONOTONIC", "1");
    cluster.launch_all();
    cluster.put("/db", "good");
    let mut undo = etcdctl(&cluster.endpoint(0), "undo --all --to now");
    assert_fails_with(&mut undo, "differs from this machine's by");
    let history = run(&mut etcdctl(&cluster.endpoint(0), "history /db"));
    assert!(
        history.stderr.contains("a clock that differs"),
        "{history:?}"
    );
}
