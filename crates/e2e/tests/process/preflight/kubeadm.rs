//! Switches a cluster that kubeadm set up with etcd 3.5.1 to Kvorum, by changing only the binary.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::thread::{self, JoinHandle};
use std::time::Duration;

use kvorum_client::{Client, Config, Tls, TlsOptions};
use kvorum_e2e::certificates::TestCa;
use kvorum_e2e::cluster::TestCluster;
use kvorum_e2e::grpc::block_on;
use kvorum_e2e::http;
use kvorum_e2e::machine_time::StallTolerantStopwatch;
use kvorum_e2e::peers::ServerUnderTest;
use kvorum_e2e::server::free_port;
use kvorum_proto::etcdserverpb::{PutRequest, RangeRequest};

use crate::preflight::report::{Report, check_command_for_process};

/// The flags of kubeadm 1.23 to 1.25 that are the same on all nodes. `TestCluster` adds the name, the data
/// directory, the initial cluster and most URLs.
///
/// Source: kubernetes/kubernetes `cmd/kubeadm/app/phases/etcd/local.go` (`getEtcdCommand`).
const FLAGS: &str = "--cert-file=server.pem --client-cert-auth=true --experimental-initial-corrupt-check=true
    --experimental-watch-progress-notify-interval=5s --key-file=server.key --peer-cert-file=peer.pem
    --peer-client-cert-auth=true --peer-key-file=peer.key --peer-trusted-ca-file=ca.pem --snapshot-count=10000
    --trusted-ca-file=ca.pem";

/// kubeadm's liveness and startup probes for these releases.
const PROBES: [&str; 3] = [
    "/health",
    "/health?exclude=NOSPACE&serializable=true",
    "/health?serializable=false",
];

const WRITERS: usize = 3;
/// How many writes the cluster must acknowledge in each phase of the switch.
const WRITES_PER_PHASE: u64 = 100;
/// The longest time that a writer may be without service: a request timeout and a few elections.
const OUTAGE_MAX: Duration = Duration::from_secs(15);

#[derive(Default)]
struct Load {
    acknowledged: AtomicU64,
    is_over: AtomicBool,
}

/// Writes new keys and reads each back. Like the API server, it repeats calls that fail. Returns the longest time
/// that one key took.
fn spawn_writer(config: Config, writer: usize, load: Arc<Load>) -> JoinHandle<Duration> {
    thread::spawn(move || {
        block_on(async {
            let client = Client::new(&config)
                .expect("a client")
                .with_timeout(Duration::from_secs(2));
            let (mut number, mut longest) = (0, Duration::ZERO);
            let mut stopwatch = StallTolerantStopwatch::start();
            while !load.is_over.load(Ordering::Relaxed) {
                tokio::time::sleep(Duration::from_millis(5)).await;
                let key = format!("/registry/{writer}/{number}");
                let put = PutRequest {
                    key: key.clone().into(),
                    value: "v".into(),
                    ..PutRequest::default()
                };
                let range = RangeRequest {
                    key: put.key.clone(),
                    ..RangeRequest::default()
                };
                if client.put(&put).await.is_ok()
                    && let Ok(read) = client.range(&range).await
                {
                    assert_eq!(read.count, 1, "{key} was acknowledged, but is missing");
                    number += 1;
                    load.acknowledged.fetch_add(1, Ordering::Relaxed);
                    longest = longest.max(stopwatch.elapsed());
                    stopwatch = StallTolerantStopwatch::start();
                }
            }
            longest.max(stopwatch.elapsed())
        })
    })
}

/// Starts one node as `kubeadm init` or `kubeadm join` does, and returns its metrics port.
fn start_node(cluster: &mut TestCluster, member: usize) -> u16 {
    let metrics = free_port();
    let clients = format!(
        "--listen-client-urls=https://127.0.0.1:{},{}",
        free_port(),
        cluster.endpoint(member)
    );
    let probes = format!("--listen-metrics-urls=http://127.0.0.1:{metrics}");
    cluster.add_flags(member, &[&clients, &probes]);
    cluster.launch(member);
    cluster.wait_ready(member);
    metrics
}

