//! Client libraries for Go, Python, Node and Rust over TLS, as a user.
//!
//! Each program takes a lock on a lease, watches `/events` and prints `ready`. For each event it renews the lease, checks the
//! lock and prints one line. Its certificate names no user, so every call needs a valid token.

use std::path::Path;

use kvorum_e2e::certificates::Authority;
use kvorum_e2e::cluster::Cluster;
use kvorum_e2e::peers::{Subject, clients, etcdctl, peer};
use kvorum_e2e::process::{Process, run};

use super::{CLIENT_AUTH, ENABLE_AUTH, LIMIT, SERVER, command, stdout, strs, words};

const ROOT: &str = "--cacert={}/ca.pem --cert={}/root.pem --key={}/root.key";

fn start_programs(folder: &Path, endpoints: &[String]) -> Option<[(&'static str, Process); 4]> {
    let go = command(peer("client-go", "failover")?, folder, "");
    let rust = command(peer("client-rust", "client")?, folder, "failover");
    let mut python = command(peer("client-python-etcd3", "bin/python")?, folder, "-u");
    python.arg(clients().join("python/failover.py"));
    let mut node = command("node", folder, "");
    node.arg(clients().join("node/failover.js"));
    node.env("NODE_PATH", peer("client-node", "node_modules")?);
    let all = [
        ("Go", go),
        ("Rust", rust),
        ("Python", python),
        ("Node", node),
    ];
    Some(all.map(|(name, mut program)| (name, Process::spawn(program.args(endpoints)))))
}

#[test]
fn libraries_keep_watch_lease_and_lock_through_new_tokens_and_failovers() {
    let Some(mut cluster) = Cluster::prepare(&[Subject::Kvorum; 3], &[]) else {
        return;
    };
    let folder = cluster.folder().to_owned();
    let ca = Authority::new(&folder, "ca");
    for name in ["server", "client", "root"] {
        ca.issue(name, name, &["127.0.0.1"]);
    }
    cluster.secure_clients(words(&folder, ROOT));
    let flags = words(&folder, &format!("{SERVER} {}", CLIENT_AUTH.join(" ")));
    for member in 0..3 {
        cluster.add_flags(member, &strs(&flags));
    }
    cluster.launch_all();
    for line in ENABLE_AUTH {
        cluster.must(&strs(&words(&folder, line)));
    }
    // After a linearizable read, a member knows that authentication is on.
    for member in 0..3 {
        cluster.must_on(member, &["get", "/events"]);
    }
    let Some(programs) = start_programs(&folder, &cluster.endpoints()) else {
        return;
    };
    let expect = |line: &str| {
        for (name, program) in &programs {
            let found = program.wait_for(line, 0, 2 * LIMIT);
            assert!(
                found.is_some(),
                "{name}: no {line:?} in {:#?}",
                program.lines()
            );
        }
    };
    let announce = |cluster: &Cluster, event: &str| {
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
    stdout(run(
        &mut command(etcdctl(), &folder, &line),
        "secret\n",
        LIMIT,
    ));
    announce(&cluster, "new token");
    // Every member dies once as the leader, so every client loses its connection.
    for member in 0..3 {
        cluster.have_lead(member);
        cluster.kill(member);
        cluster.leader();
        announce(&cluster, &format!("failover {member}"));
        cluster.restart(member);
    }
}
