//! Smoke tests of the load generator against Kvorum and official etcd. Performance is not checked.

use std::fs;
use std::process::Command;
use std::time::Duration;

use kvorum_client::{Client, Config, Tls, TlsOptions};
use kvorum_e2e::certificates::TestCertificates;
use kvorum_e2e::on_each_server;
use kvorum_e2e::peers::{self, ServerUnderTest};
use kvorum_e2e::process::{ProcessOutput, run_to_completion};
use kvorum_e2e::server::{SingleMemberServer, create_temp_dir};
use kvorum_e2e::warnings::{self, causes};
use serde_json::Value;

on_each_server!(every_workload_runs_with_tls_and_auth);

/// The benchmark workloads, each with flags that keep it small.
const WORKLOADS: [(&str, &[&str]); 13] = [
    ("range", &[]),
    ("txn", &[]),
    // These workloads count all keys, so they must run before those that add keys.
    ("list", &["--limit=20"]),
    ("page", &["--limit=7", "--serializable"]),
    ("mixed", &["--read-percent=30", "--threads=2"]),
    ("put", &[]),
    ("put", &["--rate=200"]),
    (
        "put",
        &["--value-bytes=1048576", "--key-bytes=100", "--in-flight=2"],
    ),
    ("churn", &[]),
    ("watch", &["--connections=3", "--watchers=20"]),
    ("put-watched", &["--watch-streams=3", "--watchers=20"]),
    ("lease-grant", &[]),
    ("keep-alive", &["--leases=2"]),
];

/// Many concurrent operations on one key guarantee conflicts.
const STM: (&str, &[&str]) = ("stm", &["--keys=1", "--in-flight=20"]);

const TIMEOUT: Duration = Duration::from_secs(600);

/// Retries with longer durations until `counter` is nonzero, which can take a while on a busy machine.
fn run_workload_until_counter_is_nonzero(
    server: &SingleMemberServer,
    name: &str,
    arguments: &[&str],
    counter: &str,
) -> Value {
    for seconds in ["0.2", "2", "20"] {
        let mut command = Command::new(peers::kvorum_bench_binary());
        command
            .args([name, "--endpoints", &server.endpoint(), "--json"])
            .args(["--warm-up", "0.05", "--seconds", seconds])
            .args(["--server-pids", &server.pid().to_string()])
            .args(arguments);
        if !arguments
            .iter()
            .any(|argument| argument.starts_with("--keys"))
        {
            command.arg("--keys=50");
        }
        if !arguments
            .iter()
            .any(|argument| argument.starts_with("--connections"))
        {
            command.arg("--connections=2");
        }
        let outcome = run_to_completion(&mut command, "", TIMEOUT);
        assert_eq!(outcome.code, Some(0), "{name}: {}", outcome.stderr);
        let report: Value = serde_json::from_str(&outcome.stdout).expect("JSON output");
        let run = &report["run"];
        assert_eq!(run["refused"], serde_json::json!({}), "{name}: {run}");
        if run[counter].as_u64() > Some(0) {
            return report;
        }
    }
    panic!("{name}: no {counter} in any window");
}

fn run_every_workload(server: &SingleMemberServer, flags: &[&str]) {
    for (name, arguments) in WORKLOADS {
        let report = run_workload_until_counter_is_nonzero(
            server,
            name,
            &[arguments, flags].concat(),
            "operations",
        );
        assert_eq!(report["load"]["kind"], name);
        assert_eq!(report["run"]["unanswered"], 0, "{name}");
        let memory = &report["run"]["server"]["memory"];
        assert!(
            memory["anonymous_bytes"].as_u64() > Some(0),
            "{name}: {memory}"
        );
    }
    let (name, arguments) = STM;
    run_workload_until_counter_is_nonzero(server, name, &[arguments, flags].concat(), "conflicts");
}

#[test]
fn every_benchmark_workload_runs_on_official_etcd() {
    if let Some(server) = SingleMemberServer::start(ServerUnderTest::Official351, &[]) {
        run_every_workload(&server, &[]);
    }
}

#[test]
fn every_benchmark_workload_runs_on_kvorum() {
    if let Some(server) = SingleMemberServer::start(ServerUnderTest::Kvorum, &[]) {
        run_every_workload(&server, &[]);
    }
}

