//! Starts members and proxies, and sends them requests as raw bytes.

use std::io::{Read as _, Write as _};
use std::net::{Shutdown, TcpStream};
use std::process::Command;

use kvorum_e2e::cluster::TestCluster;
use kvorum_e2e::grpc::LIMIT;
use kvorum_e2e::http::{self, FetchedPage};
use kvorum_e2e::peers::ServerUnderTest;
use kvorum_e2e::process::BackgroundProcess;
use kvorum_e2e::server::free_port;
use kvorum_e2e::warnings::{self, causes};
use serde_json::{Value, json};

pub(crate) const FLAGS: [&str; 2] = ["--unsafe-no-fsync", "--bcrypt-cost=4"];
pub(crate) const PASSWORD: &str = "secret";
/// The header line for `root` with [`PASSWORD`].
pub(crate) const BASIC_ROOT: &str = "Authorization: Basic cm9vdDpzZWNyZXQ=\r\n";
pub(crate) const FORM: &str = "Content-Type: application/x-www-form-urlencoded\r\n";

pub(crate) fn start_member(subject: ServerUnderTest, flags: &[&str]) -> Option<TestCluster> {
    TestCluster::start(&[subject], &[&FLAGS, flags].concat())
}

/// A request that closes the connection. `start` is the method and target; each of the `headers` ends its line.
pub(crate) fn request_bytes(
    start: impl AsRef<[u8]>,
    headers: impl AsRef<[u8]>,
    body: &str,
) -> Vec<u8> {
    let length = body.len();
    let fixed = format!(
        " HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\nContent-Length: {length}\r\n"
    );
    [
        start.as_ref(),
        fixed.as_bytes(),
        headers.as_ref(),
        b"\r\n",
        body.as_bytes(),
    ]
    .concat()
}

#[track_caller]
pub(crate) fn send(
    port: u16,
    start: impl AsRef<[u8]>,
    headers: impl AsRef<[u8]>,
    body: &str,
) -> FetchedPage {
    let mut socket = connect_and_send(port, &request_bytes(start, headers, body));
    // The peer port of etcd keeps the connection for 5 s unless the client closes its side.
    socket.peek(&mut [0]).expect("a response");
    let _ = socket.shutdown(Shutdown::Write);
    let mut response = Vec::new();
    // A server that has not read the whole request resets the connection after its response.
    let _ = socket.read_to_end(&mut response);
    http::parse_response(&response).expect("an HTTP response")
}

pub(crate) fn connect_and_send(port: u16, bytes: &[u8]) -> TcpStream {
    let mut socket = TcpStream::connect(("127.0.0.1", port)).expect("a connection");
    socket.set_read_timeout(Some(LIMIT)).expect("a timeout");
    socket.write_all(bytes).expect("an open socket");
    socket
}

pub(crate) fn parse_json(page: &FetchedPage) -> Value {
    serde_json::from_str(&page.body).unwrap_or_else(|_| panic!("not JSON: {page:?}"))
}

#[track_caller]
pub(crate) fn call(port: u16, path: &str, headers: &str, body: Value) -> Value {
    let page = send(port, format!("POST /v3/{path}"), headers, &body.to_string());
    assert_eq!(page.status, 200, "{path}: {page:?}");
    parse_json(&page)
}

/// Enables authentication, with `root` and the user `ann`, who has no role.
pub(crate) fn enable_users(port: u16) {
    warnings::allow(causes::USERS);
    for name in ["root", "ann"] {
        call(
            port,
            "auth/user/add",
            "",
            json!({ "name": name, "password": PASSWORD }),
        );
    }
    call(
        port,
        "auth/user/grant",
        "",
        json!({ "user": "root", "role": "root" }),
    );
    call(port, "auth/enable", "", json!({}));
}

pub(crate) fn log_in(port: u16, name: &str) -> String {
    let reply = call(
        port,
        "auth/authenticate",
        "",
        json!({ "name": name, "password": PASSWORD }),
    );
    reply["token"].as_str().expect("a token").to_owned()
}

/// Enables v2 authentication, and gives guests no rights. Needs [`enable_users`].
pub(crate) fn enable_v2_users(port: u16) {
    warnings::allow(causes::USERS);
    let root = json!({ "user": "root", "password": PASSWORD }).to_string();
    for (start, body) in [
        ("PUT /v2/auth/users/root", &*root),
        ("PUT /v2/auth/enable", ""),
        ("DELETE /v2/auth/roles/guest", ""),
    ] {
        let page = send(port, start, BASIC_ROOT, body);
        assert!(page.status < 300, "{start}: {page:?}");
    }
}

/// The header line with the cluster ID, which peers send.
pub(crate) fn cluster_id_header(peer_port: u16) -> String {
    let members = send(peer_port, "GET /members", "", "");
    format!(
        "X-Etcd-Cluster-ID: {}\r\n",
        members.headers["x-etcd-cluster-id"]
    )
}

pub(crate) fn start_grpc_proxy(cluster: &TestCluster, flags: &[&str]) -> (BackgroundProcess, u16) {
    let port = free_port();
    let mut command = kvorum_command(cluster);
    command.args(["grpc-proxy", "start", "--endpoints", &cluster.endpoint(0)]);
    command
        .arg(format!("--listen-addr=127.0.0.1:{port}"))
        .args(flags);
    let proxy = BackgroundProcess::spawn(&mut command);
    let connected = proxy.wait_for_output_line("the proxy connected to a member", 0, LIMIT);
    assert!(connected.is_some(), "{:#?}", proxy.output_lines());
    (proxy, port)
}

pub(crate) fn start_v2_proxy(cluster: &TestCluster) -> (BackgroundProcess, u16) {
    start_v2_proxy_with(cluster, &[])
}

pub(crate) fn start_v2_proxy_with(
    cluster: &TestCluster,
    flags: &[&str],
) -> (BackgroundProcess, u16) {
    let port = free_port();
    let mut command = kvorum_command(cluster);
    command.args(flags);
    command.args([
        "--proxy=on",
        "--data-dir=proxy",
        "--proxy-dial-timeout=60000",
    ]);
    command.args(["--initial-cluster", &cluster.initial_cluster_flag()]);
    command.args(
        ["listen", "advertise"].map(|it| format!("--{it}-client-urls=http://127.0.0.1:{port}")),
    );
    let proxy = BackgroundProcess::spawn(&mut command);
    cluster.poll_until("the v2 proxy", || {
        http::get(port, "/version")
            .ok()
            .filter(|it| it.status == 200)
    });
    (proxy, port)
}

fn kvorum_command(cluster: &TestCluster) -> Command {
    let mut command = Command::new(
        ServerUnderTest::Kvorum
            .etcd_binary()
            .expect("Kvorum is built"),
    );
    command.env_clear().current_dir(cluster.folder());
    command
}
