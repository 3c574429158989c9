//! Members repair damaged and diverged checkpoints from their peers.

use std::fs::{self, OpenOptions};
use std::net::TcpStream;
use std::path::PathBuf;
use std::time::Duration;

use kvorum_e2e::cluster::TestCluster;
use kvorum_e2e::grpc::{RawGrpcConnection, block_on};
use kvorum_e2e::http;
use kvorum_e2e::peers::ServerUnderTest::{self, Kvorum, Official371, PreviousRelease};
use kvorum_e2e::recorder::{RecordingWorkload, find_violations};
use kvorum_e2e::small_disk::SmallDisk;
use kvorum_e2e::warnings::{self, causes};

use crate::faults::soak::clients;
use crate::versions::{
    GENUINE, NO_DEFAULT_COMPARISON, members_with_alarms, stop_and_corrupt_value,
};

const TIMEOUT: Duration = Duration::from_secs(120);
const VICTIM: usize = 0;
/// The workload leaves this key alone. Its value is [`GENUINE`].
const KEY: &str = "~k";
/// The log lines that follow the steps of a repair.
const STEPS: [&str; 4] = [
    "repairing this member's data",
    "receiving a peer's state",
    "received a peer's state",
    "repaired this member's data",
];

/// Starts a cluster with TLS and users.
pub(super) fn start_secured(subjects: &[ServerUnderTest]) -> Option<TestCluster> {
    let mut cluster =
        TestCluster::new_unstarted(subjects, &["--bcrypt-cost=4", "--snapshot-count=100"])?;
    clients::enable_tls(&mut cluster);
    cluster.launch_all();
    clients::enable_users(&cluster);
    Some(cluster)
}

pub(super) fn start_load(cluster: &TestCluster, members: &[usize]) -> RecordingWorkload {
    cluster.etcdctl_ok_on(members[0], &["get", KEY]);
    let revision = cluster
        .poll_until("status", || cluster.endpoint_status(members[0]))
        .revision;
    let addresses: Vec<_> = members
        .iter()
        .map(|it| cluster.client_address(*it))
        .collect();
    RecordingWorkload::start_at_revision(
        &addresses,
        1,
        revision,
        clients::connector(cluster.folder(), "worker"),
    )
}

pub(super) fn wait_for_writes(cluster: &TestCluster, load: &RecordingWorkload) {
    let goal = load.acknowledged_writes() + 100;
    cluster.poll_until("writes", || {
        (load.acknowledged_writes() >= goal).then_some(())
    });
}

/// Runs a member until it exits, and returns its exit code and output.
pub(crate) fn run_to_exit(cluster: &mut TestCluster, member: usize) -> (Option<i32>, String) {
    let before = cluster.log_lines(member).len();
    cluster.launch(member);
    let (status, _) = cluster.wait_exit(member);
    (
        status.code(),
        cluster.log_lines(member)[before..].join("\n"),
    )
}

fn state_path(cluster: &TestCluster, name: &str) -> PathBuf {
    cluster
        .data_directory(VICTIM)
        .join("member/state")
        .join(name)
}

fn state_files(cluster: &TestCluster, name_part: &str) -> Vec<PathBuf> {
    let entries = fs::read_dir(state_path(cluster, ""))
        .expect("a directory")
        .flatten();
    entries
        .filter(|it| it.file_name().to_string_lossy().contains(name_part))
        .map(|it| it.path())
        .collect()
}

fn remove_state_files(cluster: &TestCluster, name_part: &str) {
    for file in state_files(cluster, name_part) {
        fs::remove_file(file).expect("a file to remove");
    }
}

/// Changes the key's value in each segment of the stopped victim.
fn flip_value(cluster: &TestCluster) {
    for file in state_files(cluster, ".seg") {
        let mut bytes = fs::read(&file).expect("a segment");
        while let Some(at) = bytes
            .windows(GENUINE.len())
            .position(|it| it == GENUINE.as_bytes())
        {
            bytes[at] ^= 1;
        }
        fs::write(file, bytes).expect("a writable segment");
    }
}