/// The server requires both a client certificate and a password.
fn every_workload_runs_with_tls_and_auth(subject: ServerUnderTest) {
    warnings::allow(causes::USERS);
    let folder = create_temp_dir();
    let certificates = TestCertificates::new(&folder);
    let [ca, cert, key] =
        ["ca.pem", "client.pem", "client.key"].map(|name| certificates.path(name));
    let (own_cert, own_key) = (
        certificates.path("server.pem"),
        certificates.path("server.key"),
    );
    let flags = [
        ["--cert-file", &own_cert],
        ["--key-file", &own_key],
        ["--trusted-ca-file", &ca],
    ];
    let flags = [&flags.concat()[..], &["--client-cert-auth"]].concat();
    let Some(server) = SingleMemberServer::start_with_tls(subject, &flags) else {
        return;
    };
    let options = TlsOptions {
        ca_file: Some(ca.clone().into()),
        cert_file: Some(cert.clone().into()),
        key_file: Some(key.clone().into()),
        ..TlsOptions::default()
    };
    enable_authentication(&server, Tls::new(&options).expect("valid TLS files"));

    let paths = [["--cacert", &ca], ["--cert", &cert], ["--key", &key]].concat();
    let user = ["--user", "root:secret"];
    run_every_workload(&server, &[&paths[..], &user[..]].concat());
    let leases = ["--leases=5", "--lead=5"];
    let all = [&paths[..], &user[..], &leases[..]].concat();
    assert!(run_bench_expecting_success(&server, "expire", &all).contains("all 5 keys gone"));

    for (flags, expected_error) in [
        (&user[..], "invalid peer certificate"),
        (
            &[&user[..], &["--cacert", &ca]].concat(),
            "CertificateRequired",
        ),
        (
            &paths[..],
            "all benchmark requests failed: etcdserver: permission denied",
        ),
        (
            &[&paths[..], &["--user", "root:wrong"]].concat(),
            "authentication failed",
        ),
        (
            &["--user", "root"],
            "--user must have the form name:password",
        ),
        (&["--cert", &cert], "must both be present"),
    ] {
        let outcome = try_run_bench(&server, "put", flags);
        assert_eq!(outcome.code, Some(1), "{flags:?}: {}", outcome.stdout);
        assert!(
            outcome.stderr.contains(expected_error),
            "{flags:?}: {}",
            outcome.stderr
        );
    }
    fs::remove_dir_all(&folder).expect("the directory exists");
}

/// Creates the user `root` with the password `secret`, then enables authentication.
fn enable_authentication(server: &SingleMemberServer, tls: Tls) {
    let mut config = Config::new([server.endpoint()]);
    config.tls = Some(tls);
    let client = Client::new(&config)
        .expect("a client")
        .with_timeout(TIMEOUT);
    let runtime = tokio::runtime::Runtime::new().expect("a runtime");
    runtime.block_on(async {
        client
            .user_add("root", Some("secret"))
            .await
            .expect("a user");
        client.role_add("root").await.expect("a role");
        let granted = client.user_grant_role("root", "root").await;
        granted.expect("a grant");
        client.auth_enable().await.expect("authentication");
    });
}

fn try_run_bench(server: &SingleMemberServer, name: &str, flags: &[&str]) -> ProcessOutput {
    let mut command = Command::new(peers::kvorum_bench_binary());
    command.args([name, "--seconds=1", "--endpoints", &server.endpoint()]);
    run_to_completion(command.args(flags), "", TIMEOUT)
}

fn run_bench_expecting_success(server: &SingleMemberServer, name: &str, flags: &[&str]) -> String {
    let outcome = try_run_bench(server, name, flags);
    assert_eq!(outcome.code, Some(0), "{name}: {}", outcome.stderr);
    outcome.stdout
}

