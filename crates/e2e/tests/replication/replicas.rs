//! Learners that serve clients (`--kvorum-serve-as-learner`).

use std::io::{BufRead as _, BufReader, Write as _};
use std::net::TcpStream;
use std::process::Command;
use std::time::Duration;

use kvorum_e2e::certificates::TestCa;
use kvorum_e2e::cluster::TestCluster;
use kvorum_e2e::http;
use kvorum_e2e::peers::ServerUnderTest::{Kvorum, Official371};
use kvorum_e2e::peers::third_party_file;
use kvorum_e2e::process::BackgroundProcess;

use crate::cluster::peer_port::send_http_request;

const TIMEOUT: Duration = Duration::from_secs(120);
const SERVE: &str = "--kvorum-serve-as-learner";
const ADD_LEARNER: &str = "member add extra --learner --peer-urls";

fn start_replica(cluster: &mut TestCluster, flags: &[&str]) -> usize {
    let replica = cluster.add_member(Kvorum, true).expect("Kvorum is built");
    cluster.add_flags(replica, &[&[SERVE], flags].concat());
    cluster.restart(replica);
    replica
}

/// Repeats an etcdctl command until it prints `text`, and returns its output.
fn expect_output(cluster: &TestCluster, member: usize, command: &str, text: &str) -> String {
    cluster.poll_until(&format!("{text:?} from {command}"), || {
        let output = cluster.etcdctl_on(member, &Vec::from_iter(command.split(' ')));
        Some(output.stdout + &output.stderr).filter(|it| it.contains(text))
    })
}

fn expect_page(cluster: &TestCluster, member: usize, path: &str, text: &str) {
    cluster.poll_until(text, || {
        let page = http::get(cluster.client_port(member), path).ok()?;
        page.body.contains(text).then_some(())
    });
}

fn watch_key(cluster: &TestCluster, member: usize, flags: &[&str]) -> BackgroundProcess {
    let etcdctl = third_party_file("etcd-3.7.1", "etcdctl").expect("the cluster uses it too");
    let mut command = Command::new(etcdctl);
    command.env_clear().args(flags);
    command.args([
        "--dial-timeout=60s",
        "--endpoints",
        &cluster.endpoint(member),
    ]);
    BackgroundProcess::spawn(command.args(["watch", "key", "--rev=1"]))
}

/// Returns the lines of a new watch. Unlike that of etcdctl, it does not require a leader.
fn open_json_watch(cluster: &TestCluster, member: usize) -> impl Iterator<Item = String> {
    let body = r#"{"create_request":{"key":"a2V5"}}"#;
    let head = "POST /v3/watch HTTP/1.1\r\nHost: localhost\r\nConnection: close";
    cluster.poll_until("a watcher", move || {
        let mut stream = TcpStream::connect(cluster.client_address(member)).ok()?;
        stream.set_read_timeout(Some(TIMEOUT)).ok()?;
        write!(
            stream,
            "{head}\r\nContent-Length: {}\r\n\r\n{body}",
            body.len()
        )
        .ok()?;
        let mut lines = BufReader::new(stream).lines().map_while(Result::ok);
        lines.any(|line| line.contains("created")).then_some(lines)
    })
}

#[test]
fn replica_serves_users_over_tls() {
    let Some(mut cluster) = TestCluster::new_unstarted(&[Kvorum], &["--bcrypt-cost=4"]) else {
        return;
    };
    TestCa::new(cluster.folder(), "ca").issue_certificate("member", "member", &["127.0.0.1"]);
    let tls = [
        "--cert-file=member.pem",
        "--key-file=member.key",
        "--peer-cert-file=member.pem",
        "--peer-key-file=member.key",
        "--peer-trusted-ca-file=ca.pem",
    ];
    let authority = format!("--cacert={}", cluster.folder().join("ca.pem").display());
    cluster.enable_peer_tls();
    cluster.enable_client_tls(vec![authority.clone()]);
    cluster.add_flags(0, &tls);
    cluster.launch_all();
    let replica = start_replica(&mut cluster, &tls);
    for command in [
        "user add root:secret",
        "user add ann:secret",
        "user grant-role root root",
        "auth enable",
    ] {
        cluster.etcdctl_ok_on(0, &Vec::from_iter(command.split(' ')));
    }

    let root = "--user=root:secret";
    let run = |command: &str, text: &str| {
        expect_output(&cluster, replica, &format!("{root} {command}"), text)
    };
    run("put key first", "OK");
    let watch = watch_key(&cluster, replica, &[&authority, root]);
    assert!(watch.wait_for_output_line("first", 0, TIMEOUT).is_some());
    cluster.etcdctl_ok_on(0, &["put", "key", "second", root]);
    assert_eq!(run("get key", "key\n"), "key\nsecond\n");
    assert!(watch.wait_for_output_line("second", 0, TIMEOUT).is_some());
    let granted = run("lease grant 600", "granted");
    let lease = granted.split(' ').nth(1).expect("a lease ID");
    run(&format!("lease keep-alive --once {lease}"), "TTL(600)");
    run("lock name echo acquired", "acquired");
    expect_output(
        &cluster,
        replica,
        "--user=ann:secret get key",
        "permission denied",
    );
}

