//! Repeated SIGKILL under load: during normal operation, WAL replay, WAL rotation and background work. No
//! acknowledged write may be lost, no write invented, and no revision reused. Watches resume without gaps,
//! and leases keep their keys.

use std::collections::BTreeMap;
use std::fs;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use kvorum_e2e::grpc::{RawGrpcConnection, block_on};
use kvorum_e2e::on_each_server;
use kvorum_e2e::peers::ServerUnderTest;
use kvorum_e2e::recorder::{
    KILLS, RecordedHistory, RecordingWorkload, WorkloadValueSize, find_violations,
};
use kvorum_e2e::rng::TestRng;
use kvorum_e2e::server::SingleMemberServer;
use kvorum_proto::etcdserverpb::{SnapshotRequest, SnapshotResponse};

/// Upper bound on acknowledged writes between two kills.
const WRITES_BETWEEN_KILLS: u64 = 150;
/// Every nth kill waits for a lease to expire.
const KILLS_PER_EXPIRY: u32 = 10;
/// Uptime needed for a lease to expire: each start resets leases to their 2 s TTL plus an election timeout.
const UPTIME_FOR_EXPIRY: Duration = Duration::from_secs(5);
/// The rotation test uses fewer kills by this factor, because each one fills a whole WAL file.
const KILLS_PER_ROTATION: u32 = 5;
/// Limits the WAL files per server, because every start replays all of them.
const ROTATIONS_PER_SERVER: u32 = 4;
/// Extra attempts if no kill has interrupted a rotation yet.
const EXTRA_ROTATIONS_MAX: u32 = 20;
/// Size at which the WAL rotates.
const WAL_FILE_BYTES: u64 = 64_000_000;
/// A WAL file with only zeros beyond this offset contains just its header.
const HEAD_BYTES: usize = 1024;
/// A polling interval much shorter than a synced 1 MiB write.
const POLL_INTERVAL: Duration = Duration::from_micros(50);
/// A server that makes no progress for this long is considered hung.
const HANG_TIMEOUT: Duration = Duration::from_secs(240);

on_each_server!(
    repeated_kills_lose_no_acknowledged_writes,
    kill_during_wal_rotation_loses_no_writes,
);

fn configured_kill_count() -> u32 {
    let setting = std::env::var("KVORUM_E2E_KILLS").ok();
    setting.and_then(|text| text.parse().ok()).unwrap_or(KILLS)
}

fn repeated_kills_lose_no_acknowledged_writes(subject: ServerUnderTest) {
    let kills = configured_kill_count();
    let seed = u64::from(kills);
    let mut rng = TestRng::new(seed);
    let Some(mut server) = SingleMemberServer::start(subject, &[]) else {
        return;
    };
    let load = RecordingWorkload::start(server.port(), seed, WorkloadValueSize::Small);
    let mut startup_time = Duration::from_millis(100);
    let mut kills_during_startup = 0;
    for number in 1..=kills {
        wait_for_writes(&load, 1 + rng.random_below(WRITES_BETWEEN_KILLS));
        if number % KILLS_PER_EXPIRY == KILLS_PER_EXPIRY / 2 {
            wait_for_lease_expiry(&load);
        }
        server.kill();
        server.launch();
        // Kill again at a random point during startup.
        thread::sleep(startup_time.mul_f64(rng.random_below(1000) as f64 / 1000.0));
        kills_during_startup +=
            u32::from(!server.wait_for_log_line(subject.ready_log_message(), Duration::ZERO));
        server.kill();
        let started = Instant::now();
        server.launch();
        server.wait_ready();
        startup_time = started.elapsed();
    }
    wait_for_writes(&load, 10);
    let (writes, expired) = (load.acknowledged_writes(), load.expired_key_count());
    let history = load.stop_and_collect();
    eprintln!(
        "{subject:?}: {kills} kills under load, {kills_during_startup} more before the server was ready, \
         {writes} writes acknowledged, {} events, {expired} keys expired with their lease",
        history.events.len()
    );
    assert_no_violations(&history);
    assert!(kills_during_startup > 0, "no kill hit a starting server");
    assert!(expired > 0, "no lease expired");
}

/// How far WAL rotation had progressed when the server was killed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum WalRotationStage {
    /// The last WAL file is not full: the kill came before the rotation.
    NotStarted,
    /// The last WAL file is full, and the next one does not exist yet.
    FullWithoutNext,
    /// The next WAL file exists but contains only its header.
    NextIsEmpty,
    /// The next WAL file is already in use: the kill came after the rotation.
    NextIsUsed,
}

