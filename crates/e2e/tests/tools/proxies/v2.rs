//! Tests for the v2 proxy mode (`etcd --proxy`). Every test also runs on official 3.4.23.

use std::fs;
use std::io::{BufRead as _, BufReader, Write as _};
use std::net::TcpStream;
use std::process::Command;

use kvorum_e2e::cluster::TestCluster;
use kvorum_e2e::grpc::LIMIT;
use kvorum_e2e::http;
use kvorum_e2e::peers::ServerUnderTest;
use kvorum_e2e::process::BackgroundProcess;
use kvorum_e2e::server::free_port;
use kvorum_e2e::warnings;
use rustix::process::Signal;

use crate::proxies::harness::{kvorum_binary, read_metric, wait_for_log};

const ENDPOINTS_PAGE: &str = "/v2/config/local/proxy";

/// Runs `check` with a new cluster, a command for the proxy and the proxy's port.
fn run_with_official_and_kvorum_proxy(
    members: usize,
    check: fn(&mut TestCluster, &dyn Fn() -> Command, u16),
) {
    for subject in [ServerUnderTest::Official3423, ServerUnderTest::Kvorum] {
        let Some(binary) = subject.etcd_binary() else {
            continue;
        };
        eprintln!("proxy: {subject:?}");
        let mut cluster =
            TestCluster::start(&vec![ServerUnderTest::Kvorum; members], &["--enable-v2"])
                .expect("Kvorum is built");
        let (folder, port) = (cluster.folder().to_owned(), free_port());
        let command = || {
            let mut command = Command::new(&binary);
            command.env_clear().current_dir(&folder).args([
                "--logger=zap",
                "--data-dir=p",
                "--proxy-dial-timeout=60000",
            ]);
            command.args(
                ["listen", "advertise"]
                    .map(|kind| format!("--{kind}-client-urls=http://127.0.0.1:{port}")),
            );
            command
        };
        check(&mut cluster, &command, port);
    }
}

/// Waits until the proxy knows all members.
fn start_v2_proxy(cluster: &TestCluster, command: &mut Command, port: u16) -> BackgroundProcess {
    let proxy = BackgroundProcess::spawn(command);
    wait_for_log(&proxy, "listening");
    cluster.poll_until("the endpoints", || {
        let page = http::get(port, ENDPOINTS_PAGE).ok()?;
        (page.body.matches("http://").count() == cluster.size()).then_some(())
    });
    proxy
}

/// Looks for the `expected` texts in the whole response, in lower case.
#[track_caller]
fn send_request_and_assert_response(
    port: u16,
    request: &str,
    form: &str,
    status: u16,
    expected: &[&str],
) {
    let text = format!(
        "{request} HTTP/1.1\r\nHost: 127.0.0.1\r\nConnection: close\r\nContent-Type: application/x-www-form-urlencoded\r\nContent-Length: {}\r\n\r\n{form}",
        form.len()
    );
    let response = http::send_raw_http(port, text.as_bytes()).expect("a response");
    let response = String::from_utf8_lossy(&response).to_lowercase();
    assert!(
        response.starts_with(&format!("http/1.1 {status}")),
        "{request}: {response}"
    );
    assert!(
        expected.iter().all(|text| response.contains(text)),
        "{request}: {response}"
    );
}

