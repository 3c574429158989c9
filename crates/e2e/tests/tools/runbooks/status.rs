//! `etcdctl status`.

use std::time::Duration;

use kvorum_e2e::cluster::TestCluster;
use kvorum_e2e::http;
use kvorum_e2e::hung_disk::HungDisk;
use kvorum_e2e::network::{FaultInjectingProxy, LinkFaults};
use kvorum_e2e::on_each_server;
use kvorum_e2e::peers::ServerUnderTest::{self, Kvorum, Official371};
use kvorum_e2e::process::BackgroundProcess;
use kvorum_e2e::server::free_port;
use rustix::process::Signal;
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
    let release = if subject == Kvorum { "Kvorum" } else { "3.7.1" };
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
    // It may come back with another release, so a remembered one would mislead.
    let lost = cluster.poll_until("n0 to miss n2", || {
        let json: Value = serde_json::from_str(&run(&mut status("-w json")).stdout).ok()?;
        Some(json["members"][2].clone()).filter(|it| it["size_bytes"].is_null())
    });
    assert!(lost["name"] == "n2" && lost["release"].is_null(), "{lost}");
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

/// Guards against checking the limit only between looks, each of which waits for the frozen member.
#[test]
fn status_keeps_its_timeout_beside_a_frozen_member() {
    let Some(cluster) = TestCluster::start(&[Kvorum; 3], &[]) else {
        return;
    };
    cluster.move_leader_to(0);
    cluster.signal(2, Signal::STOP);
    // Without the limit of `--timeout`, one look would outlast the test.
    let patient = "--dial-timeout=1h --command-timeout=1h";
    for endpoints in [cluster.endpoint(0), cluster.endpoints().join(",")] {
        let words = format!("status --wait --timeout 2s --can-stop n1 {patient}");
        let refused = run(&mut etcdctl(&endpoints, &words));
        assert!(
            refused.code == Some(1) && refused.stdout.contains("Do not stop n1"),
            "{refused:?}"
        );
    }
}

#[test]
fn status_reports_last_complete_poll_on_timeout() {
    let Some(mut cluster) = TestCluster::start(&[Kvorum; 3], &[]) else {
        return;
    };
    cluster.move_leader_to(0);
    cluster.kill(2);
    let words = "status --wait --timeout 16s --dial-timeout=1h --command-timeout=1h";
    let waiting = BackgroundProcess::spawn(&mut etcdctl(&cluster.endpoint(0), words));
    wait_for_line(&waiting, "Waiting: n2 (down)");
    // The next look gets no answer in the time that is left.
    cluster.signal(0, Signal::STOP);
    wait_for_line(&waiting, "The cluster cannot lose");
}

on_each_server!(status_through_one_forwarded_port_blames_no_member);

fn status_through_one_forwarded_port_blames_no_member(subject: ServerUnderTest) {
    let Some(mut cluster) = TestCluster::new_unstarted(&[subject; 3], &[]) else {
        return;
    };
    for index in 0..3 {
        let internal = format!("--advertise-client-urls=http://127.0.0.1:{}", free_port());
        cluster.add_flags(index, &[&internal]);
    }
    cluster.launch_all();
    cluster.move_leader_to(0);
    let table = cluster.poll_until("the follower to be ok", || {
        let table = run(&mut etcdctl(&cluster.endpoint(1), "status")).stdout;
        let is_ok = |row: &str| row.split_whitespace().take(3).eq(["n1", "follower", "ok"]);
        (table.lines().any(is_ok) && !table.contains("doctor")).then_some(table)
    });
    assert!(table.contains("into --endpoints"), "{table}");
}

fn enable_users(endpoint: &str) {
    for setup in ["user add root:secret", "auth enable"] {
        succeed(&mut etcdctl(endpoint, setup));
    }
}

#[test]
fn status_waits_until_the_password_can_be_checked() {
    // The followers still name the frozen leader when the first login has timed out.
    let Some(cluster) = TestCluster::start(&[Kvorum; 3], &["--election-timeout=6000"]) else {
        return;
    };
    let leader = cluster.wait_for_leader();
    let follower = cluster.endpoint((leader + 1) % 3);
    enable_users(&follower);
    // Waiting cannot help without the right password.
    assert_fails_with(&mut etcdctl(&follower, "status --wait"), "after a login");
    assert_fails_with(
        &mut etcdctl(&follower, "status --wait --user root:wrong"),
        "authentication failed",
    );

    cluster.signal(leader, Signal::STOP);
    let impatient = "--user root:secret --dial-timeout=2s --command-timeout=2s";
    let wait = format!("status --wait --can-stop n{leader} {impatient}");
    succeed(&mut etcdctl(&follower, &wait));
}

#[test]
fn status_says_that_a_learner_checks_no_password() {
    let Some(mut cluster) = TestCluster::start(&[Kvorum], &[]) else {
        return;
    };
    let learner = cluster.add_member(Kvorum, true).expect("our own binary");
    cluster.restart(learner);
    enable_users(&cluster.endpoint(0));
    let learner = cluster.endpoint(learner);
    let status = |words: &str| etcdctl(&learner, &format!("status --user root:secret {words}"));
    let refusal = cluster.poll_until("the learner to ask for a login", || {
        Some(run(&mut status("--wait --timeout 1s")).stderr).filter(|it| it.contains("login"))
    });
    assert!(refusal.contains("not on a learner"), "{refusal}");
    let waiting = BackgroundProcess::spawn(&mut status("--wait"));
    wait_for_line(&waiting, "none can check the password");
}

