//! The learner changes nothing for the voters, even with settings that make other members act.

use kvorum_e2e::cluster::TestCluster;
use kvorum_e2e::http;
use kvorum_e2e::peers::ServerUnderTest;

use super::{
    FOR_LEARNER, attach, expect, printed, run_on_backup, wait_for_gauge, words, write,
    write_and_compact,
};

const MEDDLING: [&str; 5] = [
    "--quota-backend-bytes=100000",
    "--kvorum-compact-when-full=100ms",
    "--auto-compaction-retention=1s",
    "--kvorum-promote-learners",
    "--enable-v2",
];

pub(super) fn check(release: ServerUnderTest) -> Option<()> {
    let mut cluster = TestCluster::start(&[release], &["--strict-reconfig-check=false"])?;
    let learner = attach(&mut cluster, &MEDDLING);
    // The store outgrows the learner's quota.
    for _ in 0..4 {
        cluster.put("large", &"x".repeat(50_000));
    }
    wait_for_gauge(&cluster, "backup_revision", write(&cluster));
    let applied = || {
        cluster
            .poll_until("status", || cluster.endpoint_status(0))
            .applied
    };
    let before = applied();
    for command in [
        "put k v",
        "get k",
        "alarm list",
        "member list",
        "lease list",
        "compact 2",
    ] {
        let output = printed(&cluster.etcdctl_on(learner, &words(command)));
        assert!(output.contains(FOR_LEARNER), "{command}: {output}");
    }
    let port = cluster.client_port(learner);
    let v2_write = b"DELETE /v2/keys/k HTTP/1.0\r\nHost: localhost\r\n\r\n";
    http::send_raw_http(port, v2_write).expect("a response");
    assert_eq!(http::get(port, "/readyz").expect("a response").status, 503);
    assert_eq!(applied(), before);
    cluster.etcdctl_ok_on(0, &["get", "large", "--rev=2"]);
    assert_eq!(cluster.etcdctl_ok_on(0, &["alarm", "list"]), "");

    // etcd logs the addition before it refuses it.
    let url = format!("http://127.0.0.1:{}", kvorum_e2e::server::free_port());
    let add = format!("member add second --learner --peer-urls={url}");
    expect(&cluster, 0, &add, "too many learner");
    let members = expect(&cluster, 0, "member list", "true");
    wait_for_gauge(&cluster, "backup_revision", write(&cluster));
    assert_eq!(expect(&cluster, learner, "member list", "true"), members);
    cluster.restart(learner);
    assert_eq!(expect(&cluster, learner, "member list", "true"), members);
    wait_for_gauge(
        &cluster,
        "trial_matched_revision",
        write_and_compact(&cluster),
    );
    let verified = run_on_backup(&cluster, "verify");
    assert_eq!(verified.code, Some(0), "{verified:?}");

    expect(&cluster, 0, "member remove n1", "removed");
    assert!(cluster.wait_exit(learner).0.success());
    expect(&cluster, 0, &add, "added");
    Some(())
}