/// Like an unreadable sector, this raises SIGBUS.
fn truncate_segments(cluster: &TestCluster) {
    for file in state_files(cluster, ".seg") {
        // A merge may have removed it.
        let _ = OpenOptions::new().write(true).truncate(true).open(file);
    }
}

/// Repeats `provoke` until the victim has stopped.
fn wait_for_failure(cluster: &mut TestCluster, provoke: impl Fn(&TestCluster)) {
    cluster.poll_until("the member to stop", || {
        provoke(cluster);
        TcpStream::connect(cluster.client_address(VICTIM)).err()
    });
    assert!(!cluster.wait_exit(VICTIM).0.success());
}

fn read_value(cluster: &TestCluster) {
    let get = [
        "get",
        KEY,
        "--print-value-only",
        "--consistency=s",
        "--command-timeout=500ms",
        "--dial-timeout=500ms",
    ];
    let value = cluster.etcdctl_on(VICTIM, &get).stdout;
    assert!(["", GENUINE].contains(&value.trim()), "{value}");
}

/// Kills the victim after a step of its repair, and expects the next start to complete it.
fn repair_with_kill(cluster: &mut TestCluster, step: &str) {
    remove_state_files(cluster, "repaired-");
    cluster.launch(VICTIM);
    assert!(cluster.wait_for_log_line(VICTIM, step, TIMEOUT), "{step}");
    cluster.restart(VICTIM);
    assert_eq!(state_files(cluster, "repaired-").len(), 1);
    assert!(
        cluster
            .etcdctl_ok_on(VICTIM, &["get", KEY])
            .contains(GENUINE)
    );
}

fn check_repairs_under_load(third: ServerUnderTest) {
    warnings::allow(causes::DAMAGE);
    warnings::allow(causes::DIVERGENCE);
    warnings::allow(causes::EXIT);
    let Some(mut cluster) = start_secured(&[Kvorum, Kvorum, third]) else {
        return;
    };
    let id = cluster.member_id_hex(VICTIM);
    cluster.put(KEY, GENUINE);
    stop_and_corrupt_value(&mut cluster, VICTIM);
    cluster.restart(VICTIM);
    for command in [&["del", "later"][..], &["put", KEY, "--ignore-value"]] {
        cluster.poll_until("a write", || {
            (cluster.etcdctl_on(1, command).code == Some(0)).then_some(())
        });
    }
    cluster.wait_exit(VICTIM);
    let load = start_load(&cluster, &[1, 2, VICTIM]);
    repair_with_kill(&mut cluster, STEPS[1]);

    let faults: [fn(&mut TestCluster); 4] = [
        |cluster| {
            cluster.kill(VICTIM);
            remove_state_files(cluster, ".seg");
        },
        |cluster| {
            cluster.kill(VICTIM);
            fs::write(state_path(cluster, "manifest"), "garbage").expect("a writable manifest");
        },
        |cluster| {
            wait_for_failure(cluster, |cluster| {
                truncate_segments(cluster);
                read_value(cluster);
            });
        },
        |cluster| {
            cluster.kill(VICTIM);
            flip_value(cluster);
            cluster.add_flags(VICTIM, &["--kvorum-scrub-pause=100ms"]);
            let (_, output) = run_to_exit(cluster, VICTIM);
            assert!(output.contains("damaged at offset"), "{output}");
        },
    ];
    for (fault, step) in faults.into_iter().zip(STEPS) {
        fault(&mut cluster);
        wait_for_writes(&cluster, &load);
        repair_with_kill(&mut cluster, step);
    }
    let violations = find_violations(&load.stop_and_collect());
    assert!(violations.is_empty(), "{}", violations.join("\n"));
    cluster.wait_for_equal_hashes();
    assert_eq!(cluster.member_id_hex(VICTIM), id);
    assert!(members_with_alarms(&cluster).is_empty());
}

#[test]
fn member_repairs_every_defect_under_load_beside_etcd() {
    check_repairs_under_load(Official371);
}

#[test]
fn member_repairs_every_defect_beside_previous_release() {
    check_repairs_under_load(PreviousRelease);
}

