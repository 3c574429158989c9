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

use kvorum_e2e::dice::Dice;
use kvorum_e2e::grpc::{Connection, block_on};
use kvorum_e2e::on_each_server;
use kvorum_e2e::peers::Subject;
use kvorum_e2e::recorder::{Evidence, KILLS, Load, Size, violations};
use kvorum_e2e::server::Server;
use kvorum_proto::etcdserverpb::{SnapshotRequest, SnapshotResponse};

/// Upper bound on acknowledged writes between two kills.
const WRITES_BETWEEN_KILLS: u64 = 150;
/// Every nth kill waits for a lease to expire.
const KILLS_PER_EXPIRY: u32 = 10;
/// Uptime needed for a lease to expire: each start resets leases to their 2 s TTL plus an election timeout.
const QUIET: Duration = Duration::from_secs(5);
/// The rotation test uses fewer kills by this factor, because each one fills a whole WAL file.
const KILLS_PER_CUT: u32 = 5;
/// Limits the WAL files per server, because every start replays all of them.
const CUTS_PER_SERVER: u32 = 4;
/// Extra attempts if no kill has interrupted a rotation yet.
const MORE_CUTS_MAX: u32 = 20;
/// Size at which the WAL rotates.
const LOG_FILE_BYTES: u64 = 64_000_000;
/// A WAL file with only zeros beyond this offset contains just its header.
const HEAD_BYTES: usize = 1024;
/// Much shorter than a synced 1 MiB write.
const LOOK: Duration = Duration::from_micros(50);
/// A server that makes no progress for this long is considered hung.
const HANG: Duration = Duration::from_secs(240);

on_each_server!(
    nothing_acknowledged_is_lost,
    nothing_is_lost_between_two_log_files,
);

fn kills() -> u32 {
    let setting = std::env::var("KVORUM_E2E_KILLS").ok();
    setting.and_then(|text| text.parse().ok()).unwrap_or(KILLS)
}

fn nothing_acknowledged_is_lost(subject: Subject) {
    let kills = kills();
    let seed = u64::from(kills);
    let mut rng = Dice::new(seed);
    let Some(mut server) = Server::start(subject, &[]) else {
        return;
    };
    let load = Load::start(server.port(), seed, Size::Small);
    let mut startup_time = Duration::from_millis(100);
    let mut kills_during_startup = 0;
    for number in 1..=kills {
        wait_for_writes(&load, 1 + rng.below(WRITES_BETWEEN_KILLS));
        if number % KILLS_PER_EXPIRY == KILLS_PER_EXPIRY / 2 {
            wait_for_expiry(&load);
        }
        server.kill();
        server.launch();
        // Kill again at a random point during startup.
        thread::sleep(startup_time.mul_f64(rng.below(1000) as f64 / 1000.0));
        kills_during_startup += u32::from(!server.logs(subject.ready_line(), Duration::ZERO));
        server.kill();
        let started = Instant::now();
        server.launch();
        server.wait_ready();
        startup_time = started.elapsed();
    }
    wait_for_writes(&load, 10);
    let (writes, expired) = (load.acknowledged(), load.expired());
    let history = load.finish();
    eprintln!(
        "{subject:?}: {kills} kills under load, {kills_during_startup} more before the server was ready, \
         {writes} writes acknowledged, {} events, {expired} keys expired with their lease",
        history.events.len()
    );
    assert_unharmed(&history);
    assert!(kills_during_startup > 0, "no kill hit a starting server");
    assert!(expired > 0, "no lease expired");
}

/// How far WAL rotation had progressed when the server was killed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Cut {
    /// The last file is not full: the kill came too early.
    NotYet,
    /// The last file is full, and there is no next one.
    FullAndAlone,
    /// The next file exists but contains only its header.
    NextIsEmpty,
    /// The next file is in use already: the kill came too late.
    NextIsUsed,
}

