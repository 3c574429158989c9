//! Tests for adding, updating, promoting and removing members.

use std::thread;
use std::time::Duration;

use kvorum_e2e::cluster::TestCluster;
use kvorum_e2e::on_each_server;
use kvorum_e2e::peers::ServerUnderTest;

on_each_server!(
    members_are_added_updated_and_removed,
    learner_catches_up_and_is_promoted,
    removed_leader_exits_and_cluster_continues,
    concurrent_member_updates_keep_membership_consistent,
    wiped_member_cannot_rejoin_with_old_id
);

/// Timeout for a log line to appear.
const TIMEOUT: Duration = Duration::from_secs(120);

fn members_are_added_updated_and_removed(subject: ServerUnderTest) {
    let Some(mut cluster) = TestCluster::start(&[subject], &[]) else {
        return;
    };
    cluster.etcdctl_ok(&["put", "k", "v"]);
    for _ in 0..2 {
        let member = cluster
            .add_member(subject, false)
            .expect("the binary is installed");
        cluster.launch(member);
        cluster.wait_ready(member);
        let read = cluster.etcdctl_ok_on(member, &["get", "k", "--print-value-only"]);
        assert_eq!(read, "v\n");
    }
    let leader = cluster.wait_for_leader();
    let taken = cluster.peer_url(1);
    let exists = "etcdserver: Peer URLs already exists";
    cluster
        .assert_membership_change_rejected(&["member", "add", "x", "--peer-urls", &taken], exists);
    let unknown = "etcdserver: member not found";
    cluster.assert_membership_change_rejected(&["member", "remove", "1234"], unknown);
    cluster.assert_membership_change_rejected(&["member", "promote", "1234"], unknown);
    let voter = cluster.member_id_hex(1);
    let promoted = "etcdserver: can only promote a learner member";
    cluster.assert_membership_change_rejected(&["member", "promote", &voter], promoted);
    let url = "http://127.0.0.1:2,http://127.0.0.1:3";
    let updated = cluster.change_membership(&["member", "update", &voter, "--peer-urls", url]);
    assert!(updated.contains("updated in cluster"), "{updated}");
    cluster.change_membership(&["member", "update", &voter, "--peer-urls", &taken]);

    // The removed member exits, and exits again if it is restarted.
    let gone = (leader + 1) % 3;
    let id = cluster.member_id_hex(gone);
    cluster.change_membership(&["member", "remove", &id]);
    assert!(cluster.wait_for_log_line(
        gone,
        "the member has been permanently removed from the cluster",
        TIMEOUT
    ));
    cluster.wait_exit(gone);
    let list = cluster.etcdctl_ok(&["member", "list"]);
    assert_eq!(list.lines().count(), 2, "{list}");
    cluster.launch(gone);
    assert!(cluster.wait_for_log_line(
        gone,
        "the member has been permanently removed from the cluster",
        TIMEOUT
    ));
    cluster.wait_exit(gone);
    cluster.etcdctl_ok(&["put", "k", "w"]);
}

