//! `etcdctl doctor` finds the faults of real clusters. `kvorum-findings` tests the thresholds and the texts.

use std::collections::BTreeSet;

use kvorum_e2e::cluster::TestCluster;
use kvorum_e2e::grpc::{RawGrpcConnection, block_on};
use kvorum_e2e::hung_disk::HungDisk;
use kvorum_e2e::network::FaultInjectingProxy;
use kvorum_e2e::on_each_server;
use kvorum_e2e::peers::ServerUnderTest::{self, Kvorum, Official371, Official3536};
use kvorum_e2e::peers::kvorum_etcdctl_binary;
use kvorum_e2e::process::ProcessOutput;
use kvorum_e2e::server::free_port;
use kvorum_e2e::small_disk::SmallDisk;
use kvorum_e2e::warnings::{self, causes};
use kvorum_proto::etcdserverpb::alarm_request::AlarmAction;
use kvorum_proto::etcdserverpb::{AlarmRequest, AlarmResponse, AlarmType};
use serde_json::Value;

use crate::runbooks::failover::start_grpc_proxy;
use crate::runbooks::tools::{command, etcdctl, run, start_kvorum, succeed};

on_each_server!(
    doctor_follows_a_cluster_into_quorum_loss,
    doctor_finds_two_clusters,
    doctor_finds_a_filling_store_and_alarms
);

/// Asks the first member. A busy machine may cause elections and slow writes.
fn doctor(cluster: &TestCluster, flags: &str) -> ProcessOutput {
    let words = format!(
        "doctor --endpoints={} --ignore=unstable,slow-writes,no-backup {flags}",
        cluster.endpoint(0)
    );
    run(&mut command(&kvorum_etcdctl_binary(), &words))
}

/// Waits until exactly the checks `ids` have findings, and the output has `text` and the exit code `code`.
fn wait_for_findings(cluster: &TestCluster, flags: &str, ids: &str, code: i32, text: &str) {
    cluster.poll_until(&format!("the findings {ids:?} with {text:?}"), || {
        let output = doctor(cluster, flags);
        eprintln!("{}{}", output.stdout, output.stderr);
        assert!(output.stdout.lines().all(|line| line.chars().count() <= 80));
        let words = Vec::from_iter(output.stdout.split_whitespace());
        let found = words
            .iter()
            .filter_map(|word| word.strip_prefix('[')?.strip_suffix(']'));
        let has_ids = BTreeSet::from_iter(found) == ids.split_whitespace().collect();
        (has_ids && output.code == Some(code) && words.join(" ").contains(text)).then_some(())
    });
}

fn doctor_follows_a_cluster_into_quorum_loss(subject: ServerUnderTest) {
    let Some(mut cluster) = TestCluster::start(&[subject; 3], &["--bcrypt-cost=4"]) else {
        return;
    };
    let coverage = match subject {
        Kvorum => "36 checks passed.",
        _ => "SKIP On n0, n1, n2 (etcd 3.7.1): other-history, no-memory, stalled-disk",
    };
    wait_for_findings(&cluster, "", "", 0, coverage);
    let dead = format!("--endpoints=127.0.0.1:{}", free_port());
    wait_for_findings(&cluster, &dead, "endpoint", 1, "refused");
    cluster.kill(2);
    wait_for_findings(
        &cluster,
        "",
        "unreachable",
        2,
        "n2 is unreachable. One more loss stops writes.",
    );
    cluster.kill(1);
    wait_for_findings(&cluster, "", "no-quorum unreachable", 2, "1 of 3 voters");

    cluster.restart(1);
    let root = "--user=root:pass";
    cluster.poll_until("authentication", || {
        cluster.etcdctl(&["user", "add", "root:pass"]);
        cluster.etcdctl(&["auth", "enable"]);
        cluster
            .etcdctl_on(0, &["get", "key"])
            .stderr
            .contains("user name is empty")
            .then_some(())
    });
    wait_for_findings(
        &cluster,
        root,
        "unreachable open-peer-port",
        2,
        "--peer-trusted-ca-file",
    );
    cluster.kill(1);
    // The survivor reports a leader for up to two election timeouts, which end while the login waits.
    let first = doctor(&cluster, &format!("{root} --dial-timeout=6s")).stdout;
    assert!(first.contains("[no-quorum]"), "{first}");
    wait_for_findings(&cluster, root, "no-quorum unreachable", 2, "1 of 3 voters");
    // etcd serves nothing at all after such a restart.
    if subject == Kvorum {
        cluster.kill(0);
        cluster.launch(0);
        wait_for_findings(
            &cluster,
            root,
            "no-quorum unreachable",
            2,
            "--kvorum-recover=plan",
        );
    }
}

