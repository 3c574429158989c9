//! Tests that run programs built on the official Go client.

use std::process::Command;
use std::time::{Duration, Instant};

use kvorum_e2e::grpc::{RawGrpcConnection, block_on};
use kvorum_e2e::machine_time::StallTolerantStopwatch;
use kvorum_e2e::on_each_server;
use kvorum_e2e::peers::{ServerUnderTest, third_party_file};
use kvorum_e2e::process::{BackgroundProcess, run_to_completion};
use kvorum_e2e::server::SingleMemberServer;
use kvorum_proto::etcdserverpb::{
    LeaseLeasesRequest, LeaseLeasesResponse, LeaseTimeToLiveRequest, LeaseTimeToLiveResponse,
};

const TIMEOUT: Duration = Duration::from_secs(120);
/// The lease TTL, which must match the one in the Go service registration program.
const TTL: Duration = Duration::from_secs(5);

/// Runs a Go program against a fresh server.
fn assert_program_output(subject: ServerUnderTest, name: &str, verb: Option<&str>, expected: &str) {
    let Some(program) = third_party_file("client-go", name) else {
        return;
    };
    let Some(server) = SingleMemberServer::start(subject, &[]) else {
        return;
    };
    let mut command = Command::new(program);
    let outcome = run_to_completion(command.arg(server.endpoint()).args(verb), "", TIMEOUT);
    assert_eq!(outcome.stdout, expected, "{}", outcome.stderr);
    assert_eq!(outcome.code, Some(0), "{}", outcome.stderr);
}

on_each_server!(
    go_client_puts_gets_and_deletes_a_unicode_key,
    go_client_watch_receives_events_with_previous_values,
    go_client_tracks_services_by_listing_and_watching_a_prefix,
    go_client_keeps_a_lease_alive_and_revokes_it,
    leased_key_expires_on_time_after_go_client_is_killed,
);

fn go_client_puts_gets_and_deletes_a_unicode_key(subject: ServerUnderTest) {
    assert_program_output(
        subject,
        "kv",
        None,
        "ключ/日本/ß = värde ☃ 🦀 version 1\n\
         read at the revision of the write: true\n\
         deleted 1\n",
    );
}

fn go_client_watch_receives_events_with_previous_values(subject: ServerUnderTest) {
    assert_program_output(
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

fn go_client_tracks_services_by_listing_and_watching_a_prefix(subject: ServerUnderTest) {
    assert_program_output(
        subject,
        "discovery",
        None,
        "listed one@127.0.0.1:80 two@127.0.0.1:80\n\
         PUT one@127.0.0.1:80 three@127.0.0.1:81 two@127.0.0.1:80\n\
         DELETE three@127.0.0.1:81 two@127.0.0.1:80\n",
    );
}

fn go_client_keeps_a_lease_alive_and_revokes_it(subject: ServerUnderTest) {
    assert_program_output(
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

fn leased_key_expires_on_time_after_go_client_is_killed(subject: ServerUnderTest) {
    // Expiry is checked every 500 ms, plus slack for a busy machine.
    const EXPIRY_SLACK: Duration = Duration::from_secs(3);
    const ALIVE: &str = "alive 5";
    let Some(program) = third_party_file("client-go", "registration") else {
        return;
    };
    let Some(server) = SingleMemberServer::start(subject, &[]) else {
        return;
    };
    let mut command = Command::new(&program);
    let mut holder = BackgroundProcess::spawn(command.args([server.endpoint().as_str(), "hold"]));
    // Five keep-alives take longer than the TTL, which proves that they renew the lease.
    let mut from = 0;
    for _ in 0..5 {
        let line = holder.wait_for_output_line(ALIVE, from, TIMEOUT);
        from = 1 + line.unwrap_or_else(|| panic!("not kept alive: {:?}", holder.output_lines()));
    }
    holder.kill();
    let (killed, late) = (Instant::now(), StallTolerantStopwatch::start());
    let left = block_on(remaining_ttl_of_only_lease(server.port()));
    let mut command = Command::new(&program);
    let gone = run_to_completion(
        command.args([server.endpoint().as_str(), "gone"]),
        "",
        TIMEOUT,
    );
    let took = killed.elapsed();
    let late = late.elapsed();
    assert_eq!(gone.stdout, "present 1\nDELETE\n", "{}", gone.stderr);
    // Expiry is never early and at most slightly late.
    assert!(
        took >= left,
        "expired after {took:?} despite a remaining TTL of {left:?}"
    );
    assert!(late < TTL + EXPIRY_SLACK, "expired only after {late:?}");
}

/// Returns the remaining TTL of the server's only lease, in whole seconds.
async fn remaining_ttl_of_only_lease(port: u16) -> Duration {
    let connection = RawGrpcConnection::open(port)
        .await
        .expect("the server accepts connections");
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