fn kill_during_wal_rotation_loses_no_writes(subject: ServerUnderTest) {
    let kills = (configured_kill_count() / KILLS_PER_ROTATION).max(2);
    let mut stages: BTreeMap<WalRotationStage, u32> = BTreeMap::new();
    let (mut writes, mut events) = (0, 0);
    let hit = |stages: &BTreeMap<WalRotationStage, u32>| {
        let hits = [
            WalRotationStage::FullWithoutNext,
            WalRotationStage::NextIsEmpty,
        ];
        hits.iter().any(|stage| stages.contains_key(stage))
    };
    let mut number = 0;
    // On a busy machine the poll can miss the rotation, so allow extra kills.
    while number < kills || !hit(&stages) && number < kills + EXTRA_ROTATIONS_MAX {
        let Some(mut server) = SingleMemberServer::start(subject, &[]) else {
            return;
        };
        let load =
            RecordingWorkload::start(server.port(), u64::from(number), WorkloadValueSize::Large);
        for _ in 0..ROTATIONS_PER_SERVER.min(kills.saturating_sub(number).max(2)) {
            // Alternate between killing just before and just after the next file appears.
            let stage = kill_during_wal_rotation(&mut server, number % 2 == 0);
            *stages.entry(stage).or_default() += 1;
            server.launch();
            server.wait_ready();
            number += 1;
        }
        wait_for_writes(&load, 10);
        writes += load.acknowledged_writes();
        let history = load.stop_and_collect();
        events += history.events.len();
        assert_no_violations(&history);
    }
    eprintln!(
        "{subject:?}: {number} kills around WAL rotation: {stages:?}, {writes} writes \
         acknowledged, {events} events"
    );
    assert!(
        hit(&stages),
        "no kill interrupted a WAL rotation: {stages:?}"
    );
}

