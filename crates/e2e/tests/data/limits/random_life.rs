//! Three members go through random heavy steps, and are killed if they exceed their memory limit.

use std::time::Duration;

use futures_util::future::join_all;
use kvorum_e2e::cluster::TestCluster;
use kvorum_e2e::grpc::{RawGrpcConnection, RawGrpcError, RawGrpcStream, block_on};
use kvorum_e2e::machine_time::StallTolerantStopwatch;
use kvorum_e2e::memory_guard::{MemoryGuard, anonymous_bytes};
use kvorum_e2e::peers::ServerUnderTest::Kvorum;
use kvorum_e2e::rng::TestRng;
use kvorum_proto::etcdserverpb::{
    CompactionRequest, CompactionResponse, DeleteRangeRequest, DeleteRangeResponse,
    LeaseGrantRequest, LeaseGrantResponse, LeaseLeasesRequest, LeaseLeasesResponse,
    LeaseRevokeRequest, LeaseRevokeResponse, RangeRequest, RangeResponse, SnapshotRequest,
};
use kvorum_proto::prefix_end;
use prost::Message;
use tokio::time::{sleep, timeout};

use super::{ASIDE_FOR_MEMORY, MIB, WATCH, connect, metric, put_all, watch_prefix};

/// The limit goes by the seed, so that any five in a row have all.
const LIMITS_MIB: [u64; 5] = [64, 128, 256, 512, 1024];
const DEFAULT_SEEDS: &str = "0..1";

/// A write that takes longer is taken as held back, if the member says so too.
const HELD_BACK: Duration = Duration::from_secs(1);

/// After such a life, a few blocks keep about one page of the allocator resident for each thread and block size.
const SCATTERED_BYTES_MAX: u64 = 24 * MIB;

#[derive(Clone, Copy, Debug)]
enum Step {
    Fill,
    FillUnderLease,
    GrantLeases,
    Delete,
    Revoke,
    Compact,
    Restart,
    /// A follower misses writes, and catches up.
    Absence,
    Watch,
    List,
    SaveSnapshots,
}

struct Life {
    cluster: TestCluster,
    guard: MemoryGuard,
    limit: u64,
    rng: TestRng,
    /// Each fill has a folder of its own.
    folders: Vec<String>,
    folders_made: usize,
    leases: Vec<i64>,
    /// Calls whose responses nobody reads.
    unread: Vec<RawGrpcStream>,
    was_full: bool,
    /// Whether an absent follower is served from the WAL, instead of by a snapshot.
    keeps_log: bool,
}

#[test]
fn members_stay_within_their_memory_limit() {
    let seeds = std::env::var("KVORUM_E2E_MEMORY_SEEDS").unwrap_or(DEFAULT_SEEDS.to_owned());
    let (first, end) = seeds.split_once("..").expect("a range such as 0..10");
    for seed in first.parse().unwrap()..end.parse().unwrap() {
        block_on(live(seed));
    }
}

/// The four limits that the default seed leaves out.
mod full_tier {
    use super::{block_on, live};

    #[test]
    fn members_stay_within_128_mib() {
        block_on(live(1));
    }

    #[test]
    fn members_stay_within_256_mib() {
        block_on(live(2));
    }

    #[test]
    fn members_stay_within_512_mib() {
        block_on(live(3));
    }

    #[test]
    fn members_stay_within_1_gib() {
        block_on(live(4));
    }
}

async fn live(seed: u64) {
    let keeps_log = seed % 2 == 1;
    let catch_up = format!(
        "--snapshot-catchup-entries={}",
        if keeps_log { 5000 } else { 4999 }
    );
    let Some(mut cluster) = TestCluster::new_unstarted(
        &[Kvorum; 3],
        &[
            "--unsafe-no-fsync",
            "--quota-backend-bytes=20000000000",
            &catch_up,
        ],
    ) else {
        return;
    };
    let limit = LIMITS_MIB[seed as usize % LIMITS_MIB.len()] * MIB;
    let guard = MemoryGuard::new(&mut cluster, limit);
    cluster.launch_all();
    cluster.put("first", "write");
    let new_bytes = (0..3)
        .map(|it| anonymous_bytes(cluster.pid(it)))
        .max()
        .expect("three members");
    let mut life = Life {
        cluster,
        guard,
        limit,
        rng: TestRng::new(seed),
        folders: Vec::new(),
        folders_made: 0,
        leases: Vec::new(),
        unread: Vec::new(),
        was_full: false,
        keeps_log,
    };
    use Step::*;
    let mut steps = vec![
        Fill,
        Fill,
        FillUnderLease,
        GrantLeases,
        Delete,
        Delete,
        Revoke,
        Compact,
        Compact,
        Restart,
        Absence,
        Watch,
        List,
        SaveSnapshots,
    ];
    let mut step = life.rng.pick(&[Fill, FillUnderLease]);
    loop {
        let clock = StallTolerantStopwatch::start();
        life.take(step).await;
        life.check(&format!("seed {seed}: {step:?} in {:.1?}", clock.elapsed()));
        if steps.is_empty() {
            break;
        }
        step = steps.swap_remove(life.rng.random_below(steps.len() as u64) as usize);
    }
    life.fill_with(100 * limit / (64 * MIB), 0, 0).await;
    assert!(life.was_full, "seed {seed} never reached the limit");
    life.empty(new_bytes).await;
    life.check(&format!("seed {seed}: emptied"));
}