#[test]
fn replicas_are_not_promoted_and_leave_the_learner_slot_free() {
    let flags = [
        "--kvorum-replace-lost",
        "--kvorum-promote-learners",
        "--enable-v2",
    ];
    let Some(mut cluster) = TestCluster::new_unstarted(&[Kvorum; 2], &flags) else {
        return;
    };
    let join = format!("--kvorum-join={}", cluster.peer_url(0));
    cluster.replace_flags(0, &[]);
    cluster.replace_flags(1, &[&join, SERVE]);
    cluster.launch_all();
    assert!(cluster.wait_for_log_line(1, "finished joining the cluster", TIMEOUT));
    expect_page(&cluster, 1, "/v2/keys/?quorum=true", r#""action":"get""#);

    // A fresh leader has to find out about the replica again.
    cluster.restart(0);
    expect_page(&cluster, 0, "/metrics", "\nkvorum_known_replicas 1\n");
    let second = start_replica(&mut cluster, &[]);
    expect_output(&cluster, second, "put key value", "OK");
    expect_page(&cluster, 1, "/metrics", "\nkvorum_known_replicas 2\n");
    cluster.kill(second);

    // The first replica has caught up long before this learner.
    let learner = cluster.add_member(Kvorum, true).expect("Kvorum is built");
    let command = format!("{ADD_LEARNER} {}", cluster.peer_url(0));
    expect_output(&cluster, 0, &command, "too many learner");
    cluster.restart(learner);
    expect_output(&cluster, learner, "get key", "value");
    let list = cluster.etcdctl_ok_on(1, &["member", "list"]);
    assert_eq!(list.matches(", true").count(), 2, "{list}");
    expect_page(&cluster, 1, "/readyz?verbose", "[+]non_learner ok");
}

/// The leader's question can come before the replica's first announcement.
#[test]
fn learner_that_restarts_as_a_replica_refuses_its_automatic_promotion() {
    let Some(mut cluster) = TestCluster::start(&[Kvorum], &[]) else {
        return;
    };
    let learner = cluster.add_member(Kvorum, true).expect("Kvorum is built");
    cluster.restart(learner);
    let port = cluster.peer_port(learner);
    let ask = |revision: i64| {
        let body = format!(r#"{{"revision":{revision}}}"#);
        send_http_request(port, "GET", "/members/hashkv", &[], body.as_bytes()).1
    };
    let behind = "mvcc: required revision is a future revision";
    assert_eq!(ask(i64::MAX), behind);

    cluster.add_flags(learner, &[SERVE]);
    cluster.restart(learner);
    assert_eq!(ask(i64::MAX), "this is a read replica");
    assert_eq!(ask(1000), behind, "corruption checks wait for a replica");
}

#[test]
fn replica_serves_only_under_a_leader_that_confirms() {
    let Some(mut cluster) = TestCluster::start(&[Kvorum, Official371], &[]) else {
        return;
    };
    let replica = start_replica(&mut cluster, &[]);
    // Each attempt moves the leadership again, because a busy machine causes elections.
    let expect_under = |leader: usize, command: &str, text: &str| {
        cluster.poll_until(text, || {
            cluster.etcdctl_on(1 - leader, &["move-leader", &cluster.member_id_hex(leader)]);
            let command = format!("{command} --command-timeout=2s");
            let output = cluster.kvorum_etcdctl_on(replica, &Vec::from_iter(command.split(' ')));
            (output.stdout + &output.stderr)
                .contains(text)
                .then_some(())
        });
    };
    expect_under(0, "put key first", "OK");
    // etcd would reject a second learner when it applies the change.
    let command = format!("{ADD_LEARNER} {}", cluster.peer_url(0));
    expect_output(&cluster, 0, &command, "too many learner");

    let mut watch = open_json_watch(&cluster, replica);
    let refusal = "there is no connection available";
    expect_under(1, "get key", refusal);
    assert!(watch.any(|line| line.contains(refusal)));
    assert!(cluster.wait_for_log_line(replica, "sending gRPC clients to the other", TIMEOUT));
    cluster.etcdctl_ok_on(1, &["put", "key", "second"]);
    expect_under(0, "get key", "second");
}

#[test]
fn watch_that_requires_a_leader_ends_when_the_replica_hears_from_none() {
    let Some(mut cluster) = TestCluster::start(&[Kvorum], &[]) else {
        return;
    };
    let replica = start_replica(&mut cluster, &[]);
    expect_output(&cluster, replica, "put key before", "OK");
    let watch = watch_key(&cluster, replica, &[]);
    assert!(watch.wait_for_output_line("before", 0, TIMEOUT).is_some());
    // A frozen leader closes no connection.
    cluster.signal(0, rustix::process::Signal::STOP);
    assert!(
        watch
            .wait_for_output_line("no leader", 0, TIMEOUT)
            .is_some()
    );
}
