//! Backups in SeaweedFS and in `rclone serve s3`.

use std::process::Command;
use std::time::Duration;

use kvorum_e2e::grpc::block_on;
use kvorum_e2e::peers::ServerUnderTest::{Kvorum, Official371};
use kvorum_e2e::peers::third_party_file;
use kvorum_e2e::rng::TestRng;
use kvorum_e2e::server::SingleMemberServer;
use rustix::process::Signal;

use super::setup::{S3Kind, S3Server, Site, connect};

macro_rules! on_each_s3_server {
    ($($name:ident),+) => {$(
        mod $name {
            #[test]
            fn seaweedfs() {
                super::$name(super::S3Kind::SeaweedFs);
            }

            #[test]
            fn rclone() {
                super::$name(super::S3Kind::Rclone);
            }
        }
    )+};
}

on_each_s3_server!(
    official_etcd_restores_any_revision_after_total_loss,
    kill_under_load_leaves_a_prefix_of_the_history,
    log_of_a_thousand_objects_resumes_and_expires,
    base_and_log_upload_with_a_cheaper_checksum,
    wrong_s3_settings_are_named_while_writes_continue
);

fn start_single_member(kind: S3Kind) -> Option<(S3Server, Site)> {
    let s3 = S3Server::start(kind)?;
    let mut site = Site::new(&[Kvorum], Some(&s3))?;
    site.launch(&[]);
    Some((s3, site))
}

/// All keys with their values, revisions and leases.
fn read_keys(endpoint: &str, revision: i64) -> String {
    let response = block_on(async {
        connect(endpoint)
            .get("k")
            .prefix()
            .at_revision(revision)
            .await
    });
    format!("{:?}", response.expect("get").kvs)
}

fn restore_with_official_etcd(site: &Site, flags: &[&str]) -> SingleMemberServer {
    let quick_election = [
        "--heartbeat-interval=10",
        "--election-timeout=100",
        "--unsafe-no-fsync",
    ];
    let mut server =
        SingleMemberServer::new_unstarted(Official371, &quick_election).expect("installed");
    let mut etcdutl = Command::new(third_party_file("etcd-3.7.1", "etcdutl").expect("installed"));
    let output = site.run(
        etcdutl
            .args(["snapshot", "restore", "out.db", "--data-dir"])
            .arg(server.data_directory())
            .args(flags),
    );
    assert_eq!(output.code, Some(0), "{output:?}");
    server.restart();
    server
}

fn official_etcd_restores_any_revision_after_total_loss(kind: S3Kind) {
    let Some(s3) = S3Server::start(kind) else {
        return;
    };
    let Some(mut site) = Site::new(&[Kvorum, Official371, Official371], Some(&s3)) else {
        return;
    };
    site.launch(&[]);
    site.cluster.move_leader_to(1);
    let etcdctl = |line: &str| site.cluster.etcdctl(&line.split(' ').collect::<Vec<_>>());
    let until = |line: &str, text: &str| {
        site.wait_for(line, || format!("{:?}", etcdctl(line)).contains(text));
    };
    until("user add alice:secret", "already exists");
    let lease = site.cluster.poll_until("a lease", || {
        Some(
            etcdctl("lease grant 3600")
                .stdout
                .split(' ')
                .nth(1)?
                .to_owned(),
        )
    });
    until(&format!("put kept value --lease={lease}"), "OK");
    let (leader, mut random) = (site.cluster.endpoint(1), TestRng::new(1));
    block_on(async {
        let client = connect(&leader);
        for number in 0..200 {
            let key = format!("k{}", random.random_below(30));
            match random.once_in(8) {
                true => drop(client.delete(key).prefix().await.expect("delete")),
                false => drop(client.put(key, number.to_string()).await.expect("put")),
            }
        }
    });
    let compacted = site.put_and_ship("before the compaction");
    let revisions = (0..20).map(|_| 2 + random.random_below(compacted as u64 - 2) as i64);
    let history: Vec<_> = revisions
        .map(|revision| (revision, read_keys(&leader, revision)))
        .collect();
    until(&format!("compact {compacted}"), "compacted");
    let newest = site.put_and_ship("last");
    (0..3).for_each(|index| site.cluster.kill(index));
    (0..3).for_each(|index| site.cluster.wipe_data(index));

    for (revision, keys) in history {
        site.assert_restores(
            &format!("export -o out.db --to-revision {revision}"),
            revision,
        );
        assert_eq!(
            read_keys(&restore_with_official_etcd(&site, &[]).endpoint(), 0),
            keys,
            "{revision}"
        );
    }
    let advice = site
        .assert_restores(
            &format!("export -o out.db --to-revision {}", newest - 1),
            newest - 1,
        )
        .stdout;
    let flags = &advice[advice.find("--bump-revision").expect(&advice)..];
    let flags = Vec::from_iter(flags.split_whitespace().take(3));
    assert!(flags[1].parse::<i64>().expect(&advice) > 1_000_000_000);
    let server = restore_with_official_etcd(&site, &flags);
    let ask = |words: &[&str]| {
        site.cluster.etcdctl_at(
            &server.endpoint(),
            &[words, &["--command-timeout=60s"]].concat(),
        )
    };
    assert_eq!(ask(&["user", "list"]).stdout, "alice\n");
    assert!(
        ask(&["lease", "timetolive", &lease, "--keys"])
            .stdout
            .contains("[kept]")
    );
    assert!(
        ask(&["watch", "key", "--rev", &newest.to_string()])
            .stderr
            .contains("compacted")
    );
}

