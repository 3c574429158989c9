//! Tests systemd readiness notification for each kind of `NOTIFY_SOCKET`. `service_rules` covers file system
//! sockets.

use std::os::linux::net::SocketAddrExt as _;
use std::os::unix::net::{SocketAddr, UnixDatagram};
use std::time::Duration;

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