fn doctor_finds_two_clusters(subject: ServerUnderTest) {
    warnings::allow(causes::OTHER_CLUSTER);
    let Some(mut cluster) = TestCluster::new_unstarted(&[subject; 2], &[]) else {
        return;
    };
    let second = format!("--endpoints={}", cluster.endpoint(1));
    let alone = format!("={}", cluster.peer_url(0));
    cluster.replace_flags(0, &[&format!("--initial-cluster=n0{alone}")]);
    // etcd opens its client port only once it has a leader.
    if subject == Kvorum {
        // First, because it would not found its cluster beside a member that runs alone.
        cluster.launch(1);
        assert!(cluster.wait_for_log_line(1, "now serving", kvorum_e2e::grpc::LIMIT));
    }
    cluster.restart(0);
    if subject == Kvorum {
        let ids = "endpoint other-history";
        wait_for_findings(&cluster, &second, ids, 2, "serves nothing");
        cluster.kill(1);
        cluster.wipe_data(1);
    }
    // The same peer URL gives the same member and cluster IDs.
    cluster.set_advertised_peer_port(1, cluster.peer_port(0));
    cluster.replace_flags(1, &[&format!("--initial-cluster=n1{alone}")]);
    cluster.restart(1);
    wait_for_findings(&cluster, &second, "split", 2, "are separate clusters");
}

#[test]
fn doctor_recognizes_a_proxy() {
    let server = start_kvorum(&["--bcrypt-cost=4"]);
    for words in ["user add root:pass", "user add reader:pass", "auth enable"] {
        succeed(&mut etcdctl(&server.endpoint(), words));
    }
    let (_proxy, port) = start_grpc_proxy(&server.endpoint());
    for user in ["root", "reader"] {
        let words = format!("doctor --user={user}:pass --ignore=unstable,slow-writes");
        let output = run(&mut etcdctl(&format!("127.0.0.1:{port}"), &words));
        let text = &output.stdout;
        assert!(
            text.contains("is a proxy") && !text.contains("FAIL"),
            "{output:?}"
        );
    }
}

fn doctor_finds_a_filling_store_and_alarms(subject: ServerUnderTest) {
    warnings::allow(causes::ALARM);
    let Some(cluster) = TestCluster::start(&[subject], &["--quota-backend-bytes=1000000"]) else {
        return;
    };
    let connect = || RawGrpcConnection::open(cluster.client_port(0));
    let put = |bytes| block_on(async { connect().await?.put_value_of_size("key", bytes).await });
    for _ in 0..2 {
        put(460_000).expect("within the quota");
    }
    wait_for_findings(&cluster, "", "low-space", 1, "etcdctl du");
    put(500_000).expect_err("over the quota");
    wait_for_findings(
        &cluster,
        "",
        "no-space",
        2,
        "etcdctl compaction --physical 3 ",
    );
    let id = cluster.member_id_hex(0);
    let alarm = AlarmRequest {
        action: AlarmAction::Activate as i32,
        member_id: u64::from_str_radix(&id, 16).expect("an ID"),
        alarm: AlarmType::Corrupt as i32,
    };
    block_on(async {
        connect()
            .await?
            .call::<AlarmResponse>("etcdserverpb.Maintenance/Alarm", &alarm)
            .await
    })
    .expect("an alarm");
    wait_for_findings(
        &cluster,
        "",
        "corrupt no-space",
        2,
        &format!("member remove {id}"),
    );
    wait_for_findings(&cluster, "--ignore=[corrupt],No-Space", "", 0, "");
    let output = run(&mut etcdctl(&cluster.endpoint(0), "doctor -w json"));
    let json: Value = serde_json::from_str(&output.stdout).expect("JSON");
    let finding = &json["findings"][0];
    assert_eq!(
        [&finding["id"], &finding["severity"], &finding["member"]],
        ["corrupt", "fail", &id]
    );
}

#[test]
fn doctor_finds_mistakes_in_a_mixed_cluster() {
    let Some(mut cluster) =
        TestCluster::new_unstarted(&[Kvorum, Kvorum, Official3536, Official3536], &[])
    else {
        return;
    };
    cluster.add_flags(
        1,
        &[
            "--kvorum-dashboard=off",
            "--unsafe-no-fsync",
            "--election-timeout=2000",
        ],
    );
    cluster.add_flags(2, &["--quota-backend-bytes=104857600"]);
    cluster.launch_all();
    wait_for_findings(
        &cluster,
        "",
        "no-fsync even-voters versions quotas timeouts",
        1,
        "100 MiB (n2)",
    );
}