fn kill_under_load_leaves_a_prefix_of_the_history(kind: S3Kind) {
    const SHIPPED_PUTS: i64 = 500;
    let Some((_s3, mut site)) = start_single_member(kind) else {
        return;
    };
    let endpoint = site.cluster.endpoint(0);
    let (stop, stopped) = tokio::sync::oneshot::channel::<()>();
    // Put N creates revision N + 2.
    let writer = std::thread::spawn(move || {
        let mut acknowledged = 0_i64;
        block_on(async {
            let client = connect(&endpoint);
            let write = async {
                while let Ok(response) = client
                    .put(format!("k{acknowledged:08}"), acknowledged.to_string())
                    .await
                {
                    assert_eq!(
                        response.header.unwrap_or_default().revision,
                        acknowledged + 2
                    );
                    acknowledged += 1;
                }
            };
            tokio::select! {
                () = write => {}
                _ = stopped => {}
            }
        });
        acknowledged
    });
    site.wait_until_shipped(SHIPPED_PUTS + 1);
    site.cluster.kill(0);
    drop(stop);
    let acknowledged = writer.join().expect("the writer does not panic");
    site.cluster.wipe_data(0);

    let output = site.backup("export -o out.db");
    assert_eq!(output.code, Some(0), "{output:?}");
    let server = restore_with_official_etcd(&site, &[]);
    let response = block_on(async { connect(&server.endpoint()).get("k").prefix().await });
    let restored = response.expect("get").kvs;
    // The last put may have been shipped without being acknowledged.
    let count = restored.len() as i64;
    assert!(
        (SHIPPED_PUTS..=acknowledged + 1).contains(&count),
        "{count} of {acknowledged}"
    );
    for (number, pair) in (0_i64..).zip(restored) {
        assert_eq!(String::from_utf8_lossy(&pair.key), format!("k{number:08}"));
        assert_eq!(String::from_utf8_lossy(&pair.value), number.to_string());
        assert_eq!(pair.mod_revision, number + 2);
    }
}

fn log_of_a_thousand_objects_resumes_and_expires(kind: S3Kind) {
    let Some((_s3, mut site)) = start_single_member(kind) else {
        return;
    };
    // S3 lists and deletes 1,000 objects at a time.
    let list = "curl -s --aws-sigv4 aws:amz:us-east-1:s3 --user $AWS_ACCESS_KEY_ID:$AWS_SECRET_ACCESS_KEY \
                -H 'x-amz-content-sha256: UNSIGNED-PAYLOAD' $AWS_ENDPOINT_URL/backups";
    site.wait_for("a second page of objects", || {
        block_on(async {
            let client = site.client();
            for _ in 0..1_000 {
                client.put("key", "value").await.expect("put");
                // The pause lets few puts make many objects.
                tokio::time::sleep(Duration::from_millis(2)).await;
            }
        });
        site.run(Command::new("/bin/sh").args(["-c", list]))
            .stdout
            .contains("<IsTruncated>true")
    });
    let newest = (0..10).fold(0, |_, _| site.put_and_ship("value"));
    site.cluster.restart(0);
    site.expect_log_line("resumed the backup chain");
    site.assert_restores("verify", site.put_and_ship("after the restart"));
    assert_eq!(site.spans().len(), 1);

    site.cluster.kill(0);
    site.launch(&["--kvorum-backup-keep=2s", "--force-new-cluster"]);
    site.wait_for("the old chain to expire", || {
        let listed = site.backup("list");
        listed.stderr.is_empty() && listed.stdout.lines().count() == 2
    });
    site.cluster.kill(0);
    site.assert_restores("verify", newest + 1);
    site.assert_fails(
        &format!("verify --to-revision {newest}"),
        &["the backup begins later"],
    );
}

