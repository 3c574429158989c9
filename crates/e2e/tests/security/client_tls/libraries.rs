//! Tests that Go, Python, Node and Rust client libraries, logged in over TLS, survive token invalidation and
//! failover.
//!
//! Each program takes a lock on a lease, watches `/events` and prints `ready`. For each event it renews the lease, checks the
//! lock and prints one line. Its certificate names no user, so every call needs a valid token.

use std::path::Path;

use kvorum_e2e::certificates::TestCa;
use kvorum_e2e::cluster::TestCluster;
use kvorum_e2e::peers::{
    ServerUnderTest, client_sources_dir, kvorum_etcdctl_binary, third_party_file,
};
use kvorum_e2e::process::{BackgroundProcess, run_to_completion};

use super::{
    CLIENT_AUTH, ENABLE_AUTH, SERVER_FLAGS, TIMEOUT, as_strs, command_in_dir, expect_success,
    split_command_line,
};

const ROOT: &str = "--cacert={}/ca.pem --cert={}/root.pem --key={}/root.key";

fn start_client_programs(
    folder: &Path,
    endpoints: &[String],
) -> Option<[(&'static str, BackgroundProcess); 4]> {
    let go = command_in_dir(third_party_file("client-go", "failover")?, folder, "");
    let rust = command_in_dir(
        third_party_file("client-rust", "client")?,
        folder,
        "failover",
    );
    let mut python = command_in_dir(
        third_party_file("client-python-etcd3", "bin/python")?,
        folder,
        "-u",
    );
    python.arg(client_sources_dir().join("python/failover.py"));
    let mut node = command_in_dir("node", folder, "");
    node.arg(client_sources_dir().join("node/failover.js"));
    node.env(
        "NODE_PATH",
        third_party_file("client-node", "node_modules")?,
    );
    let all = [
        ("Go", go),
        ("Rust", rust),
        ("Python", python),
        ("Node", node),
    ];
    Some(all.map(|(name, mut program)| (name, BackgroundProcess::spawn(program.args(endpoints)))))
}

#[test]
fn client_libraries_survive_token_invalidation_and_failover() {
    let Some(mut cluster) = TestCluster::new_unstarted(&[ServerUnderTest::Kvorum; 3], &[]) else {
        return;
    };
    let folder = cluster.folder().to_owned();
    let ca = TestCa::new(&folder, "ca");
    for name in ["server", "client", "root"] {
        ca.issue_certificate(name, name, &["127.0.0.1", "localhost"]);
    }
    cluster.enable_client_tls(split_command_line(&folder, ROOT));
    let flags = split_command_line(
        &folder,
        &format!("{SERVER_FLAGS} {}", CLIENT_AUTH.join(" ")),
    );
    for member in 0..3 {
        cluster.add_flags(member, &as_strs(&flags));
    }
    cluster.launch_all();
    for line in ENABLE_AUTH {
        cluster.etcdctl_ok(&as_strs(&split_command_line(&folder, line)));
    }
    // After a linearizable read, a member knows that authentication is on.
    for member in 0..3 {
        cluster.etcdctl_ok_on(member, &["get", "/events"]);
    }
    let Some(programs) = start_client_programs(&folder, &cluster.endpoints()) else {
        return;
    };
    let expect = |line: &str| {
        for (name, program) in &programs {
            let found = program.wait_for_output_line(line, 0, 2 * TIMEOUT);
            assert!(
                found.is_some(),
                "{name}: no {line:?} in {:#?}",
                program.output_lines()
            );
        }
    };
    let announce = |cluster: &TestCluster, event: &str| {
        cluster.put("/events", event);
        expect(&format!("{event}: ttl 600, lock held true"));
    };
    expect("ready");
    announce(&cluster, "start");
    // Setting a password, even the same one, invalidates the user's tokens.
    let line = format!(
        "--endpoints={} --command-timeout=30s {ROOT} user passwd app --interactive=false",
        cluster.endpoint(0)
    );
    expect_success(run_to_completion(
        &mut command_in_dir(kvorum_etcdctl_binary(), &folder, &line),
        "secret\n",
        TIMEOUT,
    ));
    announce(&cluster, "new token");
    // Every member dies once as the leader, so every client loses its connection.
    for member in 0..3 {
        cluster.move_leader_to(member);
        cluster.kill(member);
        cluster.wait_for_leader();
        announce(&cluster, &format!("failover {member}"));
        cluster.restart(member);
    }
}