#[test]
fn unexpected_responses_fail_the_benchmark() {
    let Some(server) = SingleMemberServer::start(ServerUnderTest::Kvorum, &[]) else {
        return;
    };
    for (name, expected_error) in [
        ("range", "expected one key, got 0 with count 0"),
        (
            "list",
            "listing the benchmark keys returned 0 of 0 keys, expected 10 of 10",
        ),
        (
            "txn",
            "unexpected result of a compare-and-put transaction: succeeded false",
        ),
    ] {
        let mut command = Command::new(peers::kvorum_bench_binary());
        command.args([
            name,
            "--no-fill",
            "--keys=10",
            "--endpoints",
            &server.endpoint(),
        ]);
        let outcome = run_to_completion(&mut command, "", TIMEOUT);
        assert_eq!(outcome.code, Some(1), "{name}: {}", outcome.stdout);
        assert!(
            outcome.stderr.contains(expected_error),
            "{name}: {}",
            outcome.stderr
        );
    }
}

/// Runs the scenarios with minimal data and checks that the report covers each of them.
fn smoke_test_scenarios(
    a: ServerUnderTest,
    b: Option<ServerUnderTest>,
    scenarios: &str,
) -> Option<Value> {
    smoke_test_with_flags(a, b, scenarios, &[]).map(|(raw, _)| raw)
}

/// Returns the raw results and the report.
fn smoke_test_with_flags(
    a: ServerUnderTest,
    b: Option<ServerUnderTest>,
    scenarios: &str,
    flags: &[&str],
) -> Option<(Value, String)> {
    let a = a.etcd_binary()?;
    let folder = create_temp_dir();
    let b = match b.map(ServerUnderTest::etcd_binary) {
        None => "none".into(),
        Some(b) => b?,
    };
    let mut command = Command::new(peers::kvorum_bench_binary());
    command
        .args([
            "compare",
            "--smoke",
            "--name=smoke",
            "--scenarios",
            scenarios,
        ])
        .args(["--note", "Only a test."])
        .args(flags)
        // The default path of the Go programs is relative to the workspace.
        .current_dir(concat!(env!("CARGO_MANIFEST_DIR"), "/../.."))
        .arg("--a")
        .arg(a)
        .arg("--b")
        .arg(b)
        .arg("--out")
        .arg(&folder)
        .arg("--directory")
        .arg(&folder);
    let outcome = run_to_completion(&mut command, "", TIMEOUT);
    let output = format!("{}\n{}", outcome.stdout, outcome.stderr);
    assert_eq!(outcome.code, Some(0), "{output}");
    let page = fs::read_to_string(folder.join("smoke.md")).expect("the report");
    assert_eq!(outcome.stdout, page);
    let raw = fs::read_to_string(folder.join("smoke.json")).expect("raw results");
    let raw: Value = serde_json::from_str(&raw).expect("raw results are JSON");
    for name in scenarios.split(',').filter(|name| !name.contains('*')) {
        let turns = raw["turns"].as_array().expect("turns");
        assert!(turns.iter().any(|turn| turn["scenario"] == name), "{name}");
        assert!(page.contains(&format!("| `{name}` |")), "{name} in {page}");
    }
    for chart in page.lines().filter_map(|line| line.strip_prefix("![")) {
        let (_, file) = chart.split_once("](").expect("a Markdown image");
        let chart = fs::read_to_string(folder.join(file.trim_end_matches(')')));
        assert!(chart.expect("a chart").ends_with("</svg>\n"), "{file}");
    }
    fs::remove_dir_all(&folder).expect("the directory exists");
    Some((raw, page))
}

mod full_tier {
    use kvorum_e2e::peers::{ServerUnderTest, third_party_file};

    #[test]
    fn bench_compare_times_every_feature_and_condition() {
        if third_party_file("client-go", "slowdisk").is_none() {
            return;
        }
        let groups = "stall-*,sites-*,grpc-*,gateway-*,pages-*,v2-*,proxy-*,client-*,etcdctl-*,etcdutl-*,server-*,k8s-*,join-*";
        let Some(raw) = super::smoke_test_features(groups) else {
            return;
        };
        for turn in raw["turns"].as_array().expect("turns") {
            // No put can do with less than one round trip to another member.
            if turn["scenario"] == "sites-put-leader" {
                assert!(
                    turn["outcome"]["figures"]["mean"].as_f64() > Some(0.5),
                    "{turn}"
                );
            }
        }
    }

