//! Tests for password logins and for the expiry and revocation of simple tokens.

use std::time::{Duration, Instant};

use kvorum_e2e::cluster::TestCluster;
use kvorum_e2e::grpc::RawGrpcConnection;
use kvorum_e2e::peers::ServerUnderTest;
use kvorum_e2e::{http, on_each_server};
use kvorum_proto::etcdserverpb::{AuthenticateResponse, StatusResponse};
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use tokio::task::JoinSet;

use crate::auth::client::{self, AuthClient, INVALID_TOKEN, OK, PASSWORD, RUNTIME};
use crate::auth::clusters::{LONG_ELECTION_TIMEOUT, wait_for_leader};
use crate::auth::requests::*;

on_each_server!(password_change_user_deletion_and_auth_disable_revoke_tokens);

fn status_request() -> RpcUnderTest {
    rpc("Maintenance/Status", ())
}

fn password_change_user_deletion_and_auth_disable_revoke_tokens(subject: ServerUnderTest) {
    let Some((_server, root)) = client::start_with_auth(subject, &[]) else {
        return;
    };
    let mut bearer = root.with_token(&format!("Bearer {}", root.token));
    bearer.header = "authorization";
    bearer.add_user("ann", &[]);
    for (changes, expected) in [
        (vec![revoke_role("ann", "ann")], OK),
        (vec![change_password("ann", PASSWORD, "")], INVALID_TOKEN),
        (
            vec![
                auth_rpc_with_name("UserDelete", "ann"),
                add_user("ann", Some(PASSWORD)),
            ],
            INVALID_TOKEN,
        ),
        (
            vec![rpc("Auth/AuthDisable", ()), rpc("Auth/AuthEnable", ())],
            INVALID_TOKEN,
        ),
    ] {
        let ann = root.login("ann");
        changes
            .into_iter()
            .for_each(|change| root.assert_ok(change));
        assert_eq!(ann.call_status(&status_request()), expected);
    }
}

#[test]
fn forged_and_pre_restart_tokens_are_rejected() {
    let (mut server, root) =
        client::start_with_auth(ServerUnderTest::Kvorum, &[]).expect("Kvorum is built");
    let (secret, index) = root.token.split_once('.').expect("two parts");
    let applied = root
        .expect_response::<StatusResponse>(status_request())
        .raft_applied_index;
    assert_eq!((secret.len(), index.parse()), (16, Ok(applied - 1)));
    for token in [
        secret,
        &format!("{secret}.1"),
        &format!(".{index}"),
        "abc.18446744073709551615",
    ] {
        for request in [status_request(), keep_alive(1)] {
            assert_eq!(
                root.with_token(token).call_status(&request),
                INVALID_TOKEN,
                "{token}"
            );
        }
    }
    root.assert_ok(put("key"));
    server.terminate();
    server.restart();
    let again = AuthClient::connect(server.port()).with_token(&root.token);
    assert_eq!(again.call_status(&status_request()), INVALID_TOKEN);
    again.login("root").assert_ok(status_request());
}

#[test]
fn unused_simple_token_expires() {
    let (_server, root) = client::start_with_auth(ServerUnderTest::Kvorum, &["--auth-token-ttl=1"])
        .expect("Kvorum is built");
    // Polling would keep the token alive.
    std::thread::sleep(Duration::from_millis(1_100));
    assert_eq!(root.call_status(&status_request()), INVALID_TOKEN);
}

/// Also prints how long the logins took. To see that, run it on a release build
/// with `--nocapture`.
#[test]
fn login_storm_hashes_each_password_once_per_member() {
    const USERS: usize = 100;
    const CLIENTS: usize = 10_000;
    let maximum = getrlimit(Resource::Nofile).maximum;
    setrlimit(
        Resource::Nofile,
        Rlimit {
            current: maximum,
            maximum,
        },
    )
    .expect("within the hard limit");
    // Each client has its own connection if the machine allows that many.
    let connections = maximum.map_or(CLIENTS, |files| CLIENTS.min(files as usize * 3 / 4));
    let Some(mut cluster) =
        TestCluster::start(&[ServerUnderTest::Kvorum; 3], &[LONG_ELECTION_TIMEOUT])
    else {
        return;
    };
    let root = AuthClient::connect(cluster.client_port(0)).enable_authentication();
    let first = wait_for_leader(&cluster, &root.token);
    let admin = AuthClient::connect(cluster.client_port(first)).with_token(&root.token);
    for user in 0..USERS {
        admin.assert_ok(add_user(&user.to_string(), Some(PASSWORD)));
    }
    let ports = [1, 2].map(|offset| cluster.client_port((first + offset) % 3));
    let hashes = || {
        let metrics = ports.map(|port| http::get(port, "/metrics").expect("an HTTP response").body);
        metrics
            .iter()
            .map(|page| {
                http::parse_metric_samples(page)["kvorum_auth_password_hashes_total"] as usize
            })
            .sum::<usize>()
    };
    let (hashes_before, started) = (hashes(), Instant::now());
    cluster.kill(first);
    wait_for_leader(&cluster, &root.token);
    RUNTIME.block_on(async {
        let (mut logins, mut opened) = (JoinSet::new(), Vec::new());
        for number in 0..CLIENTS {
            if number < connections {
                opened.push(AuthClient::new(
                    RawGrpcConnection::open(ports[number / USERS % 2]).await,
                ));
            }
            let client = opened[number % connections].clone();
            logins.spawn(async move {
                let mut call = client
                    .send(&login(&(number % USERS).to_string(), PASSWORD))
                    .await;
                let response = call.next::<AuthenticateResponse>().await.expect("a login");
                let token = response.expect("a response").token;
                let mut call = client.with_token(&token).send(&status_request()).await;
                call.next_bytes().await.expect("a valid token");
            });
        }
        logins.join_all().await;
    });
    let (elapsed, hashed) = (started.elapsed(), hashes() - hashes_before);
    eprintln!("{CLIENTS} logins on {connections} connections: {elapsed:.1?}, {hashed} hashes");
    let cache_lifetimes = 1 + elapsed.as_secs() as usize / 60;
    assert!((USERS..=2 * USERS * cache_lifetimes).contains(&hashed));
}
