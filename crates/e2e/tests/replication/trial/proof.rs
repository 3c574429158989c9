//! The learner counts its matches, and reports a planted value while all of etcd's corruption checks pass.

use std::fs;

use kvorum_e2e::cluster::TestCluster;
use kvorum_e2e::http;
use kvorum_e2e::peers::{ServerUnderTest, kvorum_etcdutl_binary};
use kvorum_e2e::warnings::{self, causes};

use super::{
    FOR_LEARNER, attach, backup_url, count_logged, expect, gauge, printed, run_in, run_on_backup,
    wait_for_gauge, words, write, write_and_compact,
};

const LEARNER: usize = 3;
const CHECKS: &str = "--feature-gates=InitialCorruptCheck=true,CompactHashCheck=true \
    --corrupt-check-time=1s --compact-hash-check-time=1s";
const CHECKS_OF_3_5: &str = "--experimental-initial-corrupt-check --experimental-compact-hash-check-enabled \
    --experimental-corrupt-check-time=1s --experimental-compact-hash-check-time=1s";

pub(super) fn check(release: ServerUnderTest) -> Option<()> {
    let checks = match release {
        ServerUnderTest::Official3536 => CHECKS_OF_3_5,
        _ => CHECKS,
    };
    let flags = format!("{checks} --strict-reconfig-check=false");
    let mut cluster = TestCluster::start(&[release; 3], &words(&flags))?;
    cluster.put("key", "genuine");
    attach(&mut cluster, &[]);
    let matched = check_counts(&mut cluster);

    warnings::allow(causes::DIVERGENCE);
    plant_wrong_value(&mut cluster);
    let wrong = write_and_compact(&cluster);
    wait_for_gauge(&cluster, "trial_mismatch_revision", wrong);
    check_that_voters_skip_the_learner(&mut cluster);

    cluster.restart(LEARNER);
    let text = format!(
        "n3 differs from the voters at revision {wrong}. It matched up to revision {matched}."
    );
    for command in ["status", "doctor"] {
        assert_no_advice(&expect(&cluster, 0, command, &text));
        assert_ne!(cluster.kvorum_etcdctl_on(0, &[command]).code, Some(0));
    }
    expect(&cluster, LEARNER, "history key", "planted");
    expect(&cluster, LEARNER, "get key --consistency=s", FOR_LEARNER);
    check_marked_backup(&cluster, matched);

    cluster.kill(LEARNER);
    cluster.poll_until("doctor to miss the learner", || {
        let report = expect(&cluster, 0, "doctor", "");
        assert_no_advice(&report);
        report.contains("n3 is unreachable").then_some(())
    });
    expect(&cluster, 0, "member remove n3", "removed");
    Some(())
}

/// Some controllers promote every learner.
#[test]
fn mismatch_outlasts_the_flag_and_a_promotion() {
    let flags = ["--strict-reconfig-check=false"];
    let Some(mut cluster) = TestCluster::start(&[ServerUnderTest::Official371; 3], &flags) else {
        return;
    };
    warnings::allow(causes::DIVERGENCE);
    cluster.put("key", "genuine");
    attach(&mut cluster, &[]);
    plant_wrong_value(&mut cluster);
    wait_for_gauge(
        &cluster,
        "trial_mismatch_revision",
        write_and_compact(&cluster),
    );
    cluster.add_flags(LEARNER, &["--kvorum-serve-as-learner=false"]);
    cluster.restart(LEARNER);
    expect(&cluster, 0, "doctor", "The cluster is not affected");

    cluster.change_membership(&["member", "promote", &cluster.member_id_hex(LEARNER)]);
    for _ in 0..2 {
        cluster.poll_until("doctor to see the promotion", || {
            expect(&cluster, 0, "doctor", "")
                .contains("It has been promoted since")
                .then_some(())
        });
        wait_for_gauge(&cluster, "digest_diverged_index", 1);
        expect(&cluster, LEARNER, "get key --command-timeout=5s", "corrupt");
        write(&cluster);
        assert_eq!(cluster.etcdctl_ok_on(0, &["alarm", "list"]), "");
        cluster.kill(LEARNER);
        cluster.launch(LEARNER);
    }
}