    #[test]
    fn bench_compare_reads_objects_beside_go() {
        let Some(program) = third_party_file("client-apiserver", "objects") else {
            return;
        };
        let flag = format!("--go-programs={}", program.with_file_name("").display());
        let scenarios = "objects-small,objects-burden";
        let found =
            super::smoke_test_with_flags(ServerUnderTest::Kvorum, None, scenarios, &[&flag]);
        let (raw, _) = found.expect("Kvorum is built");
        for (turn, name) in [
            (0, "yaml"),
            (0, "go"),
            (0, "key"),
            (1, "history"),
            (1, "list_memory"),
        ] {
            let figures = &raw["turns"][turn]["outcome"]["figures"];
            assert!(figures[name].as_f64() > Some(0.0), "{name}: {figures}");
        }
    }
}

#[test]
fn bench_compare_times_every_wait_at_two_sizes() {
    let official = ServerUnderTest::Official371;
    let Some(etcd) = official.etcd_binary() else {
        return;
    };
    let scenarios =
        "waits-large-snapshot,waits-large-switch,waits-large-backup,waits-small-snapshot";
    let flag = format!("--etcd={}", etcd.display());
    let (raw, page) =
        smoke_test_with_flags(ServerUnderTest::Kvorum, Some(official), scenarios, &[&flag])
            .expect("both servers are built");
    let snapshot = "save save_official save_memory restore start join join_memory restart";
    // Kvorum has the even turns.
    for (turn, names) in [
        (0_usize, snapshot),
        (1, snapshot),
        (2, "takeover takeover_memory migrate start"),
        (4, "restore restore_memory writes"),
        (6, snapshot),
        (7, snapshot),
    ] {
        let figures = &raw["turns"][turn]["outcome"]["figures"];
        for name in names.split(' ').chain(["copy", "floor", "megabytes"]) {
            for figure in [&figures[name], &figures[format!("{name}_tenth")]] {
                assert!(figure.as_f64() > Some(0.0), "{turn}, {name}: {figures}");
            }
        }
    }
    let figures = &raw["turns"][0]["outcome"]["figures"];
    assert_eq!(figures["keys"], 2100.0);
    assert_eq!(figures["keys_tenth"], 300.0);
    let row = page.lines().find(|it| it.starts_with("| restart |"));
    assert!(row.is_some_and(|it| !it.contains(" - ")), "{page}");
}

#[test]
fn kubernetes_load_loses_nothing_through_its_faults() {
    let raw = smoke_test_scenarios(ServerUnderTest::Kvorum, None, "kubernetes-faults");
    let figures = &raw.expect("Kvorum is built")["turns"][0]["outcome"]["figures"];
    for name in ["lost", "missed", "kills"] {
        assert_eq!(figures[name], 0.0, "{name}: {figures}");
    }
    assert!(figures["p99"].as_f64() > Some(0.0), "{figures}");
}

#[test]
fn bench_compare_repeats_kubernetes_faults_and_reports_trends() {
    let (raw, _) = smoke_test_with_flags(
        ServerUnderTest::Kvorum,
        None,
        "kubernetes-faults",
        &["--passes=3"],
    )
    .expect("Kvorum is built");
    let figures = &raw["turns"][0]["outcome"]["figures"];
    for name in ["lost", "missed", "kills"] {
        assert_eq!(figures[name], 0.0, "{name}: {figures}");
    }
    for name in ["memory_trend", "spared_memory_trend", "disk_trend"] {
        assert!(figures[name].as_f64() > Some(0.0), "{name}: {figures}");
    }
}

#[test]
fn bench_compare_runs_servers_together_and_enforces_the_cpu_ratio() {
    let server = ServerUnderTest::Kvorum.etcd_binary().expect("it is built");
    for (limit, code) in [("1000", 0), ("0.001", 1)] {
        let mut command = Command::new(peers::kvorum_bench_binary());
        command
            .args(["compare", "--smoke", "--scenarios=range", "--seconds=2"])
            .args(["--together", "--cpu-ratio-max", limit])
            .arg("--a")
            .arg(&server)
            .arg("--b")
            .arg(&server);
        let outcome = run_to_completion(&mut command, "", TIMEOUT);
        assert_eq!(outcome.code, Some(code), "{}", outcome.stderr);
        assert_eq!(outcome.stderr.contains("times B's in: range"), code == 1);
        assert!(
            outcome.stdout.contains("A/B within a round"),
            "{}",
            outcome.stdout
        );
    }
}