fn nothing_is_lost_between_two_log_files(subject: Subject) {
    let kills = (kills() / KILLS_PER_CUT).max(2);
    let mut stages: BTreeMap<Cut, u32> = BTreeMap::new();
    let (mut writes, mut events) = (0, 0);
    let hit = |stages: &BTreeMap<Cut, u32>| {
        let hits = [Cut::FullAndAlone, Cut::NextIsEmpty];
        hits.iter().any(|stage| stages.contains_key(stage))
    };
    let mut number = 0;
    // On a busy machine the poll can miss the rotation, so allow extra kills.
    while number < kills || !hit(&stages) && number < kills + MORE_CUTS_MAX {
        let Some(mut server) = Server::start(subject, &[]) else {
            return;
        };
        let load = Load::start(server.port(), u64::from(number), Size::Large);
        for _ in 0..CUTS_PER_SERVER.min(kills.saturating_sub(number).max(2)) {
            // Alternate between killing just before and just after the next file appears.
            let stage = kill_at_cut(&mut server, number % 2 == 0);
            *stages.entry(stage).or_default() += 1;
            server.launch();
            server.wait_ready();
            number += 1;
        }
        wait_for_writes(&load, 10);
        writes += load.acknowledged();
        let history = load.finish();
        events += history.events.len();
        assert_unharmed(&history);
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
fn kill_at_cut(server: &mut Server, when_full: bool) -> Cut {
    let full = server.last_wal();
    let started = Instant::now();
    loop {
        let next_is_named = server.last_wal() != full;
        if next_is_named || when_full && length(&full) > LOG_FILE_BYTES {
            break;
        }
        assert!(
            started.elapsed() < HANG,
            "no log file was filled in {HANG:?}"
        );
        thread::sleep(LOOK);
    }
    server.kill();
    let last = server.last_wal();
    if last == full {
        return match length(&full) > LOG_FILE_BYTES {
            true => Cut::FullAndAlone,
            false => Cut::NotYet,
        };
    }
    let bytes = fs::read(&last).expect("the WAL is readable");
    match bytes[HEAD_BYTES..].iter().all(|byte| *byte == 0) {
        true => Cut::NextIsEmpty,
        false => Cut::NextIsUsed,
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Work {
    Checkpoint,
    Copy,
    Compaction,
    Snapshot,
}

impl Work {
    const ALL: [Work; 4] = [
        Work::Checkpoint,
        Work::Copy,
        Work::Compaction,
        Work::Snapshot,
    ];

    /// Returns `None` for snapshots, which the client tracks instead.
    fn lines(self) -> Option<(&'static str, &'static str)> {
        match self {
            Work::Checkpoint => Some(("starting checkpoint", "checkpoint is durable")),
            Work::Copy => Some(("starting segment merge", "finished segment merge")),
            Work::Compaction => Some(("starting compaction", "finished scheduled compaction")),
            Work::Snapshot => None,
        }
    }

    fn is_cut_short(self, log: &[String]) -> bool {
        let count = |text: &str| log.iter().filter(|line| line.contains(text)).count();
        let lines = self.lines();
        lines.is_some_and(|(begins, ends)| count(begins) > count(ends))
    }
}

/// Keeps background jobs running constantly, and slows compaction down.
const STATE_FLAGS: [&str; 6] = [
    "--log-level=debug",
    "--snapshot-count=20",
    "--experimental-kvorum-checkpoint-pause=1ms",
    "--experimental-kvorum-scrub-pause=10ms",
    "--compaction-batch-limit=5",
    "--compaction-sleep-interval=5ms",
];
/// Extra attempts until every kind of job has been interrupted.
const MORE_KILLS_MAX: u32 = 60;
const WORK_LIMIT: Duration = Duration::from_secs(5);
/// Slows the snapshot reader so that a kill can interrupt the transfer.
const READING: Duration = Duration::from_millis(5);

#[test]
fn nothing_is_lost_when_work_on_files_is_cut_short() {
    let kills = kills();
    let mut rng = Dice::new(u64::from(kills));
    let mut server = Server::start(Subject::Kvorum, &STATE_FLAGS).expect("Kvorum is built");
    let load = Load::start(server.port(), u64::from(kills), Size::Medium);
    let mut interrupted: BTreeMap<Work, u32> = BTreeMap::new();
    let mut number = 0;
    while number < kills || interrupted.len() < Work::ALL.len() && number < kills + MORE_KILLS_MAX {
        wait_for_writes(&load, 1 + rng.below(WRITES_BETWEEN_KILLS));
        let missing = Work::ALL.into_iter().find(|job| !interrupted.contains_key(job));
        let target = missing.unwrap_or(Work::ALL[number as usize % Work::ALL.len()]);
        for job in kill_in(&mut server, target, &mut rng) {
            *interrupted.entry(job).or_default() += 1;
        }
        server.launch();
        server.wait_ready();
        number += 1;
    }
    wait_for_writes(&load, 10);
    let writes = load.acknowledged();
    let history = load.finish();
    eprintln!(
        "{number} kills during background jobs: {interrupted:?}, {writes} writes acknowledged, {} events",
        history.events.len()
    );
    assert_unharmed(&history);
    for job in Work::ALL {
        assert!(
            interrupted.contains_key(&job),
            "no kill hit a {job:?}: {interrupted:?}"
        );
    }
}

/// Kills the server at a random moment shortly after `target` starts. Returns the interrupted jobs.
fn kill_in(server: &mut Server, target: Work, rng: &mut Dice) -> Vec<Work> {
    let before = server.earlier_lines();
    let (reading, port) = (Arc::new(AtomicBool::new(false)), server.port());
    let reader = {
        let reading = Arc::clone(&reading);
        thread::spawn(move || block_on(read_snapshots(port, &reading)))
    };
    match target.lines() {
        Some((begins, _)) => _ = server.logs_next(begins, WORK_LIMIT),
        None => wait("snapshot transfer", || reading.load(Ordering::Relaxed)),
    }
    // Vary the point at which the job is interrupted.
    thread::sleep(Duration::from_micros(rng.below(3000)));
    let snapshot = reading.load(Ordering::Relaxed);
    server.kill();
    reader.join().expect("the reader ends with the server");
    let log = server.log().split_off(before);
    let mut interrupted: Vec<Work> = Work::ALL
        .into_iter()
        .filter(|job| job.is_cut_short(&log))
        .collect();
    interrupted.extend(snapshot.then_some(Work::Snapshot));
    interrupted
}

/// Downloads snapshots until the server dies. `reading` is true during a transfer.
async fn read_snapshots(port: u16, reading: &AtomicBool) {
    let method = "etcdserverpb.Maintenance/Snapshot";
    while let Ok(connection) = Connection::open(port).await {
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
            tokio::time::sleep(READING).await;
        }
        reading.store(false, Ordering::Relaxed);
    }
}

fn length(path: &Path) -> u64 {
    fs::metadata(path).expect("the file exists").len()
}

fn assert_unharmed(history: &Evidence) {
    let found = violations(history);
    assert!(
        found.is_empty(),
        "{} violations:\n{}",
        found.len(),
        found.join("\n")
    );
}

/// Waits until `more` additional writes have been acknowledged.
fn wait_for_writes(load: &Load, more: u64) {
    let goal = load.acknowledged() + more;
    wait("write was acknowledged", || load.acknowledged() >= goal);
}

/// Waits until an abandoned lease has expired and the renewed leases have outlived their original TTL.
fn wait_for_expiry(load: &Load) {
    let before = load.expired();
    let started = Instant::now();
    wait("lease expired", || {
        load.expired() > before && started.elapsed() > QUIET
    });
}

fn wait(what: &str, condition: impl Fn() -> bool) {
    let started = Instant::now();
    while !condition() {
        assert!(started.elapsed() < HANG, "no {what} in {HANG:?}");
        // Poll often, without spinning.
        thread::sleep(Duration::from_millis(1));
    }
}
