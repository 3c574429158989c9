//! Tests the notifications for systemd: readiness for each kind of `NOTIFY_SOCKET`, and the status line.
//! `service_rules` covers readiness on file system sockets.

use std::os::linux::net::SocketAddrExt as _;
use std::os::unix::net::{SocketAddr, UnixDatagram};
use std::time::Duration;

use kvorum_e2e::cluster::TestCluster;
use kvorum_e2e::hosts::NamespaceHosts;
use kvorum_e2e::on_each_server;
use kvorum_e2e::peers::ServerUnderTest;
use kvorum_e2e::process::BackgroundProcess;
use kvorum_e2e::server::SingleMemberServer;
use kvorum_e2e::warnings;

on_each_server!(readiness_is_sent_to_abstract_socket);

const TIMEOUT: Duration = Duration::from_secs(120);

fn readiness_is_sent_to_abstract_socket(subject: ServerUnderTest) {
    let Some(server) = SingleMemberServer::new_unstarted(subject, &[]) else {
        return;
    };
    // The directory path makes the socket name unique.
    let name = server.data_directory().display().to_string();
    let address = SocketAddr::from_abstract_name(&name).expect("a short name");
    let socket = UnixDatagram::bind_addr(&address).expect("a socket");
    socket
        .set_read_timeout(Some(TIMEOUT))
        .expect("the timeout is set");
    let mut command = server.launch_command(server.port());
    let mut process = BackgroundProcess::spawn(command.env("NOTIFY_SOCKET", format!("@{name}")));
    let mut message = [0; 64];
    let length = socket.recv(&mut message).expect("a message");
    assert_eq!(message[..length].trim_ascii_end(), b"READY=1");
    let notified = process.wait_for_output_line("successfully notified init daemon", 0, TIMEOUT);
    assert!(notified.is_some(), "{}", process.output_lines().join("\n"));
    process.kill();
}

#[test]
fn unusable_notify_socket_does_not_block_startup() {
    warnings::allow(&["init daemon not notified", "failed to notify systemd"]);
    for (socket, line) in [
        ("vsock:2:1234", "NOTIFY_SOCKET is not a Unix socket"),
        ("vsock-stream:2:1234", "NOTIFY_SOCKET is not a Unix socket"),
        ("", "successfully notified init daemon"),
        ("@nobody listens", "failed to notify systemd for readiness"),
    ] {
        let server = SingleMemberServer::new_unstarted(ServerUnderTest::Kvorum, &[])
            .expect("Kvorum is built");
        let mut command = server.launch_command(server.port());
        let mut process = BackgroundProcess::spawn(command.env("NOTIFY_SOCKET", socket));
        let logged = process.wait_for_output_line(line, 0, TIMEOUT);
        assert!(
            logged.is_some(),
            "{socket}: {}",
            process.output_lines().join("\n")
        );
        assert!(process.is_running(), "{socket}");
        process.kill();
    }
}

/// Guards against a status that speaks only of a quorum while a snapshot arrives.
#[test]
fn service_status_shows_snapshot_progress() {
    let flags = ["--snapshot-count=10", "--snapshot-catchup-entries=5"];
    let (Some(hosts), Some(mut cluster)) = (
        NamespaceHosts::new(3),
        TestCluster::new_unstarted(&[ServerUnderTest::Kvorum; 3], &flags),
    ) else {
        return;
    };
    cluster.assign_network_namespaces(&hosts);
    cluster.launch_all();
    cluster.kill(2);
    let leader = cluster.wait_for_leader();
    for number in 0..40 {
        let value = String::from_iter((0..50_000).map(|_| fastrand::alphanumeric()));
        cluster.put(&number.to_string(), &value);
    }
    cluster.wait_until_log_is_shorter(leader, 40);
    // The snapshot takes four seconds, whichever of the two leads.
    (0..2).for_each(|from| hosts.throttle(from, 2, 4000));

    let messages = launch_as_service(&mut cluster, 2);
    let start = Vec::from_iter(messages.take_while(|it| it != "STATUS="));
    let expected = "STATUS=waiting for a quorum and its log (Receiving a snapshot: ";
    assert!(start.iter().any(|it| it.starts_with(expected)), "{start:?}");
}

#[test]
fn service_status_reports_removal_while_running_and_after_restart() {
    warnings::allow(warnings::causes::MEMBERSHIP_CHANGE);
    let Some(mut cluster) = TestCluster::new_unstarted(&[ServerUnderTest::Kvorum; 3], &[]) else {
        return;
    };
    cluster.launch_all();
    let id = cluster.member_id_hex(2);
    let is_removal = |it: String| it == "STATUS=has been removed from the cluster";
    cluster.kill(2);
    let mut messages = launch_as_service(&mut cluster, 2);
    assert!(messages.any(|it| it == "STATUS="), "the start did not end");
    cluster.poll_until("the removal", || {
        (cluster.etcdctl_on(0, &["member", "remove", &id]).code == Some(0)).then_some(())
    });
    assert!(messages.any(is_removal));

    cluster.wait_exit(2);
    std::fs::remove_file(cluster.folder().join("notify")).expect("the first socket");
    assert!(launch_as_service(&mut cluster, 2).any(is_removal));
}

/// Returns the member's notifications, which end when none has come in time.
fn launch_as_service(
    cluster: &mut TestCluster,
    member: usize,
) -> impl Iterator<Item = String> + use<> {
    let path = cluster.folder().join("notify");
    let socket = UnixDatagram::bind(&path).expect("a socket");
    socket.set_read_timeout(Some(TIMEOUT)).expect("a timeout");
    cluster.set_variable(member, "NOTIFY_SOCKET", path);
    cluster.set_variable(member, "KVORUM_SERVICE", "1");
    cluster.launch(member);
    std::iter::from_fn(move || {
        let mut message = [0; 512];
        let length = socket.recv(&mut message).ok()?;
        Some(String::from_utf8_lossy(&message[..length]).into_owned())
    })
}