impl Life {
    fn check(&self, what: &str) {
        let peak = self.guard.take_peak_bytes();
        let now = Vec::from_iter((0..3).map(|it| anonymous_bytes(self.cluster.pid(it))));
        let mib = Vec::from_iter(now.iter().map(|it| it / MIB));
        eprintln!(
            "{what}: peak {} of {} MiB, now {mib:?}",
            peak / MIB,
            self.limit / MIB
        );
        assert!(
            peak <= self.limit && !now.contains(&0),
            "{what}: a member was killed"
        );
    }

    fn any_member(&mut self) -> usize {
        let serves = |it: &usize| self.cluster.is_running(*it) && !self.is_aside(*it);
        self.rng.pick(&Vec::from_iter((0..3).filter(serves)))
    }

    /// Unread responses can fill one member before the others.
    fn is_aside(&self, index: usize) -> bool {
        metric(&self.cluster, index, ASIDE_FOR_MEMORY) > 0.0
    }

    async fn take(&mut self, step: Step) {
        let index = self.any_member();
        match step {
            Step::Fill => self.fill(0).await,
            Step::FillUnderLease => {
                // A full member grants no lease.
                if let Some(lease) = self
                    .unless_held_back(grant(&connect(&self.cluster, index).await))
                    .await
                {
                    self.leases.push(lease);
                    self.fill(lease).await;
                }
            }
            Step::GrantLeases => {
                let client = connect(&self.cluster, index).await;
                for _ in 0..self.limit / MIB {
                    let grants = async {
                        join_all((0..100).map(|_| grant(&client)))
                            .await
                            .into_iter()
                            .collect::<Result<Vec<_>, _>>()
                    };
                    if self.unless_held_back(grants).await.is_none() {
                        break;
                    }
                }
            }
            Step::Delete if !self.folders.is_empty() => {
                let folder = self
                    .folders
                    .swap_remove(self.rng.random_below(self.folders.len() as u64) as usize);
                self.delete(&folder).await;
            }
            Step::Revoke if !self.leases.is_empty() => {
                let lease = self.leases.remove(0);
                self.revoke(lease).await;
            }
            Step::Delete | Step::Revoke => {}
            Step::Compact => self.compact().await,
            Step::Restart => {
                if self.rng.once_in(2) {
                    self.cluster.terminate(index);
                }
                self.cluster.restart(index);
            }
            Step::Absence => self.absence().await,
            Step::Watch => {
                let compacted =
                    metric(&self.cluster, index, "etcd_debugging_mvcc_compact_revision") as i64;
                for _ in 0..40 {
                    let request = watch_prefix(
                        "/",
                        self.rng.pick(&[0, 0, compacted + 1]),
                        self.rng.once_in(2),
                    );
                    self.leave_unread(index, WATCH, &request).await;
                }
            }
            Step::List => {
                for _ in 0..40 {
                    let list = RangeRequest {
                        keys_only: self.rng.once_in(2),
                        ..range_of("/")
                    };
                    self.leave_unread(index, "etcdserverpb.KV/RangeStream", &list)
                        .await;
                    self.leave_unread(
                        index,
                        "etcdserverpb.KV/Range",
                        &RangeRequest {
                            limit: 2000,
                            ..list
                        },
                    )
                    .await;
                    self.leave_unread(
                        index,
                        "etcdserverpb.Lease/LeaseLeases",
                        &LeaseLeasesRequest {},
                    )
                    .await;
                }
            }
            Step::SaveSnapshots => {
                // One more must fit.
                for _ in 0..(self.limit / (64 * MIB)).min(5) {
                    self.leave_unread(
                        index,
                        "etcdserverpb.Maintenance/Snapshot",
                        &SnapshotRequest {},
                    )
                    .await;
                }
                let file = self.cluster.folder().join("saved.db").display().to_string();
                let index = self.any_member();
                self.cluster.etcdctl_ok_on(
                    index,
                    &["snapshot", "save", &file, "--command-timeout=300s"],
                );
            }
        }
    }

