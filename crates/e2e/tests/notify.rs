//! systemd notification for each kind of `NOTIFY_SOCKET`. `service_rules` covers file system sockets.

use std::os::linux::net::SocketAddrExt as _;
use std::os::unix::net::{SocketAddr, UnixDatagram};
use std::time::Duration;

use kvorum_e2e::on_each_server;
use kvorum_e2e::peers::Subject;
use kvorum_e2e::process::Process;
use kvorum_e2e::server::Server;

on_each_server!(readiness_is_told_to_an_abstract_socket);

const LIMIT: Duration = Duration::from_secs(120);

fn readiness_is_told_to_an_abstract_socket(subject: Subject) {
    let Some(server) = Server::prepare(subject, &[]) else {
        return;
    };
    // The directory path makes the socket name unique.
    let name = server.data_directory().display().to_string();
    let address = SocketAddr::from_abstract_name(&name).expect("a short name");
    let socket = UnixDatagram::bind_addr(&address).expect("a socket");
    socket.set_read_timeout(Some(LIMIT)).expect("the timeout is set");
    let mut command = server.command(server.port());
    let mut process = Process::spawn(command.env("NOTIFY_SOCKET", format!("@{name}")));
    let mut message = [0; 64];
    let length = socket.recv(&mut message).expect("a message");
    assert_eq!(message[..length].trim_ascii_end(), b"READY=1");
    let notified = process.wait_for("successfully notified init daemon", 0, LIMIT);
    assert!(notified.is_some(), "{}", process.lines().join("\n"));
    process.kill();
}

#[test]
fn sockets_of_other_kinds_do_not_hold_the_server_up() {
    for (socket, line) in [
        ("vsock:2:1234", "NOTIFY_SOCKET is not a Unix socket"),
        ("vsock-stream:2:1234", "NOTIFY_SOCKET is not a Unix socket"),
        ("", "successfully notified init daemon"),
        ("@nobody listens", "failed to notify systemd for readiness"),
    ] {
        let server = Server::prepare(Subject::Kvorum, &[]).expect("Kvorum is built");
        let mut command = server.command(server.port());
        let mut process = Process::spawn(command.env("NOTIFY_SOCKET", socket));
        let logged = process.wait_for(line, 0, LIMIT);
        assert!(logged.is_some(), "{socket}: {}", process.lines().join("\n"));
        assert!(process.is_running(), "{socket}");
        process.kill();
    }
}