fn learner_catches_up_and_is_promoted(subject: ServerUnderTest) {
    let Some(mut cluster) = TestCluster::start(&[subject], &[]) else {
        return;
    };
    cluster.etcdctl_ok(&["put", "k", "v"]);
    let member_index = cluster
        .add_member(subject, true)
        .expect("the binary is installed");
    let list = cluster.etcdctl_ok(&["member", "list", "-w", "json"]);
    let parsed: serde_json::Value = serde_json::from_str(&list).expect("JSON");
    let members = parsed["members"].as_array().expect("members");
    let learner = members.iter().find(|member| member["isLearner"] == true);
    let id = learner.and_then(|it| it["ID"].as_u64()).expect("a learner");
    let id = format!("{id:x}");
    let url = "http://127.0.0.1:1";
    let second = ["member", "add", "y", "--peer-urls", url, "--learner"];
    let many = "etcdserver: too many learner members in cluster";
    cluster.assert_membership_change_rejected(&second, many);
    let early = "etcdserver: can only promote a learner member which is in sync with leader";
    cluster.assert_membership_change_rejected(&["member", "promote", &id], early);

    cluster.launch(member_index);
    cluster.wait_ready(member_index);
    cluster.poll_until("learner that has caught up", || {
        let read = cluster.etcdctl_on(
            member_index,
            &["get", "k", "--consistency=s", "--print-value-only"],
        );
        (read.stdout == "v\n").then_some(())
    });
    assert!(
        cluster
            .endpoint_status(member_index)
            .expect("the member reports its status")
            .is_learner
    );
    for refused in [
        &["get", "k"][..],
        &["put", "k", "w"],
        &["lease", "list"],
        &["member", "list"],
    ] {
        let outcome = cluster.etcdctl_on(member_index, refused);
        let text = "etcdserver: rpc not supported for learner";
        assert!(outcome.stderr.contains(text), "{refused:?}: {outcome:?}");
    }
    // The learner's promotion can succeed even if its response is lost.
    cluster.poll_until("promotion", || {
        cluster.etcdctl_on(0, &["member", "promote", &id]);
        let status = cluster.endpoint_status(member_index)?;
        (!status.is_learner).then_some(())
    });
    cluster.etcdctl_ok_on(member_index, &["put", "k", "by a voter"]);
}

fn wiped_member_cannot_rejoin_with_old_id(subject: ServerUnderTest) {
    let Some(mut cluster) = TestCluster::start(&[subject; 3], &[]) else {
        return;
    };
    cluster.etcdctl_ok(&["put", "k", "v"]);
    cluster.kill(2);
    cluster.wipe_data(2);
    cluster.launch(2);
    assert!(cluster.wait_for_log_line(2, "has already been bootstrapped", TIMEOUT));
    let (status, _) = cluster.wait_exit(2);
    assert_eq!(status.code(), Some(1));
    cluster.put("k", "w");

    // To recover, remove the wiped member and add it again. It gets a new ID.
    let list = cluster.etcdctl_ok(&["member", "list"]);
    let lost = list.lines().find(|line| line.contains(", n2, "));
    let old = lost.and_then(|line| line.split(',').next());
    let old = old.expect("the lost member is listed").to_owned();
    cluster.change_membership(&["member", "remove", &old]);
    let url = cluster.peer_url(2);
    let added = cluster.change_membership(&["member", "add", "n2", "--peer-urls", &url]);
    assert!(!added.contains(&old), "{added}");
    let again = cluster.etcdctl(&["member", "update", &old, "--peer-urls", &url]);
    assert!(
        again.stderr.contains("etcdserver: member not found"),
        "{again:?}"
    );
    cluster.add_flags(2, &["--initial-cluster-state", "existing"]);
    let _ = std::fs::remove_dir_all(cluster.data_directory(2));
    cluster.launch(2);
    cluster.wait_ready(2);
    assert_ne!(cluster.member_id_hex(2), old);
    cluster.wait_for_equal_hashes();
}