    async fn leave_unread(&mut self, index: usize, method: &str, request: &impl Message) {
        let slow =
            RawGrpcConnection::open_with_window(self.cluster.client_port(index), 65_535).await;
        let call = async { slow?.open_stream(method, request).await };
        let mut call = match call.await {
            Err(_) if self.is_aside(index) => return,
            call => call.expect("the call starts"),
        };
        if method != WATCH {
            let _ = call.close_send();
        }
        self.unread.push(call);
    }

    /// Returns `None` if the write is refused, times out, or waits for memory.
    async fn unless_held_back<T>(
        &mut self,
        write: impl Future<Output = Result<T, RawGrpcError>>,
    ) -> Option<T> {
        let mut write = std::pin::pin!(write);
        loop {
            match timeout(HELD_BACK, &mut write).await {
                Ok(Err(error @ RawGrpcError::Transport(_))) => {
                    self.check("during a write");
                    assert!((0..3).any(|it| self.is_aside(it)), "{error}");
                    self.was_full = true;
                    return None;
                }
                Ok(result) => return result.ok(),
                Err(_)
                    if (0..3).any(|it| {
                        metric(&self.cluster, it, "kvorum_memory_full_seconds") > 0.5
                    }) =>
                {
                    self.was_full = true;
                    return None;
                }
                Err(_) => {}
            }
        }
    }

    async fn fill(&mut self, lease: i64) {
        // A larger limit gets longer keys, so that it fills in about as many writes.
        let key_bytes = self.rng.pick(&[20, 100, 500]) * self.limit / (64 * MIB);
        let value_bytes = self.rng.pick(&[0, 100, 3000]);
        self.fill_with(key_bytes, value_bytes, lease).await;
    }

    /// Writes until large and then small writes are held back, or it has written twice the limit.
    async fn fill_with(&mut self, key_bytes: u64, value_bytes: u64, lease: i64) {
        let (folder, index) = (format!("/{}/", self.folders_made), self.any_member());
        self.folders_made += 1;
        self.folders.push(folder.clone());
        let client = connect(&self.cluster, index).await;
        let (pair_bytes, mut written) = (key_bytes + value_bytes + 100, 0);
        for batch in [128, 12_000 / pair_bytes].map(|it| it.clamp(1, 128)) {
            let key =
                |number: u64| format!("{folder}{number:x<width$}", width = key_bytes as usize);
            while written * pair_bytes < 2 * self.limit {
                let writes = (0..4).map(|it| written + it * batch);
                let writes = writes.map(|first| {
                    put_all(
                        &client,
                        (first..first + batch).map(key),
                        value_bytes as usize,
                        lease,
                    )
                });
                let writes = async {
                    join_all(writes)
                        .await
                        .into_iter()
                        .collect::<Result<Vec<_>, _>>()
                };
                if self.unless_held_back(writes).await.is_none() {
                    break;
                }
                written += 4 * batch;
            }
        }
    }

    /// A large write may time out and still be applied, and a restart may have left the cluster without a leader.
    async fn call_until_answered<A: Message + Default>(
        &mut self,
        method: &str,
        request: &impl Message,
        done: &str,
    ) -> Option<A> {
        for _ in 0..60 {
            let index = self.any_member();
            match connect(&self.cluster, index)
                .await
                .call(method, request)
                .await
            {
                Ok(response) => return Some(response),
                Err(error) if error.to_string().ends_with(done) => return None,
                Err(RawGrpcError::Status { code: 14, .. }) => {
                    sleep(Duration::from_millis(200)).await;
                }
                Err(error) => {
                    self.check(method);
                    panic!("{method}: {error}");
                }
            }
        }
        panic!("{method} keeps timing out");
    }

    async fn delete(&mut self, prefix: &str) {
        let RangeRequest { key, range_end, .. } = range_of(prefix);
        let request = DeleteRangeRequest {
            key,
            range_end,
            prev_kv: false,
        };
        let _: Option<DeleteRangeResponse> = self
            .call_until_answered("etcdserverpb.KV/DeleteRange", &request, "never")
            .await;
    }

    async fn revoke(&mut self, id: i64) {
        let _: Option<LeaseRevokeResponse> = self
            .call_until_answered(
                "etcdserverpb.Lease/LeaseRevoke",
                &LeaseRevokeRequest { id },
                "lease not found",
            )
            .await;
    }

