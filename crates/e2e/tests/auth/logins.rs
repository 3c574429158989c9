//! Passwords and simple tokens.

use std::time::{Duration, Instant};

use kvorum_e2e::cluster::Cluster;
use kvorum_e2e::grpc::Connection;
use kvorum_e2e::peers::Subject;
use kvorum_e2e::{http, on_each_server};
use kvorum_proto::etcdserverpb::{AuthenticateResponse, StatusResponse};
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use tokio::task::JoinSet;

use crate::client::{self, Client, INVALID_TOKEN, OK, PASSWORD, RUNTIME};
use crate::clusters::{STEADY, leader};
use crate::requests::*;

on_each_server!(simple_token_ends_with_its_password_user_or_authentication);

fn status() -> Request {
    rpc("Maintenance/Status", ())
}

fn simple_token_ends_with_its_password_user_or_authentication(subject: Subject) {
    let Some((_server, root)) = client::start(subject, &[]) else {
        return;
    };
    let mut bearer = root.with_token(&format!("Bearer {}", root.token));
    bearer.header = "authorization";
    bearer.add_user("ann", &[]);
    for (changes, expected) in [
        (vec![revoke_role("ann", "ann")], OK),
        (vec![change_password("ann", PASSWORD, "")], INVALID_TOKEN),
        (
            vec![named("UserDelete", "ann"), add_user("ann", Some(PASSWORD))],
            INVALID_TOKEN,
        ),
        (
            vec![rpc("Auth/AuthDisable", ()), rpc("Auth/AuthEnable", ())],
            INVALID_TOKEN,
        ),
    ] {
        let ann = root.login("ann");
        changes.into_iter().for_each(|change| root.must(change));
        assert_eq!(ann.outcome(&status()), expected);
    }
}

#[test]
fn made_up_token_and_token_from_before_a_restart_are_refused() {
    let (mut server, root) = client::start(Subject::Kvorum, &[]).expect("Kvorum is built");
    let (secret, index) = root.token.split_once('.').expect("two parts");
    let applied = root.ask::<StatusResponse>(status()).raft_applied_index;
    assert_eq!((secret.len(), index.parse()), (16, Ok(applied - 1)));
    for token in [
        secret,
        &format!("{secret}.1"),
        &format!(".{index}"),
        "abc.18446744073709551615",
    ] {
        for request in [status(), keep_alive(1)] {
            assert_eq!(
                root.with_token(token).outcome(&request),
                INVALID_TOKEN,
                "{token}"
            );
        }
    }
    root.must(put("key"));
    server.terminate();
    server.restart();
    let again = Client::connect(server.port()).with_token(&root.token);
    assert_eq!(again.outcome(&status()), INVALID_TOKEN);
    again.login("root").must(status());
}

#[test]
fn unused_simple_token_expires() {
    let (_server, root) = client::start(Subject::Kvorum, &["--auth-token-ttl=1"]).expect("Kvorum is built");
    // Polling would keep the token alive.
    std::thread::sleep(Duration::from_millis(1_100));
    assert_eq!(root.outcome(&status()), INVALID_TOKEN);
}

/// Prints the time. For the figure in `docs/authentication.md`, run it on a release build with `--nocapture`.
#[test]
fn login_storm_after_a_failover_costs_one_hash_per_user_and_member() {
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
    let Some(mut cluster) = Cluster::start(&[Subject::Kvorum; 3], &[STEADY]) else {
        return;
    };
    let root = Client::connect(cluster.client_port(0)).enable_authentication();
    let first = leader(&cluster, &root.token);
    let admin = Client::connect(cluster.client_port(first)).with_token(&root.token);
    for user in 0..USERS {
        admin.must(add_user(&user.to_string(), Some(PASSWORD)));
    }
    let ports = [1, 2].map(|offset| cluster.client_port((first + offset) % 3));
    let hashes = || {
        let metrics = ports.map(|port| http::get(port, "/metrics").expect("an HTTP response").body);
        metrics
            .iter()
            .map(|page| http::samples(page)["kvorum_auth_password_hashes_total"] as usize)
            .sum::<usize>()
    };
    let (hashes_before, started) = (hashes(), Instant::now());
    cluster.kill(first);
    leader(&cluster, &root.token);
    RUNTIME.block_on(async {
        let (mut logins, mut opened) = (JoinSet::new(), Vec::new());
        for number in 0..CLIENTS {
            if number < connections {
                opened.push(Client::new(
                    Connection::open(ports[number / USERS % 2]).await,
                ));
            }
            let client = opened[number % connections].clone();
            logins.spawn(async move {
                let mut call = client
                    .send(&login(&(number % USERS).to_string(), PASSWORD))
                    .await;
                let response = call.next::<AuthenticateResponse>().await.expect("a login");
                let token = response.expect("a response").token;
                let mut call = client.with_token(&token).send(&status()).await;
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