#[test]
fn doctor_finds_what_an_operator_forgot() {
    let Some(mut cluster) = TestCluster::start(&[Kvorum], &[]) else {
        return;
    };
    crate::runbooks::slow_stages::put_many_keys(&cluster, 10_000);
    cluster.add_flags(0, &["--force-new-cluster"]);
    cluster.restart(0);
    wait_for_findings(
        &cluster,
        "",
        "force-new-cluster no-compaction",
        1,
        "10001 revisions",
    );
    cluster.etcdctl_ok(&["compaction", "2"]);
    let learner = cluster.add_member(Kvorum, true).expect("Kvorum is built");
    cluster.launch(learner);
    wait_for_findings(
        &cluster,
        "",
        "force-new-cluster learner",
        1,
        "n1 is a learner",
    );
}

/// The member goes on following, over the connections that it opens itself.
#[test]
fn doctor_finds_stale_peer_url_in_any_endpoint_order() {
    let Some(mut cluster) = TestCluster::start(&[Kvorum; 3], &[]) else {
        return;
    };
    cluster.kill(2);
    let url = cluster.change_peer_port(2);
    cluster.restart(2);
    for order in [[1, 2], [2, 1]] {
        let endpoints = format!(
            "--endpoints={}",
            order.map(|it| cluster.endpoint(it)).join(",")
        );
        wait_for_findings(
            &cluster,
            &endpoints,
            "unreachable",
            2,
            "etcdctl member update",
        );
    }
    cluster.change_membership(&[
        "member",
        "update",
        &cluster.member_id_hex(2),
        "--peer-urls",
        &url,
    ]);
    wait_for_findings(&cluster, "", "", 0, "checks passed");
}

#[test]
fn doctor_finds_an_etcd_member_that_is_cut_off() {
    let Some(mut cluster) = TestCluster::new_unstarted(&[Official371; 3], &[]) else {
        return;
    };
    let network = FaultInjectingProxy::between_members(&mut cluster, 1);
    cluster.launch_all();
    network.isolate(&[0]);
    wait_for_findings(&cluster, "", "isolated", 2, "n0 is running, but cut off");
    network.partition_pair(1, 2);
    wait_for_findings(&cluster, "", "electing", 2, "There is no leader.");
}

#[test]
fn doctor_finds_a_small_and_a_hung_disk() {
    let Some(mut cluster) = TestCluster::new_unstarted(&[Kvorum; 3], &[]) else {
        return;
    };
    let Some(_disk) = SmallDisk::mount_for_member(
        &mut cluster,
        1,
        500 << 20,
        "doctor_finds_a_small_and_a_hung_disk",
    ) else {
        return;
    };
    cluster.launch_all();
    wait_for_findings(&cluster, "", "low-disk", 1, "The disk of n1 has");
    let Some(_hung) = HungDisk::of_process(cluster.pid(2)) else {
        return;
    };
    cluster.poll_until("a put", || {
        (cluster.etcdctl_on(0, &["put", "k", "v"]).code == Some(0)).then_some(())
    });
    wait_for_findings(
        &cluster,
        "--ignore=unreachable,isolated",
        "stalled-disk low-disk",
        2,
        "The disk of n2 has stalled.",
    );
}

#[test]
fn doctor_finds_a_member_short_of_memory() {
    let Some(cluster) = TestCluster::start(&[Kvorum], &["--kvorum-memory-limit=64Mi"]) else {
        return;
    };
    cluster.poll_until("the finding", || {
        let revision = cluster.endpoint_status(0)?.revision;
        // Keys stay in memory, unlike values. Near the limit, the puts are refused.
        for number in 0..8 {
            let key = format!("{revision}/{number}/{}", "x".repeat(500_000));
            let _ = block_on(async {
                RawGrpcConnection::open(cluster.client_port(0))
                    .await?
                    .put_value_of_size(&key, 0)
                    .await
            });
        }
        doctor(&cluster, "")
            .stdout
            .contains("[low-memory]")
            .then_some(())
    });
}

#[test]
fn doctor_shows_flags_and_requests_only_to_root() {
    let server = start_kvorum(&["--unsafe-no-fsync", "--bcrypt-cost=4"]);
    let endpoint = format!("127.0.0.1:{}", server.port());
    for words in ["user add root:pass", "user add ann:pass", "auth enable"] {
        succeed(&mut etcdctl(&endpoint, words));
    }
    for (words, code, text) in [
        ("--user=root:pass", 1, "[no-fsync]"),
        (
            "--user=ann:pass --ignore=open-peer-port",
            0,
            "(not logged in as root)",
        ),
        ("", 0, "(not logged in as root)"),
        ("--slow --user=root:pass", 0, " ms "),
        ("--slow --user=ann:pass", 2, "(not logged in as root)"),
        ("--user=root:wrong", 2, "authentication failed"),
        ("--ignore=fsync", 2, "unknown check \"fsync\""),
        ("--fix", 2, "unknown flag"),
    ] {
        let output = run(&mut etcdctl(&endpoint, &format!("doctor {words}")));
        let has_text = output.stdout.contains(text) || output.stderr.contains(text);
        assert!(has_text && output.code == Some(code), "{words}: {output:?}");
    }
}