/// Kills the server when the next WAL file appears or, with `when_full`, as soon as the current one is full.
fn kill_during_wal_rotation(server: &mut SingleMemberServer, when_full: bool) -> WalRotationStage {
    let full = server.last_wal();
    let started = Instant::now();
    loop {
        let next_is_named = server.last_wal() != full;
        if next_is_named || when_full && file_size(&full) > WAL_FILE_BYTES {
            break;
        }
        assert!(
            started.elapsed() < HANG_TIMEOUT,
            "no log file was filled in {HANG_TIMEOUT:?}"
        );
        thread::sleep(POLL_INTERVAL);
    }
    server.kill();
    let last = server.last_wal();
    if last == full {
        return match file_size(&full) > WAL_FILE_BYTES {
            true => WalRotationStage::FullWithoutNext,
            false => WalRotationStage::NotStarted,
        };
    }
    let bytes = fs::read(&last).expect("the WAL is readable");
    match bytes.iter().skip(HEAD_BYTES).all(|byte| *byte == 0) {
        true => WalRotationStage::NextIsEmpty,
        false => WalRotationStage::NextIsUsed,
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum BackgroundJob {
    Checkpoint,
    SegmentMerge,
    Compaction,
    Snapshot,
}

impl BackgroundJob {
    const ALL: [BackgroundJob; 4] = [
        BackgroundJob::Checkpoint,
        BackgroundJob::SegmentMerge,
        BackgroundJob::Compaction,
        BackgroundJob::Snapshot,
    ];

    /// The log lines that mark a background job's start and end. `None` for snapshots, which the client
    /// tracks instead.
    fn start_and_end_log_lines(self) -> Option<(&'static str, &'static str)> {
        match self {
            BackgroundJob::Checkpoint => Some((
                "starting to write a checkpoint",
                "checkpoint of the applied state is durable on disk",
            )),
            BackgroundJob::SegmentMerge => Some((
                "starting to merge segment files",
                "finished merging segment files",
            )),
            BackgroundJob::Compaction => {
                Some(("starting compaction", "finished scheduled compaction"))
            }
            BackgroundJob::Snapshot => None,
        }
    }

    fn was_interrupted(self, log: &[String]) -> bool {
        let count = |text: &str| log.iter().filter(|line| line.contains(text)).count();
        let lines = self.start_and_end_log_lines();
        lines.is_some_and(|(begins, ends)| count(begins) > count(ends))
    }
}

/// Flags that keep background jobs running constantly and slow compaction down.
const STATE_FLAGS: [&str; 6] = [
    "--log-level=debug",
    "--snapshot-count=20",
    "--kvorum-checkpoint-pause=1ms",
    "--kvorum-scrub-pause=10ms",
    "--compaction-batch-limit=5",
    "--compaction-sleep-interval=5ms",
];
/// Maximum number of extra kills to ensure that every kind of background job has been interrupted.
const MORE_KILLS_MAX: u32 = 60;
const JOB_START_TIMEOUT: Duration = Duration::from_secs(5);
/// Slows the snapshot reader so that a kill can interrupt the transfer.
const SNAPSHOT_CHUNK_DELAY: Duration = Duration::from_millis(5);

#[test]
fn kill_during_background_jobs_loses_no_writes() {
    let kills = configured_kill_count();
    let mut rng = TestRng::new(u64::from(kills));
    let mut server =
        SingleMemberServer::start(ServerUnderTest::Kvorum, &STATE_FLAGS).expect("Kvorum is built");
    let load = RecordingWorkload::start(server.port(), u64::from(kills), WorkloadValueSize::Medium);
    let mut interrupted: BTreeMap<BackgroundJob, u32> = BTreeMap::new();
    let mut number = 0;
    while number < kills
        || interrupted.len() < BackgroundJob::ALL.len() && number < kills + MORE_KILLS_MAX
    {
        wait_for_writes(&load, 1 + rng.random_below(WRITES_BETWEEN_KILLS));
        let missing = BackgroundJob::ALL
            .into_iter()
            .find(|job| !interrupted.contains_key(job));
        let target =
            missing.unwrap_or(BackgroundJob::ALL[number as usize % BackgroundJob::ALL.len()]);
        for job in kill_during_job(&mut server, target, &mut rng) {
            *interrupted.entry(job).or_default() += 1;
        }
        server.launch();
        server.wait_ready();
        number += 1;
    }
    wait_for_writes(&load, 10);
    let writes = load.acknowledged_writes();
    let history = load.stop_and_collect();
    eprintln!(
        "{number} kills during background jobs: {interrupted:?}, {writes} writes acknowledged, {} events",
        history.events.len()
    );
    assert_no_violations(&history);
    for job in BackgroundJob::ALL {
        assert!(
            interrupted.contains_key(&job),
            "no kill hit a {job:?}: {interrupted:?}"
        );
    }
}

/// Kills the server at a random moment shortly after `target` starts. Returns the interrupted jobs.
fn kill_during_job(
    server: &mut SingleMemberServer,
    target: BackgroundJob,
    rng: &mut TestRng,
) -> Vec<BackgroundJob> {
    let before = server.previous_runs_log_line_count();
    let (reading, port) = (Arc::new(AtomicBool::new(false)), server.port());
    let reader = {
        let reading = Arc::clone(&reading);
        thread::spawn(move || block_on(download_snapshots_until_server_dies(port, &reading)))
    };
    match target.start_and_end_log_lines() {
        Some((begins, _)) => _ = server.wait_for_new_log_line(begins, JOB_START_TIMEOUT),
        None => wait_until("snapshot transfer", || reading.load(Ordering::Relaxed)),
    }
    // Vary the point at which the job is interrupted.
    thread::sleep(Duration::from_micros(rng.random_below(3000)));
    let snapshot = reading.load(Ordering::Relaxed);
    server.kill();
    reader.join().expect("the reader ends with the server");
    let log = server.log_lines().split_off(before);
    let mut interrupted: Vec<BackgroundJob> = BackgroundJob::ALL
        .into_iter()
        .filter(|job| job.was_interrupted(&log))
        .collect();
    interrupted.extend(snapshot.then_some(BackgroundJob::Snapshot));
    interrupted
}

/// Downloads snapshots until the server dies. `reading` is true during a transfer.
async fn download_snapshots_until_server_dies(port: u16, reading: &AtomicBool) {
    let method = "etcdserverpb.Maintenance/Snapshot";
    while let Ok(connection) = RawGrpcConnection::open(port).await {
        let request = SnapshotRequest::default();
        let Ok(mut stream) = connection.open_stream(method, &request).await else {
            break;
        };
        loop {
            let chunk = stream.next::<SnapshotResponse>().await;
            let Ok(Some(chunk)) = chunk else {
                break;
            };
            reading.store(chunk.remaining_bytes > 0, Ordering::Relaxed);
            tokio::time::sleep(SNAPSHOT_CHUNK_DELAY).await;
        }
        reading.store(false, Ordering::Relaxed);
    }
}

fn file_size(path: &Path) -> u64 {
    fs::metadata(path).expect("the file exists").len()
}

fn assert_no_violations(history: &RecordedHistory) {
    let found = find_violations(history);
    assert!(
        found.is_empty(),
        "{} violations:\n{}",
        found.len(),
        found.join("\n")
    );
}

/// Waits until `more` additional writes have been acknowledged.
fn wait_for_writes(load: &RecordingWorkload, more: u64) {
    let goal = load.acknowledged_writes() + more;
    wait_until("write was acknowledged", || {
        load.acknowledged_writes() >= goal
    });
}

/// Waits until an abandoned lease has expired and the renewed leases have outlived their original TTL.
fn wait_for_lease_expiry(load: &RecordingWorkload) {
    let before = load.expired_key_count();
    let started = Instant::now();
    wait_until("lease expired", || {
        load.expired_key_count() > before && started.elapsed() > UPTIME_FOR_EXPIRY
    });
}

fn wait_until(what: &str, condition: impl Fn() -> bool) {
    let started = Instant::now();
    while !condition() {
        assert!(
            started.elapsed() < HANG_TIMEOUT,
            "no {what} in {HANG_TIMEOUT:?}"
        );
        // Poll often, without spinning.
        thread::sleep(Duration::from_millis(1));
    }
}
