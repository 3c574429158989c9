//! The tools work on the learner with the cluster's users, and its backup restores etcd.

use std::process::Command;

use kvorum_e2e::cluster::TestCluster;
use kvorum_e2e::http;
use kvorum_e2e::peers::{ServerUnderTest, kvorum_etcdctl_binary, third_party_file};
use kvorum_e2e::process::run_to_completion;
use serde_json::Value;

use super::{
    FOR_LEARNER, TIMEOUT, attach, backup_url, expect, printed, run_in, run_on_backup,
    wait_for_gauge, words, write,
};

const LEARNER: usize = 1;
const ROOT: &str = "--user=root:secret";
const ANN: &str = "--user=ann:secret";

pub(super) fn check(release: ServerUnderTest) -> Option<()> {
    let flags = [
        "--bcrypt-cost=4",
        "--snapshot-count=1",
        "--strict-reconfig-check=false",
    ];
    let mut cluster = TestCluster::start(&[release], &flags)?;
    // The voter forgets the log before its snapshot, as one does that has run for long.
    assert!(cluster.wait_for_log_line(0, "saved snapshot", TIMEOUT));
    cluster.terminate(0);
    cluster.restart(0);
    attach(&mut cluster, &[]);
    assert!(cluster.wait_for_log_line(0, "sending merged snapshot", TIMEOUT));
    for command in [
        "put /app/db first",
        "put /hidden/key v",
        "lease grant 600",
        "user add root:secret",
        "user add ann:secret",
        "role add app",
        "role grant-permission app readwrite /app/ --prefix",
        "user grant-role ann app",
        "auth enable",
    ] {
        cluster.etcdctl_ok_on(0, &words(command));
    }
    check_inspection(&cluster);
    check_undo(&cluster);
    check_restore(&cluster, release)
}

/// etcd has no ID for its history, so a gap would look like a restore.
#[test]
fn backup_with_a_gap_verifies_without_chain_flag() {
    let flags = ["--snapshot-count=1"];
    let Some(mut cluster) = TestCluster::start(&[ServerUnderTest::Official371], &flags) else {
        return;
    };
    attach(&mut cluster, &[]);
    cluster.poll_until("the mark", || {
        let found = run_in(&cluster, "find".as_ref(), "backup -name trial");
        (!found.stdout.is_empty()).then_some(())
    });
    cluster.kill(LEARNER);
    // The voter forgets the log before its snapshot when it restarts.
    for _ in 0..5 {
        write(&cluster);
    }
    cluster.terminate(0);
    cluster.restart(0);
    cluster.restart(LEARNER);
    wait_for_gauge(&cluster, "backup_revision", write(&cluster));
    let report = cluster.poll_until("a backup without a choice", || {
        Some(run_on_backup(&cluster, "verify")).filter(|it| it.code == Some(0))
    });
    assert!(
        printed(&report).contains("no chain can restore"),
        "{report:?}"
    );
}

#[test]
fn deleted_namespace_is_found_on_the_learner_and_in_its_backup() {
    let Some(mut cluster) = TestCluster::start(&[ServerUnderTest::Official371], &[]) else {
        return;
    };
    attach(&mut cluster, &[]);
    let key = "/registry/namespaces/shop";
    for time in ["null", r#""2027-01-02T03:04:05Z""#] {
        let value = format!(
            r#"{{"apiVersion":"v1","kind":"Namespace","metadata":{{"deletionTimestamp":{time}}}}}"#
        );
        cluster.etcdctl_ok_on(0, &["put", key, &value]);
    }
    cluster.etcdctl_ok_on(0, &["del", key]);
    wait_for_gauge(&cluster, "backup_revision", write(&cluster));
    let sources = [
        ("--from-endpoints", cluster.endpoint(LEARNER)),
        ("--from", backup_url(&cluster)),
    ];
    for (flag, source) in sources {
        let mut undo = Command::new(kvorum_etcdctl_binary());
        undo.args([
            "--endpoints",
            &cluster.endpoint(0),
            "undo",
            "--namespace=shop",
            flag,
            &source,
        ]);
        let plan = run_to_completion(undo.env("XDG_STATE_HOME", cluster.folder()), "", TIMEOUT);
        assert!(plan.stdout.contains("as it was at revision 2."), "{plan:?}");
    }
}

