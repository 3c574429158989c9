//! The check fails for settings that would stop writes, and a start logs them.

use kvorum_e2e::cluster::TestCluster;
use kvorum_e2e::peers::ServerUnderTest::{Kvorum, Official371};

use crate::preflight::report::{
    Report, Scratch, TIMEOUT, check_command, check_command_for_process,
};

const SMALL_QUOTA: &str = "--quota-backend-bytes=300000";
const TOO_SMALL: (&str, &str) = ("settings", "--quota-backend-bytes is 300000 bytes");

#[test]
fn check_fails_for_limits_that_allow_no_write() {
    let scratch = Scratch::new();
    let flags = "--quota-backend-bytes=8 --max-request-bytes=10 --max-txn-ops=0";
    Report::run(&mut check_command(&scratch.0, flags)).assert_exactly(&[
        ("settings", "--quota-backend-bytes is 8 bytes"),
        ("settings", "--max-request-bytes is 10"),
        ("settings", "--max-txn-ops is 0"),
    ]);
}

#[test]
fn check_fails_for_a_quota_below_the_store_and_a_start_logs_it() {
    for subject in [Kvorum, Official371] {
        let Some(mut cluster) = TestCluster::start(&[subject], &[]) else {
            return;
        };
        for key in ["a", "b", "c", "d"] {
            cluster.put(key, &"x".repeat(100_000));
        }
        cluster.etcdctl_ok(&[
            "snapshot",
            "save",
            &format!("{}/saved.db", cluster.folder().display()),
        ]);
        let mut check = check_command_for_process(cluster.pid(0));
        Report::run(check.arg("--quota-backend-bytes=500000")).assert_exactly(&[]);
        Report::run(check.arg(SMALL_QUOTA)).assert_exactly(&[TOO_SMALL]);
        let restore = format!("--data-dir=new --kvorum-restore=saved.db {SMALL_QUOTA}");
        Report::run(&mut check_command(cluster.folder(), &restore)).assert_exactly(&[TOO_SMALL]);

        cluster.terminate(0);
        cluster.replace_binary(0, Kvorum).expect("Kvorum is built");
        cluster.add_flags(0, &[SMALL_QUOTA]);
        cluster.restart(0);
        assert!(cluster.wait_for_log_line(0, TOO_SMALL.1, TIMEOUT));
        // Once writes have stopped, the setting must not hold up a rollout.
        assert_ne!(cluster.etcdctl(&["put", "e", "v"]).code, Some(0));
        assert!(cluster.etcdctl_ok(&["alarm", "list"]).contains("NOSPACE"));
        cluster.terminate(0);
        let report = Report::run(&mut check);
        report.assert_exactly(&[]);
        assert!(report.text.contains(TOO_SMALL.1), "{}", report.text);
    }
}

/// The log has more than the quota, but the store has not.
#[test]
fn compacted_history_does_not_count_against_the_new_quota() {
    let Some(mut cluster) = TestCluster::start(&[Kvorum], &[]) else {
        return;
    };
    (0..4).for_each(|_| cluster.put("key", &"x".repeat(100_000)));
    cluster.etcdctl_ok(&["compact", "5"]);
    cluster.put("key", "small");
    let mut check = check_command_for_process(cluster.pid(0));
    cluster.terminate(0);
    Report::run(check.arg(SMALL_QUOTA)).assert_exactly(&[]);
}