/// Starts a cluster, and stops the victim once it has a checkpoint with the key.
fn start_and_stop_victim(others: ServerUnderTest) -> Option<TestCluster> {
    warnings::allow(causes::DAMAGE);
    warnings::allow(causes::EXIT);
    let mut cluster = TestCluster::start(&[Kvorum, others, others], &[])?;
    cluster.etcdctl_ok_on(VICTIM, &["put", KEY, GENUINE]);
    cluster.poll_until("a checkpoint", || {
        cluster.etcdctl_on(VICTIM, &["defrag"]);
        state_path(&cluster, "manifest").exists().then_some(())
    });
    cluster.wait_for_equal_hashes();
    cluster.kill(VICTIM);
    Some(cluster)
}

fn assert_start_fails(cluster: &mut TestCluster, text: &str) {
    let (code, output) = run_to_exit(cluster, VICTIM);
    assert!(code == Some(1) && output.contains(text), "{output}");
}

#[test]
fn three_repairs_a_day_need_only_one_peer() {
    let Some(mut cluster) = start_and_stop_victim(Kvorum) else {
        return;
    };
    cluster.kill(2);
    flip_value(&cluster);
    cluster.restart(VICTIM);
    wait_for_failure(&mut cluster, read_value);
    cluster.restart(VICTIM);
    assert!(cluster.wait_for_log_line(VICTIM, r#""compressed":true"#, TIMEOUT));
    let page = http::get(cluster.client_port(VICTIM), "/metrics").expect("a page");
    assert!(
        http::parse_metric_samples(&page.body)[r#"kvorum_repair_last_timestamp_seconds{cause="damage"}"#]
            > 0.0
    );

    truncate_segments(&cluster);
    wait_for_failure(&mut cluster, read_value);
    assert!(
        cluster
            .log_lines(VICTIM)
            .iter()
            .any(|line| line.contains("SIGBUS"))
    );
    assert!(state_path(&cluster, "damaged").exists());
    cluster.add_flags(VICTIM, &["--kvorum-repair=false"]);
    assert_start_fails(&mut cluster, "segment is damaged");
    cluster.add_flags(VICTIM, &["--kvorum-repair=true"]);
    for _ in 0..2 {
        cluster.restart(VICTIM);
        assert!(
            cluster
                .etcdctl_ok_on(VICTIM, &["get", KEY])
                .contains(GENUINE)
        );
        cluster.kill(VICTIM);
        remove_state_files(&cluster, "manifest");
    }
    assert_start_fails(&mut cluster, "repaired 3 times within a day");
    assert!(state_path(&cluster, "../state.damaged-1/manifest").exists());
}

/// Guards against a leader that sends the same truncated snapshot for ever.
#[test]
fn leader_that_finds_damage_in_a_snapshot_makes_way_for_a_sound_one() {
    warnings::allow(causes::DAMAGE);
    warnings::allow(causes::EXIT);
    let flags = ["--snapshot-count=10", "--snapshot-catchup-entries=5"];
    let Some(mut cluster) = TestCluster::start(&[Kvorum; 3], &flags) else {
        return;
    };
    cluster.kill(2);
    cluster.wait_for_leader();
    cluster.put(KEY, GENUINE);
    for number in 0..50 {
        cluster.put("other", &number.to_string());
    }
    cluster.poll_until("a checkpoint", || {
        cluster.etcdctl_on(VICTIM, &["defrag"]);
        state_path(&cluster, "manifest").exists().then_some(())
    });
    cluster.kill(VICTIM);
    flip_value(&cluster);
    cluster.add_flags(VICTIM, &[NO_DEFAULT_COMPARISON]);
    cluster.restart(VICTIM);
    cluster.move_leader_to(VICTIM);
    cluster.wait_until_log_is_shorter(VICTIM, 50);
    cluster.launch(2);
    wait_for_failure(&mut cluster, |_| ());
    let log = cluster.log_lines(VICTIM).join("\n");
    assert!(log.contains("sending database snapshot"), "{log}");
    cluster.restart(VICTIM);
    cluster.wait_for_equal_hashes();
    assert!(cluster.etcdctl_ok_on(2, &["get", KEY]).contains(GENUINE));
}

#[test]
fn repair_waits_for_space_for_a_second_copy() {
    warnings::allow(causes::DAMAGE);
    warnings::allow(causes::EXIT);
    /// More than the reserve, which is an eighth of the disk and released at startup.
    const DATA_MEBIBYTES: u64 = 48;
    let Some(mut cluster) = TestCluster::new_unstarted(&[Kvorum; 2], &[]) else {
        return;
    };
    let test = "repair_waits_for_space_for_a_second_copy";
    let Some(disk) = SmallDisk::mount_for_member(&mut cluster, VICTIM, 256 << 20, test) else {
        return;
    };
    let log = cluster.folder().join("log").display().to_string();
    cluster.add_flags(VICTIM, &["--wal-dir", &log]);
    cluster.launch_all();
    block_on(async {
        let open = RawGrpcConnection::open(cluster.client_port(VICTIM)).await;
        let connection = open.expect("the server accepts connections");
        for number in 0..DATA_MEBIBYTES {
            let key = format!("key{number}");
            let put = connection.put_value_of_size(&key, 1 << 20).await;
            put.expect("acknowledged");
        }
    });
    cluster.put(KEY, GENUINE);
    let member = disk.data_directory().join("member");
    cluster.poll_until("a checkpoint", || {
        cluster.etcdctl_on(VICTIM, &["defrag"]);
        member.join("state/manifest").exists().then_some(())
    });
    cluster.wait_for_equal_hashes();
    cluster.kill(VICTIM);
    fs::write(member.join("state/damaged"), "").expect("a writable directory");
    disk.add_ballast(disk.free_bytes() - (4 << 20));

    let (code, output) = run_to_exit(&mut cluster, VICTIM);
    let needed_megabytes = output
        .split_once("second copy of the data, which needs about ")
        .and_then(|(_, rest)| rest.split_once(" MB")?.0.parse::<u64>().ok());
    assert!(
        code == Some(1)
            && needed_megabytes
                .is_some_and(|it| (DATA_MEBIBYTES..2 * DATA_MEBIBYTES).contains(&it)),
        "{output}"
    );
    assert!(member.join("state/manifest").exists() && !member.join("state.repair").exists());

    disk.remove_ballast();
    cluster.restart(VICTIM);
    assert!(member.join("state.damaged-1/manifest").exists());
    assert!(
        cluster
            .etcdctl_ok_on(VICTIM, &["get", KEY])
            .contains(GENUINE)
    );
}

fn check_without_sender(cluster: &mut TestCluster, reason: &str) {
    fs::write(state_path(cluster, "damaged"), "").expect("a writable directory");
    cluster.restart(VICTIM);
    assert!(cluster.wait_for_log_line(VICTIM, "starting without a repair", TIMEOUT));
    cluster.kill(VICTIM);
    remove_state_files(cluster, ".seg");
    assert_start_fails(cluster, reason);
    assert!(state_path(cluster, "manifest").exists());
}

#[test]
fn repair_says_that_etcd_cannot_send_its_state() {
    if let Some(mut cluster) = start_and_stop_victim(Official371) {
        check_without_sender(&mut cluster, "it runs etcd or an older Kvorum");
    }
}

#[test]
fn repair_with_users_needs_peer_certificates() {
    let Some(mut cluster) = start_and_stop_victim(Kvorum) else {
        return;
    };
    cluster.poll_until("authentication", || {
        cluster.etcdctl(&["user", "add", "root:secret"]);
        cluster.etcdctl(&["auth", "enable"]);
        let is_enabled = |member| {
            cluster
                .etcdctl_on(member, &["get", KEY])
                .stderr
                .contains("user name is empty")
        };
        (is_enabled(1) && is_enabled(2)).then_some(())
    });
    remove_state_files(&cluster, ".seg");
    assert_start_fails(&mut cluster, "--peer-trusted-ca-file");
    // Only a later entry makes sure that the WAL says that authentication is committed.
    cluster.etcdctl_ok_on(1, &["put", "k", "v", "--user=root:secret"]);
    cluster.restart(1);
    assert!(cluster.wait_for_log_line(1, "peers cannot repair", TIMEOUT));
}
