//! Tests for Unix sockets, dedicated and shared ports, and systemd readiness notification.

use std::fs;
use std::io::ErrorKind;
use std::os::unix::net::UnixDatagram;
use std::process::Command;
use std::time::Duration;

use kvorum_e2e::grpc::{RawGrpcConnection, block_on};
use kvorum_e2e::http::{get, parse_metric_samples};
use kvorum_e2e::on_each_server;
use kvorum_e2e::peers::{ServerUnderTest, third_party_file};
use kvorum_e2e::process::{BackgroundProcess, run_to_completion};
use kvorum_e2e::server::{SingleMemberServer, create_temp_dir, free_port};
use kvorum_e2e::warnings::{self, causes};

use crate::service_rules::put;

on_each_server!(
    a_unix_socket_serves_etcdctl,
    dedicated_ports_serve_only_their_endpoints,
    port_sharing_requires_reuse_flag_on_both_servers,
    systemd_is_notified_only_when_ready,
);

const TIMEOUT: Duration = Duration::from_secs(120);

fn a_unix_socket_serves_etcdctl(subject: ServerUnderTest) {
    let Some(etcdctl) = third_party_file("etcd-3.7.1", "etcdctl") else {
        return;
    };
    // `host:port` names a socket file in the working directory; a path is used as is.
    let folder = create_temp_dir();
    let path = format!("unix://{}/socket", folder.display());
    for url in ["unix://localhost:23790", &path] {
        let flags = ["--listen-client-urls", url, "--advertise-client-urls", url];
        let Some(mut server) = SingleMemberServer::start(subject, &flags) else {
            break;
        };
        let working = server.data_directory();
        let working = working.parent().expect("a directory");
        let etcdctl = |arguments: &[&str]| {
            let mut command = Command::new(&etcdctl);
            command.current_dir(working).args(["--endpoints", url]);
            let outcome = run_to_completion(command.args(arguments), "", TIMEOUT);
            (outcome.code, outcome.stdout)
        };
        let success = |text: &str| (Some(0), text.to_owned());
        assert_eq!(etcdctl(&["put", "k", "v"]), success("OK\n"), "{url}");
        assert_eq!(etcdctl(&["get", "k"]), success("k\nv\n"), "{url}");
        // A stale socket file does not block a restart.
        server.restart();
        assert_eq!(etcdctl(&["get", "k"]), success("k\nv\n"), "{url}");
    }
    let _ = fs::remove_dir_all(folder);
}

fn dedicated_ports_serve_only_their_endpoints(subject: ServerUnderTest) {
    warnings::allow(causes::BAD_HANDSHAKE);
    let (http, metrics) = (free_port(), free_port());
    let flags = [
        format!("--listen-client-http-urls=http://127.0.0.1:{http}"),
        format!("--listen-metrics-urls=http://127.0.0.1:{metrics}"),
    ];
    let flags = [&flags[0][..], &flags[1]];
    let Some(server) = SingleMemberServer::start(subject, &flags) else {
        return;
    };
    let grpc = async |port| -> bool {
        match RawGrpcConnection::open(port).await {
            Ok(connection) => put_succeeds(&connection).await,
            Err(_) => false,
        }
    };
    block_on(async {
        assert!(grpc(server.port()).await);
        assert!(!grpc(http).await);
        assert!(!grpc(metrics).await);
    });
    let status = |port, path| get(port, path).map(|page| page.status).ok();
    for (path, on_http, on_metrics) in [
        ("/metrics", 200, 200),
        ("/health", 200, 200),
        ("/livez", 200, 200),
        ("/readyz", 200, 200),
        ("/version", 200, 404),
        ("/debug/vars", 200, 404),
        ("/nothing", 404, 404),
    ] {
        let observed = (status(http, path), status(metrics, path));
        assert_eq!(observed, (Some(on_http), Some(on_metrics)), "{path}");
        assert_eq!(
            status(server.port(), path),
            None,
            "{path}: the port must serve only gRPC"
        );
    }
    // Both ports show the same metrics, which are updated after the response.
    for port in [http, metrics] {
        server.poll_until("counted put", || {
            let page = get(port, "/metrics").expect("an HTTP response");
            (parse_metric_samples(&page.body)["etcd_mvcc_put_total"] == 1.0).then_some(())
        });
    }
}

async fn put_succeeds(connection: &RawGrpcConnection) -> bool {
    use kvorum_proto::etcdserverpb::{PutRequest, PutResponse};
    let request = PutRequest {
        key: "k".into(),
        ..PutRequest::default()
    };
    let response = connection.call("etcdserverpb.KV/Put", &request).await;
    response.map(|_: PutResponse| ()).is_ok()
}

fn port_sharing_requires_reuse_flag_on_both_servers(subject: ServerUnderTest) {
    let share = ["--socket-reuse-port"];
    for (first, second, shared) in [
        (&[][..], &[][..], false),
        (&share, &[], false),
        (&[], &share, false),
        (&share, &share, true),
    ] {
        let Some(first) = SingleMemberServer::start(subject, first) else {
            return;
        };
        let second =
            SingleMemberServer::new_unstarted(subject, second).expect("the binary is installed");
        let mut second_process = BackgroundProcess::spawn(&mut second.launch_command(first.port()));
        if shared {
            let ready =
                second_process.wait_for_output_line(subject.ready_log_message(), 0, TIMEOUT);
            assert!(
                ready.is_some(),
                "{}",
                second_process.output_lines().join("\n")
            );
        } else {
            let (status, _) = second_process
                .wait_exit(TIMEOUT)
                .expect("the second server exits");
            assert_eq!(status.code(), Some(1));
            let port = first.port();
            let text = format!("listen tcp 127.0.0.1:{port}: bind: address already in use");
            let logged = second_process
                .output_lines()
                .iter()
                .any(|line| line.contains(&text));
            assert!(logged, "{}", second_process.output_lines().join("\n"));
        }
    }
}

fn systemd_is_notified_only_when_ready(subject: ServerUnderTest) {
    warnings::allow(causes::SECOND_PROCESS);
    let Some(mut first) = SingleMemberServer::start(subject, &[]) else {
        return;
    };
    let folder = create_temp_dir();
    let path = folder.join("notify");
    let socket = UnixDatagram::bind(&path).expect("a socket");
    socket
        .set_read_timeout(Some(TIMEOUT))
        .expect("the timeout is set");

    // A second process is not ready while it waits for the data directory lock.
    let port = free_port();
    let mut second =
        BackgroundProcess::spawn(first.launch_command(port).env("NOTIFY_SOCKET", &path));
    let waits = second.wait_for_output_line("locked by another process", 0, TIMEOUT);
    assert!(waits.is_some(), "{}", second.output_lines().join("\n"));
    let mut message = [0; 64];
    socket
        .set_nonblocking(true)
        .expect("the blocking mode is set");
    let early = socket.recv(&mut message).map_err(|error| error.kind());
    assert_eq!(early, Err(ErrorKind::WouldBlock));
    socket
        .set_nonblocking(false)
        .expect("the blocking mode is set");

    first.kill();
    let length = socket.recv(&mut message).expect("a message");
    assert_eq!(message[..length].trim_ascii_end(), b"READY=1");
    // The server accepts writes as soon as it reports readiness.
    block_on(async {
        let connection = RawGrpcConnection::open(port)
            .await
            .expect("the server accepts connections");
        put(&connection, "k", "v").await;
    });
    second.kill();
    let _ = fs::remove_dir_all(folder);
}