fn check_inspection(cluster: &TestCluster) {
    let hash = expect(cluster, 0, &format!("{ROOT} endpoint hashkv"), ", ");
    let hash = hash.split(", ").nth(1).expect("a hash");
    let all = expect(
        cluster,
        0,
        &format!("{ROOT} endpoint hashkv --cluster"),
        hash,
    );
    assert_eq!(all.matches(hash).count(), 2, "{all}");
    expect(cluster, 0, &format!("{ROOT} status"), "n1 has matched");

    let run = |user, command, text| expect(cluster, LEARNER, &format!("{user} {command}"), text);
    // The login waits for a read index, so the status has all entries.
    let applied = || {
        let status = run(ROOT, "endpoint status -w json", "raftIndex");
        let status: Value = serde_json::from_str(&status).expect("JSON");
        status[0]["Status"]["raftIndex"].as_u64().expect("an index")
    };
    // The tool also logs in to the voter, to ask it for times and authors.
    run(ANN, "history /app/db", "first");
    let before = applied();
    run(ANN, "history /hidden/key", "permission denied");
    run(ANN, "endpoint hashkv", "permission denied");
    run("", "du", "user name is empty");
    run("--user=ann:wrong", "du", "authentication failed");
    run(ROOT, "du /", "/hidden/");
    assert!(!run(ANN, "du /", "/app/").contains("/hidden/"));
    check_dashboard(cluster);
    // clientv3 would take the token to the voters, which do not know it.
    let refused =
        printed(&cluster.etcdctl_on(LEARNER, &[ANN, "get", "/app/db", "--consistency=s"]));
    assert!(refused.contains(FOR_LEARNER), "{refused}");
    assert_eq!(applied(), before);
}

fn check_dashboard(cluster: &TestCluster) {
    let call = |name: &str, header: &str, body: &str| {
        let request = format!(
            "POST /dashboard/api/{name} HTTP/1.1\r\nHost: localhost\r\nX-Kvorum-Dashboard: 1\r\n{header}\
             Connection: close\r\nContent-Length: {}\r\n\r\n{body}",
            body.len()
        );
        let response = http::send_raw_http(cluster.client_port(LEARNER), request.as_bytes());
        (response.and_then(|it| http::parse_response(&it))).expect("a response")
    };
    let [root, ann] = ["root", "ann"].map(|name| {
        let login = call(
            "login",
            "",
            &format!(r#"{{"name":"{name}","password":"secret"}}"#),
        );
        let login: Value = serde_json::from_str(&login.body).expect("JSON");
        format!(
            "Authorization: {}\r\n",
            login["token"].as_str().expect("a token")
        )
    });
    for (name, user, text) in [
        ("overview", &root, "n1 has matched the voters"),
        // Names are in Base64.
        ("users", &root, "YW5u"),
        ("leases", &root, "600"),
        ("users", &ann, "permission denied"),
    ] {
        let page = call(name, user, "{}");
        assert!(page.body.contains(text), "{name}: {page:?}");
    }
}

fn check_undo(cluster: &TestCluster) {
    let undo = |source: String| {
        let command = format!("{ANN} undo --prefix /app/ --to 3 {source}");
        let plan = expect(cluster, 0, &command, "Would restore 1 key");
        let (_, token) = plan.split_once("--confirm ").expect("a token");
        expect(
            cluster,
            0,
            &format!("{command} --confirm {token}"),
            "Restored 1 key",
        );
        expect(cluster, 0, &format!("{ANN} get /app/db"), "first");
    };
    cluster.etcdctl_ok_on(0, &[ANN, "del", "/app/db"]);
    expect(cluster, LEARNER, &format!("{ROOT} history /app/db"), "ann");
    undo(format!("--from-endpoints {}", cluster.endpoint(LEARNER)));
    cluster.etcdctl_ok_on(0, &[ANN, "del", "/app/db"]);
    cluster.etcdctl_ok_on(0, &[ROOT, "compact", "6"]);
    wait_for_gauge(cluster, "backup_revision", 6);
    undo(format!("--from {}", backup_url(cluster)));
    wait_for_gauge(cluster, "backup_revision", 7);
    wait_for_gauge(cluster, "trial_matched_revision", 6);
}

fn check_restore(cluster: &TestCluster, release: ServerUnderTest) -> Option<()> {
    let etcdutl = third_party_file(release.install_dir_name()?, "etcdutl")?;
    let advice = printed(&run_on_backup(cluster, "export --output saved.db"));
    let (_, options) = advice.split_once("flags, and with ").expect(&advice);
    let mut restored = TestCluster::new_unstarted(&[release; 3], &[])?;
    for member in 0..restored.size() {
        let arguments = format!(
            "snapshot restore saved.db --name n{member} --data-dir {} --initial-cluster {} \
             --initial-advertise-peer-urls {} {options}",
            restored.data_directory(member).display(),
            restored.initial_cluster_flag(),
            restored.peer_url(member)
        );
        let output = run_in(cluster, &etcdutl, &arguments);
        assert_eq!(output.code, Some(0), "{output:?}");
    }
    restored.launch_all();
    assert_eq!(
        restored.etcdctl_ok(&[ANN, "get", "/app/db"]),
        "/app/db\nfirst\n"
    );
    restored.etcdctl_ok(&[ANN, "put", "/app/db", "second"]);
    expect(
        &restored,
        0,
        &format!("{ANN} get /hidden/key"),
        "permission denied",
    );
    assert_eq!(
        restored
            .etcdctl_ok(&[ROOT, "member", "list"])
            .lines()
            .count(),
        3
    );
    Some(())
}
