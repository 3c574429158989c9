//! Tests that the check finds the data directories on which a start would fail.

use std::fs;

use kvorum_e2e::cluster::TestCluster;
use kvorum_e2e::http::send_raw_http;
use kvorum_e2e::peers::ServerUnderTest;
use kvorum_e2e::server::SingleMemberServer;
use kvorum_e2e::small_disk::SmallDisk;

use crate::preflight::report::{Report, check_command_for_process};

#[test]
fn check_finds_v2_keys_of_a_running_member() {
    let Some(server) = SingleMemberServer::start(ServerUnderTest::Official351, &["--enable-v2"])
    else {
        return;
    };
    let put = "PUT /v2/keys/k?value=v HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\n\r\n";
    let response = send_raw_http(server.port(), put.as_bytes()).expect("a response");
    assert!(response.starts_with(b"HTTP/1.1 201"));
    // The next write also records in the WAL that this one is committed.
    send_raw_http(server.port(), put.as_bytes()).expect("a response");
    let mut command = check_command_for_process(server.pid());
    Report::run(&mut command).assert_exactly(&[]);
    Report::run(command.arg("--enable-v2=false")).assert_exactly(&[("data", "--enable-v2")]);
}

#[test]
fn check_finds_a_damaged_database() {
    let Some(mut server) = SingleMemberServer::start(ServerUnderTest::Official3614, &[]) else {
        return;
    };
    let mut command = check_command_for_process(server.pid());
    server.terminate();
    let database = server.data_directory().join("member/snap/db");
    fs::write(database, vec![0xaa; 32 << 10]).expect("a writable file");
    let report = Report::run(&mut command);
    report.assert_exactly(&[("data", "no valid meta page")]);
    assert!(!report.text.contains("remedy: page"), "{}", report.text);
}

/// The check said "data: ok", because the start goes on.
#[test]
fn check_finds_damage_that_no_start_repairs() {
    let mut server =
        SingleMemberServer::start(ServerUnderTest::Kvorum, &[]).expect("Kvorum is built");
    let mut command = check_command_for_process(server.pid());
    server.terminate();
    Report::run(&mut command).assert_exactly(&[]);
    for marker in ["damaged", "damage-unrepaired"] {
        let path = server.data_directory().join("member/state").join(marker);
        fs::write(&path, "").expect("a writable directory");
        Report::run(&mut command).assert_exactly(&[("data", "its data is damaged")]);
        fs::remove_file(path).expect("a file");
    }
}

#[test]
fn check_finds_a_disk_too_small_for_the_takeover() {
    let Some(mut cluster) = TestCluster::new_unstarted(&[ServerUnderTest::Official351], &[]) else {
        return;
    };
    let test = "check_finds_a_disk_too_small_for_the_takeover";
    let Some(disk) = SmallDisk::mount_for_member(&mut cluster, 0, 640 << 20, test) else {
        return;
    };
    cluster.launch_all();
    let mut command = check_command_for_process(cluster.pid(0));
    cluster.terminate(0);
    command.arg("--data-dir").arg(disk.data_directory());
    Report::run(&mut command).assert_exactly(&[]);
    disk.add_ballast(disk.free_bytes() - (1 << 20));
    Report::run(&mut command).assert_exactly(&[("data", "space")]);
}