/// The server gets the repeated uploads all at once. Unlike S3, rclone loses an object whose uploads overlap.
#[test]
fn hung_bucket_costs_a_gap_but_no_write() {
    let Some((s3, mut site)) = start_single_member(S3Kind::SeaweedFs) else {
        return;
    };
    s3.signal(Signal::STOP);
    site.put_random_megabytes(70);
    site.expect_log_line("uploads have fallen too far behind");
    site.expect_log_line("the bucket did not store");
    site.wait_for("the age to grow", || site.metric("age_seconds") > 11.0);
    assert_eq!(
        [site.metric("revision"), site.metric("gaps_total")],
        [1.0, 1.0]
    );
    s3.signal(Signal::CONT);
    // The new chain's base has over a dozen parts.
    let newest = site.put_and_ship("after the outage");
    site.wait_for("the age to fall", || site.metric("age_seconds") < 6.0);
    let warning = site.assert_restores("verify", newest).stderr;
    assert!(
        warning.contains("no chain can restore revisions 66-"),
        "{warning}"
    );
    site.assert_restores("verify --to-revision 10", 10);
    site.assert_fails(
        "verify --to-revision 68",
        &["before this gap is revision 65"],
    );

    s3.signal(Signal::STOP);
    site.put_random_megabytes(1);
    let (_, took) = site.cluster.terminate(0);
    assert!(
        took.as_secs() < 20,
        "the member waited {took:?} for its bucket"
    );
}

fn base_and_log_upload_with_a_cheaper_checksum(kind: S3Kind) {
    let Some(s3) = S3Server::start(kind) else {
        return;
    };
    let Some(mut site) = Site::new(&[Kvorum], Some(&s3)) else {
        return;
    };
    site.cluster
        .set_variable(0, "AWS_CHECKSUM_ALGORITHM", "crc64nvme");
    site.cluster.set_variable(0, "AWS_UNSIGNED_PAYLOAD", "true");
    site.launch(&[]);
    site.assert_restores("verify", site.put_and_ship("value"));
}

fn wrong_s3_settings_are_named_while_writes_continue(kind: S3Kind) {
    let Some((_s3, mut site)) = start_single_member(kind) else {
        return;
    };
    let closed = format!("http://127.0.0.1:{}", kvorum_e2e::server::free_port());
    for (name, value, text) in [
        (
            "AWS_SECRET_ACCESS_KEY",
            "wrong",
            "AWS_SECRET_ACCESS_KEY is wrong",
        ),
        ("AWS_ACCESS_KEY_ID", "wrong", "AWS_ACCESS_KEY_ID is unknown"),
        (
            "AWS_CHECKSUM_ALGORITHM",
            "md4",
            "not a valid checksum algorithm",
        ),
        (
            "AWS_ENDPOINT_URL",
            "http://a:b@127.0.0.1:8333",
            "must not have a user",
        ),
        ("AWS_ENDPOINT_URL", &closed, "connection refused"),
        (
            "AWS_ENDPOINT_URL",
            "127.0.0.1:8333",
            "AWS_ENDPOINT_URL must be a URL",
        ),
    ] {
        site.variables.push((name.into(), value.into()));
        site.assert_fails("list", &[text]);
        site.variables.pop();
    }
    site.cluster
        .set_variable(0, "AWS_SECRET_ACCESS_KEY", "wrong");
    site.cluster.restart(0);
    site.expect_log_line("AWS_SECRET_ACCESS_KEY is wrong");
    site.put_random_megabytes(1);
    assert!(site.metric("failures_total") > 0.0);
    // A secret that was made from a file ends like this.
    site.cluster
        .set_variable(0, "AWS_SECRET_ACCESS_KEY", "test-secret\n");
    site.cluster.restart(0);
    site.assert_restores("verify", site.put_and_ship("value"));
    for (url, text) in [
        ("s3://missing/prod", "the bucket does not exist"),
        ("s3://backups/test", "no backup at"),
    ] {
        site.url = url.into();
        site.assert_fails("list", &[url, text]);
    }
}
