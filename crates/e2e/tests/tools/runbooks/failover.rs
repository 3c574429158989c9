//! The library, etcdctl and the gRPC proxy skip endpoints that accept connections but do not serve.

use std::time::Duration;

use kvorum_client::{Client, Config, FluentClient, LeaseId};
use kvorum_e2e::certificates::TestCa;
use kvorum_e2e::grpc::{LIMIT, block_on};
use kvorum_e2e::http;
use kvorum_e2e::peers::{ServerUnderTest::Kvorum, kvorum_etcdctl_binary};
use kvorum_e2e::process::BackgroundProcess;
use kvorum_e2e::server::{SingleMemberServer, create_temp_dir, free_port};

use crate::runbooks::dead_endpoints::{Relay, hanging_up, silent};
use crate::runbooks::tools::{
    command, etcdctl, etcdctl_v2, run, start_kvorum, succeed, wait_for_line,
};

const FOREVER: Duration = Duration::from_secs(3600);

/// Puts three kinds of dead endpoint before the server's.
fn behind_dead_endpoints(scheme: &str, port: u16) -> String {
    let [closed, live] = [free_port(), port].map(|port| format!("127.0.0.1:{port}"));
    let addresses = [silent(), hanging_up(), closed, silent(), live];
    addresses
        .map(|address| format!("{scheme}://{address}"))
        .join(",")
}

fn check_commands_skip_dead_endpoints(scheme: &str, server: &SingleMemberServer, flags: &str) {
    let endpoints = behind_dead_endpoints(scheme, server.port());
    let call = |words: &str| succeed(&mut etcdctl(&endpoints, &format!("{flags} {words}")));
    call("user add root:secret");
    for user in ["", "--user=root:secret"] {
        assert_eq!(call(&format!("{user} put k v")), "OK\n");
        assert_eq!(call(&format!("{user} get k --stream")), "k\nv\n");
        assert_eq!(call(&format!("{user} lock l echo held")), "held\n");
        let members = call(&format!("{user} member list"));
        let id = members.split(',').next().expect("an ID");
        call(&format!("{user} move-leader {id}"));
        let watch = format!("{flags} {user} watch k --rev=1");
        wait_for_line(
            &BackgroundProcess::spawn(&mut etcdctl(&endpoints, &watch)),
            "PUT",
        );
        call(&format!("{user} auth enable"));
    }
}

#[test]
fn etcdctl_skips_dead_endpoints_with_and_without_users() {
    check_commands_skip_dead_endpoints("http", &start_kvorum(&["--bcrypt-cost=4"]), "");
}

#[test]
fn etcdctl_skips_dead_endpoints_over_tls() {
    let folder = create_temp_dir();
    TestCa::new(&folder, "ca").issue_certificate("server", "server", &["127.0.0.1"]);
    let flag = |flag, file| format!("--{flag}={}", folder.join(file).display());
    let (cert, key) = (
        flag("cert-file", "server.pem"),
        flag("key-file", "server.key"),
    );
    let flags = [&cert, &key, "--bcrypt-cost=4", "--enable-v2"];
    let server = SingleMemberServer::start_with_tls(Kvorum, &flags).unwrap();
    let set = format!("{} --no-sync set /k v", flag("ca-file", "ca.pem"));
    let endpoints = behind_dead_endpoints("https", server.port());
    assert_eq!(succeed(&mut etcdctl_v2(&endpoints, &set)), "v\n");
    check_commands_skip_dead_endpoints("https", &server, &flag("cacert", "ca.pem"));
    std::fs::remove_dir_all(folder).unwrap();
}

#[test]
fn etcdctl_in_v2_mode_skips_dead_endpoints() {
    let server = start_kvorum(&["--enable-v2", "--bcrypt-cost=4"]);
    let endpoints = behind_dead_endpoints("http", server.port());
    // Users of the v2 API require authentication in v3.
    for words in ["user add root:secret", "auth enable"] {
        succeed(&mut etcdctl(&endpoints, words));
    }
    for (words, output) in [
        ("--no-sync set /k one", "one\n"),
        ("set /k two", "two\n"),
        ("--no-sync watch --after-index 1 /k", "\n"),
        (
            "--no-sync -u root:secret user add root:secret",
            "User root created\n",
        ),
        (
            "--no-sync -u root:secret auth enable",
            "Authentication Enabled\n",
        ),
        ("--no-sync -u root:secret mk /new three", "three\n"),
    ] {
        let printed = succeed(&mut etcdctl_v2(&endpoints, words));
        assert!(printed.ends_with(output), "{words}: {printed}");
    }
}