    async fn compact(&mut self) {
        let read: Option<RangeResponse> = self
            .call_until_answered("etcdserverpb.KV/Range", &range_of("none"), "never")
            .await;
        let request = CompactionRequest {
            revision: read.and_then(|it| it.header).expect("a header").revision,
            physical: false,
        };
        let _: Option<CompactionResponse> = self
            .call_until_answered("etcdserverpb.KV/Compact", &request, "has been compacted")
            .await;
    }

    async fn absence(&mut self) {
        let leader = self.cluster.wait_for_leader();
        let aside = (0..3).find(|it| self.is_aside(*it));
        let follower = aside.unwrap_or((leader + 1) % 3);
        self.cluster.kill(follower);
        // Deletes pass on a full member, and these leave nothing behind but the log.
        let client = connect(&self.cluster, leader).await;
        let request = DeleteRangeRequest {
            key: vec![b'z'; 500_000].into(),
            ..DeleteRangeRequest::default()
        };
        for _ in 0..self.limit / MIB / 2 {
            let deleted = client
                .call::<DeleteRangeResponse>("etcdserverpb.KV/DeleteRange", &request)
                .await;
            assert!(
                deleted.is_ok() || anonymous_bytes(self.cluster.pid(leader)) > 0,
                "the leader was killed"
            );
        }
        self.cluster.launch(follower);
        self.cluster.wait_ready(follower);
        let page = kvorum_e2e::http::get(self.cluster.client_port(follower), "/metrics");
        let page = page.expect("the member is alive").body;
        let got_snapshot = page.contains("etcd_network_snapshot_receive_success{");
        assert!(got_snapshot != self.keeps_log || aside.is_some());
    }

    async fn empty(&mut self, new_bytes: u64) {
        self.delete("/").await;
        self.compact().await;
        let clock = StallTolerantStopwatch::start();
        for index in 0..3 {
            while let Err(error) = connect(&self.cluster, index)
                .await
                .put_value_of_size("again", 100_000)
                .await
            {
                assert!(clock.elapsed() < Duration::from_secs(10), "{error}");
                // A refusal comes at once, and a busy loop would take the CPU from the member's snapshot.
                sleep(Duration::from_millis(50)).await;
            }
        }
        eprintln!("puts work after {:.1?}", clock.elapsed());
        assert!(clock.elapsed() < Duration::from_secs(10));
        self.unread.clear();
        let client = connect(&self.cluster, 0).await;
        let leases: LeaseLeasesResponse = client
            .call("etcdserverpb.Lease/LeaseLeases", &LeaseLeasesRequest {})
            .await
            .expect("the member is alive");
        for batch in leases.leases.chunks(200) {
            let revoke = async |id| {
                client
                    .call::<LeaseRevokeResponse>(
                        "etcdserverpb.Lease/LeaseRevoke",
                        &LeaseRevokeRequest { id },
                    )
                    .await
            };
            join_all(batch.iter().map(|it| revoke(it.id))).await;
        }
        let (mut lowest, mut last_fall) = (u64::MAX, clock.elapsed());
        loop {
            let used = Vec::from_iter((0..3).map(|it| anonymous_bytes(self.cluster.pid(it))));
            // The compaction is paced, so its time grows with the limit. Only memory that stops falling is lost.
            let total: u64 = used.iter().sum();
            if total + MIB < lowest {
                (lowest, last_fall) = (total, clock.elapsed());
            }
            if used
                .iter()
                .all(|bytes| *bytes <= new_bytes + SCATTERED_BYTES_MAX)
            {
                return eprintln!(
                    "{used:?} bytes after {:.1?}; a new member used {new_bytes}",
                    clock.elapsed()
                );
            }
            assert!(
                clock.elapsed() < last_fall + Duration::from_secs(40),
                "{used:?} bytes are used, and {new_bytes} by a new member"
            );
            sleep(Duration::from_millis(200)).await;
        }
    }
}

fn range_of(prefix: &str) -> RangeRequest {
    RangeRequest {
        key: prefix.to_owned().into(),
        range_end: prefix_end(prefix.as_bytes()),
        ..RangeRequest::default()
    }
}

async fn grant(client: &RawGrpcConnection) -> Result<i64, RawGrpcError> {
    let request = LeaseGrantRequest { ttl: 3600, id: 0 };
    let lease: LeaseGrantResponse = client
        .call("etcdserverpb.Lease/LeaseGrant", &request)
        .await?;
    Ok(lease.id)
}
