//! The dashboard shows the right diagnosis for each fault.

use std::thread;

use kvorum_e2e::grpc::{RawGrpcConnection, block_on};
use kvorum_proto::etcdserverpb::{
    AlarmRequest, AlarmResponse, AlarmType, alarm_request::AlarmAction,
};
use rustix::process::Signal;

use crate::dashboard::browser::Browser;

#[test]
fn dashboard_diagnosis_reports_most_severe_of_several_faults() {
    let Some((mut browser, mut cluster)) =
        Browser::launch_with_unstarted_cluster(&["--quota-backend-bytes=1000000"])
    else {
        return;
    };
    cluster.launch_all();
    let port = cluster.client_port(0);
    let put = |key, bytes| {
        block_on(async {
            RawGrpcConnection::open(port)
                .await?
                .put_value_of_size(key, bytes)
                .await
        })
    };
    browser.run_step("open", "overview");
    browser.run_step("sentence", r"^Healthy\. n\d has led for ");
    browser.run_step("audit", "empty");
    put("/logs/1", 850_000).unwrap();
    browser.run_step("sentence", r"^Space is running out: \d\d %");
    for _ in 0..4 {
        cluster.move_leader_to((cluster.wait_for_leader() + 1) % 3);
    }
    browser.run_step("sentence", "^Leadership is unstable");

    cluster.move_leader_to(1);
    cluster.signal(2, Signal::STOP);
    browser.run_step(
        "sentence",
        r"^n2 is unreachable\. One more loss stops writes",
    );
    browser.run_step("text", "timed out");
    browser.run_step("text", "^Leadership is unstable");
    browser.run_step("noLatency", "n2");
    browser.run_step("audit", "unreachable");
    cluster.signal(2, Signal::CONT);
    browser.run_step("sentence", "^Leadership is unstable");
    let member_id = u64::from_str_radix(&cluster.member_id_hex(1), 16).unwrap();
    cluster.kill(1);
    browser.run_step("sentence", "^n1 is unreachable");

    // Raising the alarm needs a leader.
    cluster.move_leader_to(0);
    put("/logs/2", 500_000).unwrap_err();
    browser.run_step("sentence", "^No space: writes are refused");
    browser.run_step("audit", "no-space");
    let alarm = AlarmRequest {
        action: AlarmAction::Activate as i32,
        member_id,
        alarm: AlarmType::Corrupt as i32,
    };
    cluster.poll_until("alarm", || {
        block_on(async {
            RawGrpcConnection::open(port)
                .await?
                .call::<AlarmResponse>("etcdserverpb.Maintenance/Alarm", &alarm)
                .await
        })
        .ok()
    });
    browser.run_step("sentence", "^The data of n1 differ");

    cluster.kill(2);
    browser.run_step("sentence", "^No quorum: 1 of 3 voters reached, 2 needed");
    browser.run_step("text", "Start the missing members");
    browser.run_step("audit", "no-quorum");
    browser.run_step("open", "keys");
    browser.run_step("text", "may be out of date");
    cluster.kill(0);
    browser.run_step("text", "Other members:");
}

#[test]
fn dashboard_shows_leader_election() {
    let slow_election = [
        "--election-timeout=50000",
        "--initial-election-tick-advance=false",
    ];
    let Some((mut browser, mut cluster)) = Browser::launch_with_unstarted_cluster(&slow_election)
    else {
        return;
    };
    // One at a time: initial members that start together wait an election timeout for each other.
    for member in 0..2 {
        cluster.launch(member);
        cluster.poll_until("the page", || {
            kvorum_e2e::http::get(cluster.client_port(member), "/dashboard/").ok()
        });
    }
    browser.run_step("open", "overview");
    browser.run_step("sentence", r"^Electing for \d+ s");
    browser.run_step("open", "keys");
    browser.run_step("text", "has not reached a quorum since it started");

    // A member that hangs keeps its connections open, so no call fails for a long time.
    browser.run_step("open", "overview");
    cluster.signal(0, Signal::STOP);
    browser.run_step("sentence", "^State unknown");
    browser.run_step("text", "timed out");
    cluster.kill(0);
}

#[test]
fn dashboard_identifies_member_with_slow_disk() {
    let Some((mut browser, mut cluster)) =
        Browser::launch_with_unstarted_cluster(&["--warning-unary-request-duration=100ms"])
    else {
        return;
    };
    // With -D the member stays our child process, and strace ends with it.
    let strace = "strace -Df --seccomp-bpf -o /dev/null -e trace=fdatasync,pwritev2 -e inject=fdatasync,pwritev2:delay_exit=200000";
    for member in [1, 2] {
        cluster.set_wrapper_command(member, &strace.split(' ').collect::<Vec<_>>());
    }
    cluster.launch_all();
    let reader = thread::spawn(move || {
        browser.run_step("open", "overview");
        browser.run_step("sentence", "^Slow: writes wait for the disk of n[12]");
        browser.run_step("audit", "slow-disk");
        browser.run_step("open", "slow");
        browser.run_step("text", "^Put$");
        browser.run_step("audit", "slow-requests");
    });
    while !reader.is_finished() {
        cluster.put("key", "value");
    }
    reader.join().unwrap();
}