#[test]
fn endpoint_status_with_a_user_continues_after_a_dead_endpoint() {
    let server = start_kvorum(&[]);
    let endpoints = format!("{},{}", silent(), server.endpoint());
    let tool = kvorum_etcdctl_binary();
    // A busy machine may need more time for the live endpoint.
    let is_listed = ["500ms", "4s", "20s"].into_iter().any(|limit| {
        let words =
            format!("--endpoints={endpoints} --dial-timeout={limit} --user=a:b endpoint status");
        let output = run(&mut command(&tool, &words));
        assert_eq!(output.code, Some(1), "{output:?}");
        output.stdout.starts_with(&server.endpoint())
    });
    assert!(is_listed);
}

fn client_of(endpoints: &[&str]) -> FluentClient {
    let config = Config {
        dial_timeout: FOREVER,
        // Without pings, only the calls themselves can notice a frozen member.
        keep_alive_time: FOREVER,
        ..Config::new(endpoints.iter().copied())
    };
    FluentClient::from(Client::new(&config).expect("valid endpoints"))
}

/// Waits until ten puts in a row succeed, which they cannot while some go to a frozen member.
async fn wait_until_all_puts_succeed(client: &Client) {
    let client = FluentClient::from(client.with_timeout(Duration::from_secs(1)));
    let puts = async {
        let mut successes = 0;
        while successes < 10 {
            let put = client.put("k", "v").await;
            successes = if put.is_ok() { successes + 1 } else { 0 };
        }
    };
    let finished = tokio::time::timeout(LIMIT, puts).await;
    assert!(finished.is_ok(), "calls still go to the frozen member");
}

#[test]
fn client_stops_using_a_member_that_freezes() {
    let server = start_kvorum(&[]);
    let relay = Relay::new(server.port(), FOREVER);
    let client = client_of(&[&relay.address, &server.endpoint()]);
    block_on(async {
        wait_until_all_puts_succeed(&client).await;
        relay.set_impaired(true);
        wait_until_all_puts_succeed(&client).await;
    });
}

#[test]
fn keep_alive_moves_on_from_a_member_that_freezes() {
    let server = start_kvorum(&[]);
    let relay = Relay::new(server.port(), FOREVER);
    block_on(async {
        let granted = client_of(&[&server.endpoint()]).lease_grant(9).await;
        let client = client_of(&[&relay.address, &server.endpoint()]);
        let mut keeper = client.lease_keep_alive(LeaseId(granted.unwrap().id));
        assert!(keeper.next().await.unwrap().is_some());
        relay.set_impaired(true);
        assert!(keeper.next().await.unwrap().is_some(), "the lease is lost");
    });
}

pub(super) fn start_grpc_proxy(endpoints: &str) -> (BackgroundProcess, u16) {
    let port = free_port();
    let words = format!("grpc-proxy start --listen-addr=127.0.0.1:{port} --endpoints={endpoints}");
    let proxy = BackgroundProcess::spawn(&mut command(
        &Kvorum.etcd_binary().expect("Kvorum is built"),
        &words,
    ));
    wait_for_line(&proxy, "notifying init daemon");
    (proxy, port)
}

#[test]
fn grpc_proxy_serves_calls_and_metrics_despite_dead_endpoints() {
    let server = start_kvorum(&[]);
    let (_proxy, port) = start_grpc_proxy(&behind_dead_endpoints("http", server.port()));
    // None of these commands takes the proxy's fast path.
    for words in [
        "lease grant 60",
        "lock l true",
        "get k --consistency=s",
        "alarm list",
        "user list",
    ] {
        succeed(&mut etcdctl(&format!("127.0.0.1:{port}"), words));
    }
    let page = http::get(port, "/metrics").unwrap();
    assert!(page.body.contains("\netcd_server_id"), "{page:?}");
}

#[test]
fn grpc_proxy_stops_using_a_member_that_freezes() {
    let server = start_kvorum(&[]);
    let relay = Relay::new(server.port(), FOREVER);
    let (proxy, port) = start_grpc_proxy(&format!("{},{}", relay.address, server.endpoint()));
    let connected = "the proxy connected to a member's endpoint";
    let first = wait_for_line(&proxy, connected);
    assert!(
        proxy
            .wait_for_output_line(connected, first + 1, LIMIT)
            .is_some()
    );
    relay.set_impaired(true);
    block_on(wait_until_all_puts_succeed(&client_of(&[&format!(
        "127.0.0.1:{port}"
    )])));
}