/// Creates the certificates, makes the cluster use TLS, and returns the TLS settings of the API server.
fn set_up_tls(cluster: &mut TestCluster) -> Tls {
    let ca = TestCa::new(cluster.folder(), "ca");
    ca.issue_certificate("server", "node", &["localhost", "127.0.0.1"]);
    ca.issue_certificate("peer", "node", &["localhost", "127.0.0.1"]);
    ca.issue_certificate("client", "kube-apiserver-etcd-client", &[]);
    let files = [
        ("cacert", "ca.pem"),
        ("cert", "client.pem"),
        ("key", "client.key"),
    ];
    let files = files.map(|(flag, name)| (flag, cluster.folder().join(name)));
    cluster.enable_peer_tls();
    cluster.enable_client_tls(
        files
            .iter()
            .map(|(flag, path)| format!("--{flag}={}", path.display()))
            .collect(),
    );
    let [ca_file, cert_file, key_file] = files.map(|(_, path)| Some(path));
    let options = TlsOptions {
        ca_file,
        cert_file,
        key_file,
        ..TlsOptions::default()
    };
    Tls::new(&options).expect("valid TLS files")
}

#[test]
fn kubeadm_cluster_of_3_5_is_switched_under_load_by_changing_the_binary() {
    let flags: Vec<_> = FLAGS.split_whitespace().collect();
    let Some(mut cluster) = TestCluster::new_unstarted(&[ServerUnderTest::Official351], &flags)
    else {
        return;
    };
    let tls = set_up_tls(&mut cluster);
    let mut metrics_ports = vec![start_node(&mut cluster, 0)];
    for _ in 1..3 {
        let member = cluster
            .add_member(ServerUnderTest::Official351, false)
            .expect("the binary exists");
        metrics_ports.push(start_node(&mut cluster, member));
    }
    let mut config = Config::new(cluster.endpoints());
    config.tls = Some(tls);
    let load = Arc::new(Load::default());
    let writers: Vec<_> = (0..WRITERS)
        .map(|writer| spawn_writer(config.clone(), writer, Arc::clone(&load)))
        .collect();
    let wait_for_writes = |cluster: &TestCluster| {
        let goal = load.acknowledged.load(Ordering::Relaxed) + WRITES_PER_PHASE;
        cluster.poll_until("acknowledged writes", || {
            (load.acknowledged.load(Ordering::Relaxed) >= goal).then_some(())
        });
    };
    wait_for_writes(&cluster);
    for (member, port) in metrics_ports.into_iter().enumerate() {
        Report::run(&mut check_command_for_process(cluster.pid(member))).assert_exactly(&[]);
        cluster.terminate(member);
        wait_for_writes(&cluster);
        cluster
            .replace_binary(member, ServerUnderTest::Kvorum)
            .expect("Kvorum is built");
        cluster.launch(member);
        cluster.wait_ready(member);
        assert!(cluster.wait_for_log_line(
            member,
            "\"feature-gates\":\"InitialCorruptCheck=true\"",
            Duration::ZERO
        ));
        for probe in PROBES {
            cluster.poll_until(probe, || {
                http::get(port, probe)
                    .ok()
                    .filter(|page| page.status == 200)
            });
        }
        wait_for_writes(&cluster);
    }
    load.is_over.store(true, Ordering::Relaxed);
    let outages = writers
        .into_iter()
        .map(|writer| writer.join().expect("no write is lost"));
    let longest = outages.max().unwrap_or_default();
    let acknowledged = load.acknowledged.load(Ordering::Relaxed);
    println!("{acknowledged} writes; the slowest took {longest:?}");
    assert!(longest < OUTAGE_MAX, "{longest:?}");
    cluster.wait_for_equal_hashes();
    for member in 0..3 {
        let keys = cluster.etcdctl_ok_on(member, &["get", "/registry/", "--prefix", "--keys-only"]);
        // Each writer's last key may be stored although it was not read back.
        let unacknowledged = (keys.split_whitespace().count() as u64).checked_sub(acknowledged);
        assert!(
            unacknowledged.is_some_and(|count| count <= WRITERS as u64),
            "{unacknowledged:?}"
        );
    }
    assert_eq!(cluster.etcdctl_ok(&["alarm", "list"]), "");
}
