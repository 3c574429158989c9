//! Members that share a process, and faults planted in their threads.

use std::io::{BufRead as _, BufReader, Write as _};
use std::net::TcpStream;
use std::os::unix::net::UnixStream;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use kvorum_client::FluentClient;
use kvorum_config::Url;
use kvorum_proto::etcdserverpb::LeaseGrantRequest;
use kvorum_proto::etcdserverpb::internal_raft_request::Payload;
use tokio::sync::oneshot;
use tokio::time::timeout;

use super::*;
use crate::security::ClientPortTlsConfigs;
use crate::{Builder, ports};

/// Only stops a hung test.
const TIMEOUT: Duration = Duration::from_secs(60);

/// The peers use Unix sockets, because their addresses must be known before any of them starts.
fn founder(folder: &TempDir, name: &str) -> Builder {
    let socket = |name: &str| format!("unix://{}/{name}.sock", folder.path().display());
    let cluster = ["a", "b", "c"].map(|name| format!("{name}={}", socket(name)));
    Server::builder()
        .name(name)
        .free_ports()
        .data_dir(folder.path().join(name))
        .peer_url(&socket(name))
        .flag("listen-metrics-urls", socket(&format!("{name}-metrics")))
        .flag("initial-cluster", cluster.join(","))
}

async fn start_cluster(folder: &TempDir) -> [Server; 3] {
    let servers = ["a", "b", "c"].map(|name| founder(folder, name).start().unwrap());
    for server in &servers {
        server.ready().await.unwrap();
    }
    servers
}

fn client(server: &Server) -> FluentClient {
    let client = FluentClient::new(server.client_urls()).unwrap();
    client.with_timeout(TIMEOUT).with_write_retries()
}

fn http_status(socket: &Path, path: &str) -> String {
    let mut stream = UnixStream::connect(socket).unwrap();
    stream.set_read_timeout(Some(TIMEOUT)).unwrap();
    write!(stream, "GET {path} HTTP/1.1\r\nHost: localhost\r\n\r\n").unwrap();
    let line = BufReader::new(stream).lines().next().unwrap().unwrap();
    line.split(' ').nth(1).unwrap().to_owned()
}

async fn assert_stops_with_planted_panic(server: Server) {
    let reason = timeout(TIMEOUT, server.stopped()).await.unwrap();
    let StopReason::Fatal(text) = &reason else {
        panic!("{reason:?}");
    };
    assert!(
        text.contains("tests.rs") && text.ends_with("planted"),
        "{text}"
    );
    assert!(matches!(server.ready().await, Err(Error::Stopped(_))));
    assert!(TcpStream::connect(&server.client_urls()[0]["http://".len()..]).is_err());
    // Nearly every part of a member holds its metrics.
    let metrics = Arc::downgrade(server.opened.member.shared_metrics());
    assert_eq!(server.shutdown(), reason);
    assert_eq!(
        metrics.strong_count(),
        0,
        "a part of the member was not freed"
    );
}

#[tokio::test]
async fn panic_in_one_member_spares_the_others() {
    let folder = TempDir::new().unwrap();
    let [a, b, c] = start_cluster(&folder).await;
    client(&a).put("before", "1").await.unwrap();
    a.opened.member.inspect_core(|_, _| panic!("planted"));
    assert_stops_with_planted_panic(a).await;
    client(&b).put("after", "2").await.unwrap();
    let a = founder(&folder, "a").start().unwrap();
    a.ready().await.unwrap();
    for server in [&a, &b, &c] {
        assert_eq!(client(server).get("").prefix().await.unwrap().count, 2);
    }
    for server in [a, b, c] {
        let metrics = Arc::downgrade(server.opened.member.shared_metrics());
        assert_eq!(server.shutdown(), StopReason::Requested);
        assert_eq!(metrics.strong_count(), 0);
    }
}

#[tokio::test]
async fn panic_in_any_task_or_thread_stops_the_member() {
    let faults: [fn(); 3] = [
        || panic!("planted"),
        || drop(tokio::task::spawn_blocking(|| panic!("planted"))),
        || drop(kvorum_threads::spawn("faulty", || panic!("planted"))),
    ];
    for fault in faults {
        let server = Server::temporary().await.unwrap();
        let _watcher = client(&server).watch("key").await.unwrap();
        server.opened.clients.spawn(async move { fault() });
        assert_stops_with_planted_panic(server).await;
    }
}