#[test]
fn v2_proxy_forwards_requests_and_watches() {
    run_with_official_and_kvorum_proxy(1, |cluster, command, port| {
        let flags = [
            "--proxy=on",
            "--proxy-failure-wait=600000",
            "--proxy-refresh-interval=600000",
            "--initial-cluster",
            &cluster.initial_cluster_flag(),
        ];
        let _proxy = start_v2_proxy(cluster, command().args(flags), port);
        send_request_and_assert_response(
            port,
            "PUT /v2/keys/a%20b",
            "value=1",
            201,
            &[
                r#""key":"/a b","value":"1""#,
                "x-etcd-index: ",
                "x-raft-term: ",
                "access-control-allow-origin: *",
            ],
        );
        send_request_and_assert_response(
            port,
            "PUT /v2/keys/a%20b?prevExist=false",
            "",
            412,
            &["key already exists"],
        );
        send_request_and_assert_response(
            port,
            "OPTIONS /v2/keys",
            "",
            200,
            &["access-control-allow-methods"],
        );
        send_request_and_assert_response(
            port,
            &format!("PUT {ENDPOINTS_PAGE}"),
            "",
            405,
            &["allow: get"],
        );
        assert_eq!(
            http::get(port, ENDPOINTS_PAGE).expect("a page").body,
            format!("{{\"endpoints\":[\"{}\"]}}\n", cluster.endpoint(0))
        );
        assert_eq!(
            read_metric(
                port,
                "/metrics",
                r#"etcd_proxy_handled_total{code="412",method="PUT"}"#
            ),
            1.0
        );
        let mut watch = TcpStream::connect(("127.0.0.1", port)).expect("connected");
        watch.set_read_timeout(Some(LIMIT)).expect("a timeout");
        watch
            .write_all(b"GET /v2/keys/big?wait=true&waitIndex=1 HTTP/1.0\r\n\r\n")
            .expect("sent");
        let value = "v".repeat(300_000);
        send_request_and_assert_response(
            port,
            "PUT /v2/keys/big",
            &format!("value={value}"),
            201,
            &[],
        );
        assert!(
            BufReader::new(watch)
                .lines()
                .map_while(Result::ok)
                .any(|line| line.contains(&value))
        );
        cluster.kill(0);
        send_request_and_assert_response(
            port,
            "GET /v2/keys",
            "",
            502,
            &[r#"{"message":"httpproxy: unable to get response from 1 endpoint(s)"}"#],
        );
        send_request_and_assert_response(
            port,
            "GET /v2/keys",
            "",
            503,
            &[r#"{"message":"httpproxy: zero endpoints currently available"}"#],
        );
    });
}

#[test]
fn v2_proxy_reads_variables_and_configuration_file() {
    run_with_official_and_kvorum_proxy(1, |cluster, command, port| {
        let members = cluster.initial_cluster_flag();
        let variables = [
            ("ETCD_PROXY", "readonly"),
            ("ETCD_INITIAL_CLUSTER", &members),
        ];
        let proxy = start_v2_proxy(cluster, command().envs(variables), port);
        send_request_and_assert_response(port, "GET /v2/keys", "", 200, &[]);
        send_request_and_assert_response(port, "PUT /v2/keys/a", "", 501, &[]);
        drop(proxy);
        let file = format!(
            "proxy: 'on'\nproxy-read-timeout: 1000\ndata-dir: q\ninitial-cluster: {members}\nlisten-client-urls: http://127.0.0.1:{port}\n"
        );
        fs::write(cluster.folder().join("proxy.yml"), file).expect("written");
        let _proxy = start_v2_proxy(cluster, command().arg("--config-file=proxy.yml"), port);
        send_request_and_assert_response(port, &format!("PUT {ENDPOINTS_PAGE}"), "", 405, &[]);
        cluster.signal(0, Signal::STOP);
        cluster.poll_until("a read timeout", || {
            http::get(port, "/version")
                .ok()
                .filter(|page| page.status == 502)
        });
    });
}

#[test]
fn v2_proxy_remembers_members_and_fails_over() {
    run_with_official_and_kvorum_proxy(3, |cluster, command, port| {
        let seed = format!("--initial-cluster=seed={}", cluster.peer_url(0));
        let flags = [&seed, "--proxy-refresh-interval=100"];
        drop(start_v2_proxy(
            cluster,
            command().args(flags).arg("--proxy=on"),
            port,
        ));
        let mut peers = [0, 1, 2].map(|member| cluster.peer_url(member));
        peers.sort();
        let saved =
            fs::read_to_string(cluster.folder().join("p/proxy/cluster")).expect("a cluster file");
        assert_eq!(saved, serde_json::json!({ "PeerURLs": peers }).to_string());
        cluster.kill(0);
        let _proxy = start_v2_proxy(cluster, command().args(flags), port);
        cluster.kill(1);
        cluster.poll_until("a skipped endpoint", || {
            send_request_and_assert_response(port, "GET /version", "", 200, &["etcdserver"]);
            http::get(port, "/metrics")
                .ok()
                .filter(|page| page.body.contains("failed_sending_request"))
        });
    });
}

#[test]
fn member_falls_back_to_v2_proxy_if_the_cluster_is_full() {
    warnings::allow(&["discovery cluster is full"]);
    run_with_official_and_kvorum_proxy(1, |cluster, command, port| {
        let service = cluster.client_port(0);
        send_request_and_assert_response(
            service,
            "PUT /v2/keys/token/_config/size",
            "value=1",
            201,
            &[],
        );
        send_request_and_assert_response(
            service,
            "PUT /v2/keys/token/1",
            &format!("value=first%3D{}", cluster.peer_url(0)),
            201,
            &[],
        );
        let (discovery, peer) = (
            cluster.endpoint(0) + "/v2/keys/token",
            format!("http://127.0.0.1:{}", free_port()),
        );
        let flags = [
            "--discovery",
            &discovery,
            "--listen-peer-urls",
            &peer,
            "--initial-advertise-peer-urls",
            &peer,
        ];
        let mut refused =
            BackgroundProcess::spawn(command().args(flags).arg("--discovery-fallback=exit"));
        assert_eq!(refused.wait_exit(LIMIT).expect("an exit").0.code(), Some(1));
        fs::remove_dir_all(cluster.folder().join("p")).expect("removed");
        let proxy =
            BackgroundProcess::spawn(command().args(flags).arg("--discovery-fallback=proxy"));
        wait_for_log(&proxy, "v2 proxy started");
        cluster.poll_until("a forwarded read", || {
            http::get(port, "/v2/keys/token/1")
                .ok()
                .filter(|page| page.status == 200)
        });
        // etcd leaves a member directory behind, which keeps it from restarting.
        if command().get_program() == kvorum_binary() {
            drop(proxy);
            start_v2_proxy(cluster, command().args(flags), port);
        }
    });
}
