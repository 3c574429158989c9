//! Programs that use the official Go client.

use std::process::Command;
use std::time::{Duration, Instant};

use kvorum_e2e::grpc::{Connection, block_on};
use kvorum_e2e::machine_time::MachineTime;
use kvorum_e2e::on_each_server;
use kvorum_e2e::peers::{Subject, peer};
use kvorum_e2e::process::{Process, run};
use kvorum_e2e::server::Server;
use kvorum_proto::etcdserverpb::{
    LeaseLeasesRequest, LeaseLeasesResponse, LeaseTimeToLiveRequest, LeaseTimeToLiveResponse,
};

const LIMIT: Duration = Duration::from_secs(120);
/// Must match the TTL in the registration program.
const TTL: Duration = Duration::from_secs(5);

/// Runs a Go program against a fresh server.
fn check(subject: Subject, name: &str, verb: Option<&str>, expected: &str) {
    let Some(program) = peer("client-go", name) else {
        return;
    };
    let Some(server) = Server::start(subject, &[]) else {
        return;
    };
    let mut command = Command::new(program);
    let outcome = run(command.arg(server.endpoint()).args(verb), "", LIMIT);
    assert_eq!(outcome.stdout, expected, "{}", outcome.stderr);
    assert_eq!(outcome.code, Some(0), "{}", outcome.stderr);
}

on_each_server!(
    put_and_get_with_deadlines,
    watch_prints_type_key_and_value,
    service_discovery_by_prefix,
    registration_is_kept_alive_and_revoked,
    registration_disappears_after_a_kill,
);

fn put_and_get_with_deadlines(subject: Subject) {
    check(
        subject,
        "kv",
        None,
        "ключ/日本/ß = värde ☃ 🦀 version 1\n\
         read at the revision of the write: true\n\
         deleted 1\n",
    );
}

fn watch_prints_type_key_and_value(subject: Subject) {
    check(
        subject,
        "watch",
        None,
        "created: true\n\
         PUT watched/a \"1\" after nothing\n\
         PUT watched/a \"2\" after 1\n\
         PUT watched/é \"3\" after nothing\n\
         DELETE watched/a \"\" after 2\n",
    );
}

fn service_discovery_by_prefix(subject: Subject) {
    check(
        subject,
        "discovery",
        None,
        "listed one@127.0.0.1:80 two@127.0.0.1:80\n\
         PUT one@127.0.0.1:80 three@127.0.0.1:81 two@127.0.0.1:80\n\
         DELETE three@127.0.0.1:81 two@127.0.0.1:80\n",
    );
}

fn registration_is_kept_alive_and_revoked(subject: Subject) {
    check(
        subject,
        "registration",
        Some("revoke"),
        "kept alive, ttl 5\n\
         kept alive, ttl 5\n\
         granted 5, within: true, keys [registered/revoke]\n\
         revoked, keys left 0\n\
         put with it: etcdserver: requested lease not found\n",
    );
}

fn registration_disappears_after_a_kill(subject: Subject) {
    // Expiry is checked every 500 ms, plus slack for a busy machine.
    const LATE: Duration = Duration::from_secs(3);
    const ALIVE: &str = "alive 5";
    let Some(program) = peer("client-go", "registration") else {
        return;
    };
    let Some(server) = Server::start(subject, &[]) else {
        return;
    };
    let mut command = Command::new(&program);
    let mut holder = Process::spawn(command.args([server.endpoint().as_str(), "hold"]));
    // Five keep-alives take longer than the TTL, which proves that they renew the lease.
    let mut from = 0;
    for _ in 0..5 {
        let line = holder.wait_for(ALIVE, from, LIMIT);
        from = 1 + line.unwrap_or_else(|| panic!("not kept alive: {:?}", holder.lines()));
    }
    holder.kill();
    let (killed, late) = (Instant::now(), MachineTime::start());
    let left = block_on(lifetime_left(server.port()));
    let mut command = Command::new(&program);
    let gone = run(
        command.args([server.endpoint().as_str(), "gone"]),
        "",
        LIMIT,
    );
    let took = killed.elapsed();
    let late = late.elapsed();
    assert_eq!(gone.stdout, "present 1\nDELETE\n", "{}", gone.stderr);
    // Expiry is never early and at most slightly late.
    assert!(took >= left, "expired after {took:?} despite a remaining TTL of {left:?}");
    assert!(late < TTL + LATE, "expired only after {late:?}");
}

/// Returns the remaining TTL of the server's only lease, in whole seconds.
async fn lifetime_left(port: u16) -> Duration {
    let connection = Connection::open(port).await.expect("the server accepts connections");
    let request = LeaseLeasesRequest {};
    let response = connection.call("etcdserverpb.Lease/LeaseLeases", &request);
    let leases: LeaseLeasesResponse = response.await.expect("leases");
    let request = LeaseTimeToLiveRequest {
        id: leases.leases[0].id,
        keys: false,
    };
    let response = connection.call("etcdserverpb.Lease/LeaseTimeToLive", &request);
    let lease: LeaseTimeToLiveResponse = response.await.expect("a lease");
    Duration::from_secs(lease.ttl.try_into().unwrap_or_default())
}