#[tokio::test]
async fn core_takes_no_command_after_a_panic() {
    let server = Server::temporary().await.unwrap();
    let member = server.opened.member.clone();
    let (sender, inspected) = oneshot::channel();
    server.opened.clients.spawn(async move {
        let grant = Payload::LeaseGrant(LeaseGrantRequest { id: 1, ttl: 60 });
        // A command that is sent from a reply cannot join the core's current iteration.
        member.clone().propose_internal(grant, move |_| {
            let _ = std::panic::catch_unwind(|| panic!("planted"));
            member.inspect_core(|_, _| _ = sender.send(()));
        });
    });
    assert!(inspected.await.is_err());
}

#[tokio::test]
async fn peers_and_health_checks_pass_blocked_client_workers() {
    let folder = TempDir::new().unwrap();
    let [a, b, c] = start_cluster(&folder).await;
    // From now on, every quorum includes `a`.
    c.shutdown();
    let mut releases = Vec::new();
    for _ in 0..a.opened.clients.metrics().num_workers() {
        let ((release, released), (sender, blocked)) = (mpsc::channel::<()>(), oneshot::channel());
        a.opened
            .clients
            .spawn(async move { (sender.send(()), released.recv()) });
        blocked.await.unwrap();
        releases.push(release);
    }
    client(&b).put("key", "value").await.unwrap();
    for (socket, path) in [("a-metrics.sock", "/readyz"), ("a.sock", "/members")] {
        assert_eq!(
            http_status(&folder.path().join(socket), path),
            "200",
            "{path}"
        );
    }
}

#[tokio::test]
async fn member_is_not_ready_before_it_serves_grpc() {
    let server = Server::temporary().await.unwrap();
    let folder = TempDir::new().unwrap();
    let socket = folder.path().join("client.sock");
    let mut config = Config::defaults();
    config.listen_client_urls = Url::parse_list(&format!("unix://{}", socket.display())).unwrap();
    config.listen_peer_urls.clear();
    // A second port has its own gate, so it shows a member that has a quorum and still holds back gRPC.
    let OpenedMember {
        member, clients, ..
    } = &server.opened;
    let _context = clients.enter();
    let tls = ClientPortTlsConfigs::from_config(&config).unwrap();
    let bound = ports::bind_all_listeners(&config, None, &tls, clients)
        .await
        .unwrap();
    let metrics = || Arc::clone(member.shared_metrics());
    let services = kvorum_api::v3::create_services(&config, member.clone(), metrics());
    let port = ports::start_client_server(&config, bound, services, member, metrics(), None);
    let statuses = || ["/livez", "/readyz", "/health"].map(|path| http_status(&socket, path));
    assert_eq!(statuses(), ["200", "503", "503"]);
    port.start_serving_grpc_and_v2();
    assert_eq!(statuses(), ["200"; 3]);
}

#[test]
fn member_without_a_quorum_shuts_down() {
    let folder = TempDir::new().unwrap();
    let server = founder(&folder, "a").start().unwrap();
    assert_eq!(server.shutdown(), StopReason::Requested);
}

#[tokio::test]
async fn member_list_has_the_ports_that_were_chosen() {
    for name in ["default", "other"] {
        let builder = Server::builder().name(name).temporary_data_dir();
        let server = builder.free_ports().start().unwrap();
        server.ready().await.unwrap();
        let cluster = server.opened.member.read_view().cluster;
        let member = cluster.membership.members().next().unwrap();
        assert_eq!(member.peer_urls, server.peer_urls());
        assert_eq!(member.client_urls, server.client_urls());
        TcpStream::connect(&member.peer_urls[0]["http://".len()..]).unwrap();
        let directory = server
            .temporary_directory
            .as_ref()
            .unwrap()
            .path()
            .to_owned();
        drop(server);
        assert!(!directory.exists());
    }
}

#[test]
fn failed_start_names_its_cause() {
    let folder = TempDir::new().unwrap();
    let new = || Server::builder().temporary_data_dir().free_ports();
    let running = new().data_dir(&folder).start().unwrap();
    for (builder, cause) in [
        (
            new().flag("no-such-flag", "1"),
            "not defined: -no-such-flag",
        ),
        (new().flag("--election-timeout", "1"), "--election-timeout"),
        (new().flag("log-level", "debug"), "`tracing`"),
        (new().flag("proxy", "on"), "proxy"),
        (new().data_dir(&folder), "another member is using it"),
        (
            new().client_url(&running.client_urls()[0]),
            "already in use",
        ),
    ] {
        let error = builder.start().unwrap_err().to_string();
        assert!(error.contains(cause), "{error}");
    }
}
