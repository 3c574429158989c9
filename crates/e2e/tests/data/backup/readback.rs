//! The member reads its objects back, so that green metrics mean a backup that restores.

use std::fs;
use std::path::Path;
use std::process::Command;

use kvorum_e2e::peers::ServerUnderTest::Kvorum;
use kvorum_e2e::peers::third_party_file;
use kvorum_e2e::rng::TestRng;

use super::mock_s3::{MockS3, Reply};
use super::replies::spoil_replies;
use super::setup::{Site, start_single_member};

fn flip_bit(file: &Path) {
    let mut bytes = fs::read(file).expect("the object is readable");
    let middle = bytes.len() / 2;
    bytes[middle] ^= 1;
    fs::write(file, bytes).expect("the object is writable");
}

fn wait_until_read_back(site: &Site, kind: &str) {
    let sizes = [site.files("base"), site.files(kind)].concat().into_iter();
    let bytes: u64 = sizes.map(|it| it.metadata().expect("a file").len()).sum();
    site.wait_for("the reading", || {
        site.metric("read_bytes_total") >= bytes as f64
    });
}

/// One bit in the only base left nothing to restore for a day, while `doctor` passed.
#[test]
fn flipped_bit_in_an_object_that_was_read_before_starts_a_new_base() {
    let Some((keygen, mut site)) =
        third_party_file("age", "unpacked/usr/bin/age-keygen").zip(Site::new(&[Kvorum], None))
    else {
        return;
    };
    for arguments in ["-o key", "-y -o recipients key"] {
        site.run(Command::new(&keygen).args(arguments.split(' ')));
    }
    site.launch(&["--kvorum-backup-recipients=recipients"]);
    let revision = site.put_and_ship("a");
    wait_until_read_back(&site, "log");
    flip_bit(&site.files("base")[0]);
    site.wait_for("a new chain", || site.spans().len() == 2);
    site.assert_restores("verify -i key", revision);
    assert!(site.doctor().contains("The backup of n0 lost objects"));
}

#[test]
fn damage_from_while_the_member_was_killed_is_found() {
    let Some(mut site) = start_single_member(&[]) else {
        return;
    };
    let revision = (0..3).fold(0, |_, _| site.put_and_ship("a"));
    site.cluster.kill(0);
    flip_bit(&site.files("log")[1]);
    site.cluster.restart(0);
    site.expect_log_line("differs from its upload");
    site.wait_for("a new chain", || site.spans().len() == 2);
    site.assert_restores("verify", revision);
}

/// Retention would have deleted the only base that still restores these states.
#[test]
fn older_base_outlives_a_damaged_one() {
    let Some(mut site) = start_single_member(&["--kvorum-backup-keep=6s"]) else {
        return;
    };
    // A later base with the same state could stand in for the damaged one.
    site.wait_for("three bases", || {
        site.put_and_ship("a");
        site.files("base").len() >= 3
    });
    site.cluster.terminate(0);
    let bases = site.files("base");
    flip_bit(&bases[1]);
    site.launch(&[]);
    site.wait_for("the first base to expire", || !bases[0].exists());
    // The member finishes the cleanup, which deletes one base after the other.
    site.cluster.terminate(0);
    assert!(
        !bases[1].exists(),
        "the damaged base has replaced the first"
    );
}

#[test]
fn credentials_that_may_not_read_leave_the_backup_unverified() {
    let Some((s3, mut site)) = MockS3::with_site() else {
        return;
    };
    s3.set_rule(|request, reply| {
        if request.is_read() {
            *reply = Reply::error(403, "AccessDenied");
        }
    });
    site.launch(&[]);
    site.wait_for("a finding", || {
        site.doctor().contains("The backup of n0 is unverified")
    });
    let revision = site.put_and_ship("a");
    assert_eq!(
        [site.metric("failures_total"), site.metric("gaps_total")],
        [0.0; 2]
    );
    s3.set_rule(|_, _| {});
    site.assert_restores("verify", revision);
}

/// The simulator runs many more seeds, without HTTP. Each step here waits for a check of the bucket, which takes 20 s.
#[test]
fn metrics_keep_their_promise_while_objects_and_replies_are_spoiled() {
    let seed = std::env::var("KVORUM_E2E_SEED").map_or(1, |it| it.parse().expect("a number"));
    let Some((s3, mut site)) = MockS3::with_site() else {
        return;
    };
    let mut random = TestRng::new(seed);
    s3.set_rule(spoil_replies(seed, 12));
    site.launch(&[]);
    let first = random.random_below(3);
    for step in first..first + 3 {
        let value = random.next_u64().to_string();
        let revision = (0..4).fold(0, |_, _| site.put_and_ship(&value));
        let (losses, mut bucket) = (site.metric("gaps_total"), s3.bucket());
        // The folders of chains sort by their start.
        let chain = bucket
            .objects
            .keys()
            .next_back()
            .and_then(|it| it.split('/').nth(2));
        let chain = chain.expect("an object").to_owned();
        let needed = Vec::from_iter(
            bucket
                .objects
                .keys()
                .filter(|it| it.contains(&chain))
                .cloned(),
        );
        let key = random.pick(&needed);
        match step % 3 {
            0 => _ = bucket.objects.remove(&key),
            1 => _ = bucket.hidden.insert(key.clone()),
            _ => {
                let object = bucket.objects.get_mut(&key).expect("it was listed");
                let at = random.random_below(object.len() as u64) as usize;
                object[at] ^= 1;
            }
        }
        drop(bucket);
        site.wait_for(&format!("{key} to be replaced, with seed {seed}"), || {
            site.metric("gaps_total") > losses && site.metric("revision") == revision as f64
        });
        assert!(site.doctor().contains("[failing-backup]"));
        s3.set_rule(|_, _| {});
        site.assert_restores("export -o out.db", revision);
        assert!(
            site.etcdctl("get key --from out.db")
                .stdout
                .contains(&value)
        );
        s3.set_rule(spoil_replies(seed + step, 12));
    }
}