/// Returns the last revision that has matched.
fn check_counts(cluster: &mut TestCluster) -> i64 {
    const COUNTS: [&str; 3] = [
        "trial_first_match_timestamp_seconds",
        "trial_matched_writes",
        "trial_matched_comparisons",
    ];
    let counts = |cluster: &TestCluster| COUNTS.map(|it| gauge(cluster, it));
    let [since, writes, _] = counts(cluster);
    write_and_compact(cluster);
    wait_for_gauge(cluster, COUNTS[2], 2);
    let before = counts(cluster);
    assert!(before[0] == since && before[1] > writes, "{before:?}");
    cluster.restart(LEARNER);
    assert_eq!(counts(cluster), before);
    let text = format!("(comparisons: 2, writes: {})", before[1]);
    for command in ["status", "doctor"] {
        assert_no_advice(&expect(cluster, 0, command, &text));
    }

    // An hour passes without a compaction.
    let last = gauge(cluster, "trial_last_match_timestamp_seconds");
    cluster.kill(LEARNER);
    let [old, new] = [last, last - 3600].map(|it| format!("last_match\":{it}"));
    replace_in_file(cluster, "member/trial", &old, &new);
    let revision = write(cluster);
    cluster.restart(LEARNER);
    wait_for_gauge(cluster, "trial_matched_revision", revision);
    wait_for_gauge(cluster, "backup_revision", revision);
    revision
}

/// Our own files have checksums, so this edits a database of etcd, which the learner takes over.
fn plant_wrong_value(cluster: &mut TestCluster) {
    let versions = http::get(cluster.client_port(0), "/version").expect("a response");
    let (_, version) = (versions.body.split_once("etcdcluster\":\"")).expect("a cluster version");
    cluster.terminate(LEARNER);
    let migrate = format!("migrate --data-dir n3 --to-etcd {}", &version[..3]);
    let migrated = run_in(cluster, &kvorum_etcdutl_binary(), &migrate);
    assert_eq!(migrated.code, Some(0), "{migrated:?}");
    replace_in_file(cluster, "member/snap/db", "genuine", "planted");
    cluster.restart(LEARNER);
}

fn replace_in_file(cluster: &TestCluster, name: &str, old: &str, new: &str) {
    let path = cluster.data_directory(LEARNER).join(name);
    let mut bytes = fs::read(&path).expect("the file exists");
    let at = bytes.windows(old.len()).position(|it| it == old.as_bytes());
    bytes[at.expect(old)..][..old.len()].copy_from_slice(new.as_bytes());
    fs::write(path, bytes).expect("the file is writable");
}

fn check_that_voters_skip_the_learner(cluster: &mut TestCluster) {
    write(cluster);
    for text in [
        "finished peer corruption check",
        "finished compaction hash check",
        "this learner is on trial",
    ] {
        let count = || {
            (0..LEARNER)
                .map(|it| count_logged(cluster, it, text))
                .sum::<usize>()
        };
        // The next one may have begun earlier.
        let wanted = count() + 2;
        cluster.poll_until(text, || (count() >= wanted).then_some(()));
    }
    let follower = (cluster.wait_for_leader() + 1) % LEARNER;
    cluster.terminate(follower);
    cluster.restart(follower);
    assert_eq!(
        count_logged(cluster, follower, "initial corruption checking passed"),
        1
    );
    assert_eq!(cluster.etcdctl_ok_on(0, &["alarm", "list"]), "");
}

fn check_marked_backup(cluster: &TestCluster, matched: i64) {
    wait_for_gauge(cluster, "backup_revision", write(cluster));
    let warning = format!("may be wrong after revision {matched}:");
    cluster.poll_until("the mark", || {
        printed(&run_on_backup(cluster, "list"))
            .contains(&warning)
            .then_some(())
    });
    let newest = run_on_backup(cluster, "verify");
    assert!(
        newest.code != Some(0) && printed(&newest).contains(&warning),
        "{newest:?}"
    );
    let export = format!("export key --from {}", backup_url(cluster));
    expect(cluster, 0, &export, &warning);
    let proven = expect(cluster, 0, &format!("{export} --at {matched}"), "genuine");
    assert!(!proven.contains(&warning), "{proven}");
}

fn assert_no_advice(report: &str) {
    for advice in ["promote", "remove", "upgrade"] {
        assert!(!report.to_lowercase().contains(advice), "{report}");
    }
}