#[test]
fn bench_compare_command_runs_basic_scenarios() {
    let scenarios = "put,put-steady,page,watch-streams,watch-streams-floor,put-watched,watchers-memory,mass-expiry,idle";
    smoke_test_scenarios(
        ServerUnderTest::Kvorum,
        Some(ServerUnderTest::Official351),
        scenarios,
    );
}

#[test]
fn bench_compare_command_runs_tls_and_auth_scenarios() {
    let scenarios = "tls-put,tls-range,tls-handshake,put-user";
    smoke_test_scenarios(
        ServerUnderTest::Kvorum,
        Some(ServerUnderTest::Official371),
        scenarios,
    );
}

#[test]
fn bench_compare_command_runs_large_data_scenarios() {
    let scenarios =
        "memory,list-wide,page-wide,snapshot,restart,put-compaction,put-snapshot,put-reclaim,churn";
    smoke_test_scenarios(
        ServerUnderTest::Kvorum,
        Some(ServerUnderTest::Official351),
        scenarios,
    );
}

#[test]
fn bench_compare_command_runs_json_gateway_scenarios() {
    smoke_test_scenarios(
        ServerUnderTest::Kvorum,
        Some(ServerUnderTest::Official371),
        "json-put,json-range,json-list",
    );
}

/// The rows of one store, through each interface. The full tier runs all rows.
#[test]
fn bench_compare_times_features_beside_etcd_or_a_floor() {
    let rows = "grpc-hashkv-small,gateway-list-small,client-diff-small,etcdctl-get-fields-small,etcdctl-export-small,\
        etcdutl-snapshot-status-small,proxy-grpc-list-small,v2-list-small";
    if let Some(raw) = smoke_test_features(rows) {
        assert_eq!(raw["scenarios"].as_array().map(Vec::len), Some(8));
    }
}

/// Checks that each row has its time, and something to compare it with.
fn smoke_test_features(scenarios: &str) -> Option<Value> {
    let etcd = ServerUnderTest::Official371.etcd_binary()?;
    let v2_etcd = ServerUnderTest::Official3423.etcd_binary()?;
    let flags = [
        format!("--etcd={}", etcd.display()),
        format!("--v2-etcd={}", v2_etcd.display()),
    ];
    let official = Some(ServerUnderTest::Official371);
    let (raw, page) = smoke_test_with_flags(
        ServerUnderTest::Kvorum,
        official,
        scenarios,
        &[&flags[0], &flags[1]],
    )?;
    assert!(page.contains("These five rows are the worst"), "{page}");
    assert!(!page.contains("nothing to compare with"), "{page}");
    Some(raw)
}

#[test]
fn bench_compare_command_runs_cluster_scenarios() {
    let scenarios = "cluster-put,leader-kill,leader-term,member-join,member-join-gb";
    smoke_test_scenarios(
        ServerUnderTest::Kvorum,
        Some(ServerUnderTest::Official351),
        scenarios,
    );
}

#[test]
fn bench_compare_command_runs_tls_cluster_lease_and_watch_cache_scenarios() {
    smoke_test_scenarios(
        ServerUnderTest::Kvorum,
        Some(ServerUnderTest::Official371),
        "cluster-tls-put-all,cluster-tls-put-sequential,leases-memory,watch-cache,control-plane-idle",
    );
}

#[test]
fn bench_compare_command_runs_scenarios_of_our_own_features() {
    let scenarios = "insight-top-client,insight-top-key,insight-audit,repair-recover,scale-tenth,scale-half,scale-full,compaction-cost";
    smoke_test_scenarios(ServerUnderTest::Kvorum, None, scenarios);
}

#[test]
fn bench_compare_command_runs_clientv3_scenarios() {
    if peers::third_party_file("client-go", "load").is_some() {
        smoke_test_scenarios(
            ServerUnderTest::Kvorum,
            Some(ServerUnderTest::Official371),
            "clientv3-put-steady,clientv3-put-floor,clientv3-get-steady,clientv3-put,clientv3-get,clientv3-kubernetes,clientv3-kubernetes-cloud,replica-watchers,follower-leases-2-tls",
        );
    }
}

