//! `etcdctl status`.

use kvorum_e2e::cluster::TestCluster;
use kvorum_e2e::on_each_server;
use kvorum_e2e::peers::ServerUnderTest;
use kvorum_e2e::process::BackgroundProcess;
use kvorum_e2e::server::free_port;
use serde_json::Value;

use crate::runbooks::tools::{assert_fails_with, etcdctl, run, succeed, wait_for_line};

on_each_server!(status_says_which_member_may_stop);

fn status_says_which_member_may_stop(subject: ServerUnderTest) {
    let Some(mut cluster) = TestCluster::start(&[subject; 3], &[]) else {
        return;
    };
    // One endpoint is enough to find the others.
    let first = cluster.endpoint(0);
    let status = |words: &str| etcdctl(&first, &format!("status {words}"));
    let table = succeed(&mut status("--wait"));
    assert!(
        table.ends_with("The cluster can lose 1 voter.\n")
            && table.lines().all(|it| it.len() <= 80),
        "{table}"
    );
    let json: Value = serde_json::from_str(&succeed(&mut status("--wait -w json"))).expect("JSON");
    let members = json["members"].as_array().expect("a list");
    assert_eq!(
        members.iter().filter(|it| it["role"] == "leader").count(),
        1,
        "{json}"
    );
    let release = if subject == ServerUnderTest::Kvorum {
        "Kvorum"
    } else {
        "3.7.1"
    };
    assert!(
        members[2]["name"] == "n2"
            && members[2]["release"]
                .as_str()
                .is_some_and(|it| it.contains(release)),
        "{json}"
    );
    succeed(&mut status("--wait --can-stop n1"));
    assert_fails_with(
        &mut status("--can-stop m1"),
        r#"there are "n0", "n1", "n2""#,
    );
    assert_fails_with(&mut status("--can-stop="), "no member is named");
    let with_stranger = format!("{first},127.0.0.1:{}", free_port());
    assert_eq!(run(&mut etcdctl(&with_stranger, "status")).code, Some(1));

    cluster.kill(2);
    succeed(&mut status("--wait --can-stop n2"));
    let refused = run(&mut status("--can-stop n1"));
    assert!(
        refused.code == Some(1) && refused.stdout.contains("Do not stop n1"),
        "{refused:?}"
    );
    assert_eq!(run(&mut status("--wait --timeout 1s")).code, Some(1));
    let waiting = BackgroundProcess::spawn(&mut status("--wait"));
    wait_for_line(&waiting, "Waiting: n2 (down)");
    cluster.restart(2);
    wait_for_line(&waiting, "The cluster can lose 1 voter.");
}
