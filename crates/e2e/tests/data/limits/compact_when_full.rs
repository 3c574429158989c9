//! With `--kvorum-compact-when-full`, history gives way to writes, but never young history.

use std::time::Duration;

use kvorum_e2e::cluster::TestCluster;
use kvorum_e2e::grpc::block_on;
use kvorum_e2e::peers::ServerUnderTest::{Kvorum, Official371};
use kvorum_e2e::small_disk::SmallDisk;
use kvorum_proto::etcdserverpb::WatchResponse;
use tokio::time::{Instant, sleep};

use super::{MIB, WATCH, connect, metric, wait_for_finding, watch_prefix};

const QUOTA_BYTES: usize = 16 << 20;
const QUOTA_FLAG: &str = "--quota-backend-bytes=16777216";
const VALUE_BYTES: usize = 100_000;
/// At 20 MB/s, the history of 250 ms takes a third of the quota, and a checkpoint can free a small disk in time.
const PUT_INTERVAL: Duration = Duration::from_millis(5);

#[test]
fn client_overwrites_twenty_times_the_quota() {
    const AGE_MIN: Duration = Duration::from_millis(250);
    let flags = [
        QUOTA_FLAG,
        "--kvorum-compact-when-full=250ms",
        "--unsafe-no-fsync",
    ];
    let Some(cluster) = TestCluster::start(&[Kvorum; 3], &flags) else {
        return;
    };
    block_on(async {
        let (writer, reader) = (connect(&cluster, 0).await, connect(&cluster, 1).await);
        let (mut sent, mut checked) = (Vec::new(), 0);
        for number in 0..20 * QUOTA_BYTES / VALUE_BYTES {
            let started = Instant::now();
            let revision = writer.put_value_of_size("/key", VALUE_BYTES).await.unwrap();
            sent.push((started, revision));
            if number % 20 == 0 {
                let oldest = sent.iter().find(|(at, _)| at.elapsed() < AGE_MIN * 3 / 4);
                let (at, from) = *oldest.unwrap_or(&(started, revision));
                let mut watch = reader
                    .open_stream(WATCH, &watch_prefix("/", from, false))
                    .await
                    .unwrap();
                let first = loop {
                    let response: WatchResponse = watch.next().await.unwrap().unwrap();
                    if response.canceled || !response.events.is_empty() {
                        break response
                            .events
                            .first()
                            .and_then(|it| Some(it.kv.as_ref()?.mod_revision));
                    }
                };
                // On a slow machine the revision may have grown old meanwhile.
                assert!(
                    first == Some(from) || at.elapsed() > AGE_MIN,
                    "{from} is lost"
                );
                checked += usize::from(first.is_some());
            }
            sleep(PUT_INTERVAL.saturating_sub(started.elapsed())).await;
        }
        assert!(checked > 100);
    });
    let compactions = (0..3).map(|it| {
        metric(
            &cluster,
            it,
            r#"kvorum_compact_when_full_total{cause="quota"}"#,
        )
    });
    assert!(compactions.sum::<f64>() >= 20.0);
    assert!(
        (0..3)
            .flat_map(|it| cluster.log_lines(it))
            .any(|line| line.contains("compacted the oldest history"))
    );
    wait_for_finding(&cluster, "because its quota was nearly full. [compacted]");
    cluster.wait_for_equal_hashes();
}

#[test]
fn young_history_stays_even_if_the_store_fills() {
    let Some(cluster) =
        TestCluster::start(&[Kvorum], &[QUOTA_FLAG, "--kvorum-compact-when-full=1h"])
    else {
        return;
    };
    let refusal = block_on(async {
        let client = connect(&cluster, 0).await;
        for _ in 0..2 * QUOTA_BYTES / VALUE_BYTES {
            client.put_value_of_size("/key", VALUE_BYTES).await?;
        }
        Ok::<_, kvorum_e2e::grpc::RawGrpcError>(())
    });
    assert!(
        refusal
            .unwrap_err()
            .to_string()
            .ends_with("database space exceeded")
    );
    assert_eq!(
        cluster
            .etcdctl_ok(&["get", "/key", "--rev=2", "--keys-only"])
            .trim(),
        "/key"
    );
}

#[test]
fn official_members_apply_the_same_compactions() {
    let Some(mut cluster) = TestCluster::new_unstarted(&[Kvorum, Official371, Official371], &[])
    else {
        return;
    };
    cluster.add_flags(0, &[QUOTA_FLAG, "--kvorum-compact-when-full=10ms"]);
    cluster.launch_all();
    block_on(async {
        let client = connect(&cluster, 0).await;
        for _ in 0..2 * QUOTA_BYTES / VALUE_BYTES {
            client.put_value_of_size("/key", VALUE_BYTES).await.unwrap();
        }
    });
    cluster.wait_for_equal_hashes();
    assert!(
        cluster
            .etcdctl_on(1, &["get", "/key", "--rev=2"])
            .stderr
            .contains("has been compacted")
    );
}

#[test]
fn history_gives_way_on_a_small_disk() {
    const DISK_BYTES: u64 = 256 * MIB;
    let Some(mut cluster) =
        TestCluster::new_unstarted(&[Kvorum], &["--kvorum-compact-when-full=100ms"])
    else {
        return;
    };
    let Some(_disk) = SmallDisk::mount_for_member(
        &mut cluster,
        0,
        DISK_BYTES,
        "history_gives_way_on_a_small_disk",
    ) else {
        return;
    };
    cluster.launch_all();
    block_on(async {
        let client = connect(&cluster, 0).await;
        for _ in 0..2 * DISK_BYTES as usize / VALUE_BYTES {
            let started = Instant::now();
            client.put_value_of_size("/key", VALUE_BYTES).await.unwrap();
            sleep(PUT_INTERVAL.saturating_sub(started.elapsed())).await;
        }
    });
    assert!(
        metric(
            &cluster,
            0,
            r#"kvorum_compact_when_full_total{cause="disk"}"#
        ) > 0.0
    );
}