fn concurrent_member_updates_keep_membership_consistent(subject: ServerUnderTest) {
    let Some(cluster) = TestCluster::start(&[subject; 3], &[]) else {
        return;
    };
    let ids: Vec<String> = (0..3).map(|member| cluster.member_id_hex(member)).collect();
    let urls: Vec<String> = (0..6)
        .map(|number| format!("http://127.0.0.1:{}", 2 + number))
        .collect();
    // Each update keeps the member's real peer URL, so that it stays reachable, and adds one that other
    // updates also claim.
    let change = &|number: usize| {
        let own = cluster.peer_url(number % 3);
        let both = format!("{own},{}", urls[number / 2]);
        let update = [
            "member",
            "update",
            &ids[number % 3],
            "--peer-urls",
            &both,
            "--command-timeout=9s",
        ];
        cluster.etcdctl_on(number % 3, &update)
    };
    let outcomes: Vec<_> = thread::scope(|scope| {
        let running: Vec<_> = (0..12)
            .map(|number| scope.spawn(move || change(number)))
            .collect();
        running
            .into_iter()
            .map(|it| it.join().expect("no panic"))
            .collect()
    });
    let expected_errors = [
        "etcdserver: Peer URLs already exists",
        "etcdserver: request timed out",
        "etcdserver: too many requests",
        "etcdserver: leader changed",
        // Official members drop a change while another is pending, so the caller times out.
        "context deadline exceeded",
    ];
    for outcome in &outcomes {
        let is_expected_error = expected_errors
            .iter()
            .any(|text| outcome.stderr.contains(text));
        assert!(outcome.code == Some(0) || is_expected_error, "{outcome:?}");
    }
    assert!(
        outcomes.iter().any(|outcome| outcome.code == Some(0)),
        "{outcomes:?}"
    );
    // All members converge on one list without duplicate URLs. Timed-out updates may still be applied.
    let list = cluster.poll_until("agreement on the member list", || {
        let lists: Vec<String> = (0..3)
            .map(|member| cluster.etcdctl_ok_on(member, &["member", "list"]))
            .collect();
        let first = lists.first()?.clone();
        lists.iter().all(|list| *list == first).then_some(first)
    });
    for url in &urls {
        let occurrences =
            list.matches(&format!("{url},")).count() + list.matches(&format!("{url} ")).count();
        assert!(occurrences <= 1, "{url}: {list}");
    }
    cluster.put("k", "v");
    cluster.wait_for_equal_hashes();
}

fn removed_leader_exits_and_cluster_continues(subject: ServerUnderTest) {
    let Some(mut cluster) = TestCluster::start(&[subject; 3], &[]) else {
        return;
    };
    cluster.etcdctl_ok(&["put", "k", "v"]);
    let leader = cluster.wait_for_leader();
    let id = cluster.member_id_hex(leader);
    let command = ["member", "remove", &id];
    // Our leader responds before it exits. An official one may not, so use the other members too.
    let removed = match subject {
        ServerUnderTest::Kvorum => cluster.poll_until("healthy cluster", || {
            let outcome = cluster.etcdctl_on(leader, &command);
            (outcome.code == Some(0)).then_some(outcome.stdout)
        }),
        _ => cluster.change_membership(&command),
    };
    assert!(removed.contains("removed from cluster"), "{removed}");
    let text = "the member has been permanently removed from the cluster";
    assert!(cluster.wait_for_log_line(leader, text, TIMEOUT));
    cluster.wait_exit(leader);
    cluster.put("k", "w");
    assert_ne!(cluster.wait_for_leader(), leader);
    let list = cluster.etcdctl_ok(&["member", "list"]);
    assert_eq!(list.lines().count(), 2, "{list}");
    cluster.wait_for_equal_hashes();
}

#[test]
fn caught_up_learner_is_promoted_automatically_if_enabled() {
    let flags = ["--kvorum-promote-learners"];
    let Some(mut cluster) = TestCluster::start(&[ServerUnderTest::Kvorum], &flags) else {
        return;
    };
    for number in 0..20 {
        cluster.etcdctl_ok(&["put", &format!("k{number}"), "v"]);
    }
    let member = cluster
        .add_member(ServerUnderTest::Kvorum, true)
        .expect("the binary is installed");
    // Promoting a learner that is not running would cost the leader its quorum.
    cluster.etcdctl_ok(&["put", "while", "it is away"]);
    let list = cluster.etcdctl_ok(&["member", "list"]);
    assert!(list.contains(", true"), "{list}");
    cluster.launch(member);
    cluster.wait_ready(member);
    cluster.poll_until("promotion", || {
        let status = cluster.endpoint_status(member)?;
        (!status.is_learner).then_some(())
    });
    assert!(cluster.wait_for_log_line(
        0,
        "automatically promoted a learner that has caught up",
        TIMEOUT
    ));
    let page = kvorum_e2e::http::get(cluster.client_port(0), "/metrics").expect("an HTTP response");
    let counted = "\netcd_server_learner_promote_successes 1\n";
    assert!(page.body.contains(counted), "{}", page.body);
    cluster.etcdctl_ok_on(member, &["put", "k", "by a voter"]);
    cluster.wait_for_equal_hashes();
}
