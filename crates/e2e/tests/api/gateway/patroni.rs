//! Tests that Patroni can fail over between two PostgreSQL servers through the JSON gateways of three
//! members.

use std::fs;
use std::os::unix::fs::chown;
use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use kvorum_e2e::cluster::TestCluster;
use kvorum_e2e::peers::{ServerUnderTest, third_party_file};
use kvorum_e2e::process::{BackgroundProcess, run_to_completion};
use kvorum_e2e::server::free_port;
use kvorum_e2e::{folder, http};
use rustix::process::{Pid, Signal, geteuid, kill_process};
use serde_json::json;

/// PostgreSQL refuses to run as root.
const NOBODY: u32 = 65534;

const TIMEOUT: Duration = Duration::from_secs(180);

#[test]
fn patroni_fails_over_while_one_etcd_member_is_down() {
    let (Some(packages), Some(postgresql)) = (
        third_party_file("patroni", "packages"),
        third_party_file("patroni", "postgresql"),
    ) else {
        return;
    };
    let Some(mut cluster) = TestCluster::start(&[ServerUnderTest::Kvorum; 3], &[]) else {
        return;
    };
    // The source tree may be unreadable for the user `nobody`.
    folder::copy_recursively(&packages, &cluster.folder().join("packages"));
    let postgresql = postgresql.canonicalize().unwrap();
    let mut nodes = ["one", "two"].map(|name| PatroniNode::start(name, &cluster, &postgresql));
    for node in &nodes {
        node.wait_for_log("no action. I am", 0);
    }
    let leader = cluster.poll_until("primary", || nodes.iter().position(PatroniNode::is_primary));
    nodes.swap(0, leader);
    let [primary, replica] = nodes;
    cluster.poll_until("write", || {
        primary.run_sql("create table if not exists t as select 1 as n")
    });
    cluster.poll_until("replicated write", || replica.run_sql("select n from t"));

    let logged = replica.patroni.output_lines().len();
    cluster.kill(cluster.wait_for_leader());
    drop(primary);

    // The old primary's lease has to expire first.
    replica.wait_for_log("the leader with the lock", logged);
    cluster.poll_until("write after the failover", || {
        replica.run_sql("insert into t values (2)")
    });
    assert_eq!(
        replica
            .run_sql("select distinct n from t order by n")
            .unwrap(),
        "1\n2\n"
    );
    cluster.poll_until("new leader key", || {
        let leader = cluster.etcdctl(&["get", "/service/test/leader", "--print-value-only"]);
        (leader.stdout.trim() == replica.name).then_some(())
    });
}

/// Patroni and its PostgreSQL server. Dropping it crashes both.
struct PatroniNode {
    name: &'static str,
    patroni: BackgroundProcess,
    data: PathBuf,
    psql: PathBuf,
    api_port: u16,
    sql_port: u16,
}

impl PatroniNode {
    fn start(name: &'static str, cluster: &TestCluster, postgresql: &Path) -> Self {
        let home = cluster.folder().join(name);
        let data = home.join("data");
        let (api_port, sql_port) = (free_port(), free_port());
        let [api, sql] = [api_port, sql_port].map(|port| format!("127.0.0.1:{port}"));
        let config = json!({
            "scope": "test",
            "name": name,
            "etcd3": { "hosts": ([0, 1, 2].map(|member| cluster.client_address(member).to_string())) },
            "restapi": { "listen": api, "connect_address": api },
            "watchdog": { "mode": "off" },
            "bootstrap": {
                // The shortest TTL that Patroni allows.
                "dcs": { "ttl": 20, "loop_wait": 1, "retry_timeout": 9 },
                "initdb": ["no-sync", { "auth": "trust" }, { "encoding": "UTF8" }],
            },
            "postgresql": {
                "listen": sql,
                "connect_address": sql,
                "data_dir": data,
                "bin_dir": postgresql,
                "pgpass": home.join("pgpass"),
                "basebackup": ["no-sync", { "checkpoint": "fast" }],
                "authentication": {
                    "superuser": { "username": "postgres" },
                    "replication": { "username": "replicator" },
                },
                "parameters": { "unix_socket_directories": home, "shared_buffers": "8MB", "fsync": "off" },
            },
        });
        fs::create_dir(&home).expect("a directory");
        fs::write(home.join("patroni.yml"), config.to_string()).expect("a file");
        let mut command = Command::new("/usr/bin/python3");
        command
            .args(["-m", "patroni", "patroni.yml"])
            .current_dir(&home)
            .env_clear()
            .env("PATH", "/usr/bin:/bin")
            .env("PYTHONPATH", cluster.folder().join("packages"));
        if geteuid().is_root() {
            chown(&home, Some(NOBODY), Some(NOBODY)).expect("a new owner");
            command.uid(NOBODY).gid(NOBODY);
        }
        Self {
            name,
            patroni: BackgroundProcess::spawn(&mut command),
            data,
            psql: postgresql.join("psql"),
            api_port,
            sql_port,
        }
    }

    fn wait_for_log(&self, text: &str, from: usize) {
        let found = self.patroni.wait_for_output_line(text, from, TIMEOUT);
        assert!(found.is_some(), "{} did not log {text:?}", self.name);
    }

    fn is_primary(&self) -> bool {
        http::get(self.api_port, "/primary").is_ok_and(|page| page.status == 200)
    }

    /// The rows that a statement returns, or `None` if it fails.
    fn run_sql(&self, statement: &str) -> Option<String> {
        let url = format!("postgresql://postgres@127.0.0.1:{}/postgres", self.sql_port);
        let outcome = run_to_completion(
            Command::new(&self.psql).args(["-XAtc", statement, &url]),
            "",
            TIMEOUT,
        );
        (outcome.code == Some(0)).then_some(outcome.stdout)
    }
}

impl Drop for PatroniNode {
    fn drop(&mut self) {
        self.patroni.kill();
        let file = fs::read_to_string(self.data.join("postmaster.pid")).unwrap_or_default();
        let pid = file
            .lines()
            .next()
            .and_then(|line| line.parse::<i32>().ok());
        // The PID file holds a negative number during initdb.
        if let Some(postmaster) = pid.and_then(|pid| Pid::from_raw(pid.abs())) {
            // An immediate shutdown, which also ends the child processes.
            let _ = kill_process(postmaster, Signal::QUIT);
        }
        // Patroni's output pipe reaches EOF only when PostgreSQL has closed it too.
        self.patroni.wait_exit(TIMEOUT);
        if std::thread::panicking() {
            eprintln!(
                "--- {}\n{}",
                self.name,
                self.patroni.output_lines().join("\n")
            );
        }
    }
}