#[test]
fn status_sees_a_cut_between_followers_of_either_server() {
    for subject in [Kvorum, Official371] {
        let Some(mut cluster) = TestCluster::new_unstarted(&[subject; 3], &[]) else {
            return;
        };
        let network = FaultInjectingProxy::between_members(&mut cluster, 1);
        cluster.launch_all();
        cluster.move_leader_to(0);
        network.partition_pair(1, 2);
        network.reset_all_connections();
        let status = |words: &str| {
            run(&mut etcdctl(
                &cluster.endpoint(1),
                &format!("status {words}"),
            ))
        };
        cluster.poll_until("the cut to be the only problem", || {
            let (output, stop) = (status(""), status("--can-stop n0"));
            let is_explained = output.stdout.contains("n1 cannot reach n2.")
                && output.stdout.matches(" ok ").count() == 3
                && stop.stdout.contains("do not reach each other");
            (is_explained && [output.code, stop.code] == [Some(1); 2]).then_some(())
        });
        assert_eq!(status("--wait --can-stop n1").code, Some(0));
    }
}

/// No committed entry waits for the disk, so reads still pass.
#[test]
fn health_and_status_fail_while_all_disks_hang() {
    check_hung_disks(2);
}

/// It writes on the thread that drives its core.
#[test]
fn health_and_status_fail_while_the_disk_of_a_single_member_hangs() {
    check_hung_disks(1);
}

fn check_hung_disks(members: usize) {
    let Some(mut cluster) = TestCluster::new_unstarted(&vec![Kvorum; members], &[]) else {
        return;
    };
    // With more workers, one of them may do a single member's write, and leave the client port unanswered.
    cluster.set_variable(0, "GOMAXPROCS", "1");
    cluster.launch_all();
    let code = |path| {
        http::get(cluster.client_port(0), path)
            .expect("a response")
            .status
    };
    let disks = (0..members).map(|it| HungDisk::of_process(cluster.pid(it)));
    let Some(disks) = disks.collect::<Option<Vec<_>>>() else {
        return;
    };
    cluster.etcdctl(&["put", "k", "v", "--command-timeout=1s"]);
    cluster.poll_until("/health to fail", || (code("/health") == 503).then_some(()));
    assert_eq!(["/livez", "/health?serializable=true"].map(code), [200; 2]);
    let status = run(&mut etcdctl(
        &cluster.endpoint(0),
        "status --command-timeout=5s",
    ));
    assert!(
        status.code == Some(1) && status.stdout.contains("has stalled"),
        "{status:?}"
    );
    drop(disks);
    cluster.poll_until("/health to pass", || (code("/health") == 200).then_some(()));
}

#[test]
fn tools_pass_over_an_endpoint_that_is_cut_off() {
    let Some(mut cluster) = TestCluster::new_unstarted(&[Kvorum; 3], &["--bcrypt-cost=4"]) else {
        return;
    };
    let network = FaultInjectingProxy::between_members(&mut cluster, 1);
    cluster.launch_all();
    cluster.move_leader_to(1);
    for words in ["put k v", "user add root:pass", "auth enable"] {
        succeed(&mut etcdctl(&cluster.endpoint(1), words));
    }
    network.isolate(&[0]);
    cluster.poll_until("n0 to lose its leader", || {
        let metrics = http::get(cluster.client_port(0), "/metrics").ok()?.body;
        metrics.contains("etcd_server_has_leader 0").then_some(())
    });
    let all = [0, 1, 2].map(|it| cluster.endpoint(it)).join(",");
    // The member would keep a call for 7 s.
    for words in ["get k", "put k w", "diff 3", "du"] {
        let flags = "--user=root:pass --dial-timeout=5s --command-timeout=5s";
        succeed(&mut etcdctl(&all, &format!("{words} {flags}")));
    }
}

/// Guards against peers that repeat an old failure, their own or the leader's, because they do not wait for a new answer.
#[test]
fn distant_member_that_is_back_is_not_called_unreachable() {
    let Some(mut cluster) = TestCluster::new_unstarted(&[Kvorum; 3], &[]) else {
        return;
    };
    let network = FaultInjectingProxy::between_members(&mut cluster, 0);
    cluster.launch_all();
    cluster.kill(2);
    let first = cluster.endpoint(0);
    let doctor = || run(&mut etcdctl(&first, "doctor")).stdout;
    // Three probes span eight seconds. With one call only, the members still have its reports after a quick restart.
    cluster.poll_until("a failure that has lasted", || {
        let log = cluster.log_lines(0).join("\n");
        log.matches("prober detected unhealthy").nth(2).map(drop)
    });
    assert!(doctor().contains("[unreachable]"));
    for near in 0..2 {
        let far = LinkFaults {
            delay: Duration::from_millis(60),
            ..LinkFaults::default()
        };
        network.set_link_faults(2, near, far);
    }
    cluster.restart(2);
    cluster.poll_until("all links", || {
        let has_links = |member| {
            let page = http::get(cluster.client_port(member), "/metrics").expect("a page");
            let is_up =
                |it: &&str| it.starts_with("etcd_network_active_peers") && it.ends_with(" 1");
            page.body.lines().filter(is_up).count() == 2
        };
        (0..3).all(has_links).then_some(())
    });
    let found = doctor();
    assert!(!found.contains("reach"), "{found}");
}