#[test]
fn clientv3_generator_fails_on_unexpected_responses() {
    let Some(program) = peers::third_party_file("client-go", "load") else {
        return;
    };
    let Some(server) = SingleMemberServer::start(ServerUnderTest::Kvorum, &[]) else {
        return;
    };
    // The first run leaves keys that the others do not expect.
    for (load, prefix, code, expected_error) in [
        ("get", "/pods/other", 0, ""),
        ("get", "/pods/other", 1, "compare-and-put failed"),
        ("kubernetes", "/", 1, "a page has 10 of 10 pods"),
    ] {
        let mut command = Command::new(&program);
        command
            .args(["--load", load, "--prefix", prefix, "--keys=5", "--rate=100"])
            .args(["--endpoints", &server.endpoint()]);
        let outcome = run_to_completion(&mut command, "0 50000000\n", TIMEOUT);
        assert_eq!(outcome.code, Some(code), "{}", outcome.stderr);
        assert!(
            outcome.stderr.contains(expected_error),
            "{}",
            outcome.stderr
        );
    }
}

/// Runs overload scenarios at a small scale, and returns each round's scenario and figures.
fn run_overload_scenarios(subject: ServerUnderTest, arguments: &[&str]) -> Vec<(String, Value)> {
    let Some(binary) = subject.etcd_binary() else {
        return Vec::new();
    };
    let folder = create_temp_dir();
    let mut command = Command::new(peers::kvorum_bench_binary());
    command
        .args(["compare", "--smoke", "--name=smoke", "--b=none"])
        .args(arguments)
        .arg("--a")
        .arg(binary)
        .arg("--out")
        .arg(&folder);
    let outcome = run_to_completion(&mut command, "", TIMEOUT);
    assert_eq!(outcome.code, Some(0), "{}", outcome.stderr);
    assert!(outcome.stdout.contains("## Overload"), "{}", outcome.stdout);
    let raw = fs::read(folder.join("smoke.json")).expect("raw results");
    let raw: Value = serde_json::from_slice(&raw).expect("raw results are JSON");
    fs::remove_dir_all(&folder).expect("the directory exists");
    let rounds = raw["turns"].as_array().expect("turns").iter();
    rounds
        .map(|round| {
            (
                round["scenario"].to_string(),
                round["outcome"]["figures"].clone(),
            )
        })
        .collect()
}

#[test]
fn bench_compare_command_runs_overload_scenarios() {
    let rounds = run_overload_scenarios(
        ServerUnderTest::Kvorum,
        &["--scenarios=overload-*,growth-*"],
    );
    assert_eq!(rounds.len(), 24);
    for (name, figures) in rounds {
        let (zero, positive) = match name.contains("growth") {
            true => ("stopped", "many_cpu_ms"),
            false => ("kills", "put_gap_s"),
        };
        assert_eq!(figures[zero], 0.0, "{name}: {figures}");
        assert!(figures[positive].as_f64() > Some(0.0), "{name}: {figures}");
    }
}

#[test]
fn bench_compare_kills_members_over_the_memory_limit() {
    // Kvorum would refuse to work with so little memory, but etcd tries.
    let rounds = run_overload_scenarios(
        ServerUnderTest::Official371,
        &["--scenarios=overload-idle-tls", "--memory-limit-mib=1"],
    );
    for (_, figures) in rounds {
        assert_eq!(figures["kills"], 3.0, "{figures}");
        assert_eq!(figures["lost_leases"], 1.0, "{figures}");
    }
}

#[test]
fn bench_floor_command_reports_every_floor_and_removes_its_files() {
    let folder = create_temp_dir();
    let mut command = Command::new(peers::kvorum_bench_binary());
    command
        .args(["floor", "--rounds=1", "--warm-up=0", "--seconds=0.1"])
        .arg("--directory")
        .arg(&folder);
    let outcome = run_to_completion(&mut command, "", TIMEOUT);
    assert_eq!(outcome.code, Some(0), "{}", outcome.stderr);
    for name in [
        "echo-range",
        "echo-put",
        "durable",
        "replicated",
        "replicated-steady",
        "fan-out",
    ] {
        assert!(outcome.stdout.contains(&format!("| {name} |")), "{name}");
    }
    fs::remove_dir(&folder).expect("the directory is empty");
}
