//! The workload: workers and watchers on a background thread, which keep running through server failures.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{Ipv4Addr, SocketAddr};
use std::sync::atomic::{AtomicBool, AtomicI64, AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

use kvorum_proto::etcdserverpb::watch_request::RequestUnion;
use kvorum_proto::etcdserverpb::{
    LeaseLeasesRequest, LeaseLeasesResponse, LeaseTimeToLiveRequest, LeaseTimeToLiveResponse,
    WatchCreateRequest, WatchRequest, WatchResponse,
};
use kvorum_proto::mvccpb::event::EventType;
use tokio::time::{Interval, MissedTickBehavior, interval, sleep, timeout};

use super::worker::{self, SHORT_TTL, Worker};
use super::{Change, Ending, Event, Evidence, LATE, Note};
use crate::grpc::{self, Connection, Failure, block_on};

/// Workers that write small values to a single-member cluster.
const WORKERS: u64 = 4;
/// Workers that write small values to a multi-member cluster.
const CLUSTER_WORKERS: u64 = 8;
/// Minimum interval between a worker's requests, so that the workload does not saturate the machine.
const CLUSTER_BEAT: Duration = Duration::from_millis(12);
/// After this timeout a worker switches to another member.
const CLUSTER_PATIENCE: Duration = Duration::from_secs(1);
/// gRPC status code.
const UNAVAILABLE: u32 = 14;
/// Timeout for the final read and for each watcher to catch up.
const END_LIMIT: Duration = Duration::from_secs(120);
/// Additional workers for medium or large values.
const LARGE_WORKERS: u64 = 3;
const RETRY: Duration = Duration::from_millis(5);
/// For lease expiry and watcher completion.
const LOOK: Duration = Duration::from_millis(100);

/// The size of the values written.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Size {
    /// A few bytes each.
    Small,
    /// Additional workers write 32 KiB values, so that segment files are created.
    Medium,
    /// Additional workers write 1 MiB values, so that WAL files fill up.
    Large,
}

/// State shared by workers, watchers and the test.
pub(super) struct Shared {
    started: Instant,
    /// Client addresses of the members to use.
    members: Mutex<Vec<SocketAddr>>,
    /// How many workers write small values.
    pub(super) workers: u64,
    pub(super) patience: Duration,
    /// Minimum interval between a worker's requests.
    beat: Duration,
    /// Workers ignore `request_interval` while the average rate is below this. 0 disables that.
    writes_per_second: u64,
    pub(super) stop: AtomicBool,
    pub(super) uses_leases: AtomicBool,
    /// Requests answered so far.
    pub(super) answered: AtomicU64,
    /// Writes acknowledged so far.
    acknowledged: AtomicU64,
    /// Time of the last acknowledgment since the start, and the longest gap between two, in milliseconds.
    acknowledged_at: AtomicU64,
    longest_gap: AtomicU64,
    /// The highest revision in any response or event.
    known: AtomicI64,
    /// The last revision received by each watcher.
    watched: Vec<AtomicI64>,
    /// Keys deleted by lease expiry.
    expired: AtomicU64,
    /// Revision at which the watchers stop; 0 until it is known.
    last: AtomicI64,
}

impl Shared {
    /// Uses the defaults for a multi-member cluster.
    fn new(members: &[SocketAddr]) -> Self {
        Self {
            started: Instant::now(),
            members: Mutex::new(members.to_vec()),
            workers: CLUSTER_WORKERS,
            patience: CLUSTER_PATIENCE,
            beat: CLUSTER_BEAT,
            writes_per_second: 0,
            stop: AtomicBool::new(false),
            uses_leases: AtomicBool::new(true),
            answered: AtomicU64::new(0),
            acknowledged: AtomicU64::new(0),
            acknowledged_at: AtomicU64::new(0),
            longest_gap: AtomicU64::new(0),
            known: AtomicI64::new(0),
            watched: members.iter().map(|_| AtomicI64::new(0)).collect(),
            expired: AtomicU64::new(0),
            last: AtomicI64::new(0),
        }
    }

    pub(super) fn now(&self) -> Duration {
        self.started.elapsed()
    }

    pub(super) fn acknowledge(&self) {
        let now = self.now().as_millis() as u64;
        let before = self.acknowledged_at.swap(now, Ordering::Relaxed);
        let gap = now.saturating_sub(before);
        self.longest_gap.fetch_max(gap, Ordering::Relaxed);
        self.acknowledged.fetch_add(1, Ordering::Relaxed);
    }

    pub(super) fn known(&self) -> i64 {
        self.known.load(Ordering::Relaxed)
    }

    pub(super) fn learn(&self, revision: i64) {
        self.known.fetch_max(revision, Ordering::Relaxed);
    }

    pub(super) fn watched(&self) -> i64 {
        let all = self.watched.iter().map(|one| one.load(Ordering::Relaxed));
        all.min().unwrap_or_default()
    }

    pub(super) fn is_behind_rate(&self) -> bool {
        let due = self.writes_per_second * self.now().as_millis() as u64 / 1000;
        self.acknowledged.load(Ordering::Relaxed) < due
    }

    pub(super) fn beat(&self) -> Interval {
        let mut ticker = interval(self.beat);
        ticker.set_missed_tick_behavior(MissedTickBehavior::Delay);
        ticker
    }

    fn member(&self, index: usize) -> SocketAddr {
        let members = self.members.lock().expect("mutex poisoned");
        members[index % members.len()]
    }
}

/// A running workload that records its requests and events.
pub struct Load {
    shared: Arc<Shared>,
    thread: JoinHandle<Evidence>,
}

impl Load {
    /// Starts workers and a watcher against the server on `port`. The seed determines the requests but not
    /// their interleaving.
    pub fn start(port: u16, seed: u64, size: Size) -> Self {
        let shared = Shared {
            workers: WORKERS,
            // Let the call's own timeout fire first.
            patience: 2 * grpc::LIMIT,
            beat: Duration::from_nanos(1),
            ..Shared::new(&[(Ipv4Addr::LOCALHOST, port).into()])
        };
        Self::start_with(shared, seed, size)
    }

    /// Starts the workload against a cluster, with one watcher per member.
    pub fn start_on(members: &[SocketAddr], seed: u64) -> Self {
        Self::start_with(Shared::new(members), seed, Size::Small)
    }

    /// Starts the workload against a cluster. Workers skip their pauses while the average is below
    /// `writes_per_second`, and send puts instead of lease requests until [`use_leases`](Self::use_leases).
    pub fn start_at_rate(members: &[SocketAddr], seed: u64, writes_per_second: u64) -> Self {
        let shared = Shared {
            writes_per_second,
            uses_leases: AtomicBool::new(false),
            ..Shared::new(members)
        };
        Self::start_with(shared, seed, Size::Small)
    }

    /// Lets the workers grant, renew and revoke leases from now on.
    pub fn use_leases(&self) {
        self.shared.uses_leases.store(true, Ordering::Relaxed);
    }

    fn start_with(shared: Shared, seed: u64, size: Size) -> Self {
        let shared = Arc::new(shared);
        let own = Arc::clone(&shared);
        let thread = thread::spawn(move || block_on(run(seed, size, own)));
        Self { shared, thread }
    }

    /// Sets the members for new connections. Existing connections are used until they fail.
    pub fn turn_to(&self, members: &[SocketAddr]) {
        *self.shared.members.lock().expect("mutex poisoned") = members.to_vec();
    }

    /// Returns the longest interval without an acknowledged write since the last call.
    pub fn take_longest_gap(&self) -> Duration {
        Duration::from_millis(self.shared.longest_gap.swap(0, Ordering::Relaxed))
    }

    /// Requests answered so far, of any kind.
    pub fn answered(&self) -> u64 {
        self.shared.answered.load(Ordering::Relaxed)
    }

    /// Writes acknowledged so far.
    pub fn acknowledged(&self) -> u64 {
        self.shared.acknowledged.load(Ordering::Relaxed)
    }

    /// The highest revision in any response or event.
    pub fn known(&self) -> i64 {
        self.shared.known()
    }

    /// The number of keys deleted by lease expiry so far.
    pub fn expired(&self) -> u64 {
        self.shared.expired.load(Ordering::Relaxed)
    }

    /// Stops the workers, waits for short leases to expire, reads the final state, lets the watchers catch up
    /// and returns the recording. The server must stay up during this call.
    ///
    /// # Panics
    /// If the workload panicked.
    pub fn finish(self) -> Evidence {
        self.shared.stop.store(true, Ordering::Relaxed);
        self.thread.join().expect("workload thread panicked")
    }
}

async fn run(seed: u64, size: Size, shared: Arc<Shared>) -> Evidence {
    let large = match size {
        Size::Small => 0,
        Size::Medium | Size::Large => LARGE_WORKERS,
    };
    let watchers: Vec<_> = (0..shared.watched.len())
        .map(|number| tokio::spawn(watch(number, Arc::clone(&shared))))
        .collect();
    let workers: Vec<_> = (0..shared.workers + large)
        .map(|id| tokio::spawn(Worker::new(id, seed, size, Arc::clone(&shared)).run()))
        .collect();
    let mut evidence = Evidence::default();
    for worker in workers {
        evidence
            .workers
            .push(worker.await.expect("worker panicked"));
    }
    let last_start = shared.now();
    match ending(&shared).await {
        Ok((read, leases)) => {
            if let Note::Read { revision, .. } = read {
                shared.last.store(revision, Ordering::Relaxed);
            }
            evidence.workers.push(vec![read]);
            evidence.ending = Ending {
                leases,
                at: shared.now(),
                last_start,
            };
        }
        Err(failure) => {
            evidence.troubles.push(format!("final read failed: {failure}"));
            // The final revision is unknown, so let the watchers stop now.
            shared.last.store(1, Ordering::Relaxed);
        }
    }
    for (number, watcher) in watchers.into_iter().enumerate() {
        let watched = timeout(END_LIMIT, watcher).await;
        let Ok(watched) = watched else {
            let trouble = format!("watcher {number} did not reach the final revision");
            evidence.troubles.push(trouble);
            continue;
        };
        let (events, troubles) = watched.expect("watcher panicked");
        match number {
            0 => evidence.events = events,
            _ => evidence.others.push(events),
        }
        evidence.troubles.extend(troubles);
    }
    evidence
}

type Leases = BTreeMap<i64, BTreeSet<String>>;

/// Waits until all short leases have expired or are overdue, then reads all keys and leases.
async fn ending(shared: &Shared) -> Result<(Note, Leases), Failure> {
    let limit = shared.now() + END_LIMIT;
    let mut index = 0;
    loop {
        match ending_at(shared.member(index), shared).await {
            Err(_) if shared.now() < limit => index += 1,
            ended => return ended,
        }
        sleep(RETRY).await;
    }
}

async fn ending_at(member: SocketAddr, shared: &Shared) -> Result<(Note, Leases), Failure> {
    let connection = Connection::open_at(member).await?;
    let limit = shared.now() + SHORT_TTL + LATE + LATE;
    loop {
        let (leases, short_left) = leases(&connection).await?;
        if !short_left || shared.now() > limit {
            let floor = Some(shared.known());
            return Ok((worker::read_all(&connection, floor).await?, leases));
        }
        sleep(LOOK).await;
    }
}

/// Also returns whether a short lease remains.
async fn leases(connection: &Connection) -> Result<(Leases, bool), Failure> {
    let request = LeaseLeasesRequest::default();
    let list: LeaseLeasesResponse = connection
        .call("etcdserverpb.Lease/LeaseLeases", &request)
        .await?;
    let mut leases = Leases::new();
    let mut short_left = false;
    for lease in list.leases {
        let request = LeaseTimeToLiveRequest {
            id: lease.id,
            keys: true,
        };
        let one: LeaseTimeToLiveResponse = connection
            .call("etcdserverpb.Lease/LeaseTimeToLive", &request)
            .await?;
        // -1 means that the lease expired after it was listed.
        if one.ttl >= 0 {
            short_left |= one.granted_ttl < 2 * SHORT_TTL.as_secs() as i64;
            leases.insert(lease.id, one.keys.iter().map(worker::text).collect());
        } else {
            short_left = true;
        }
    }
    Ok((leases, short_left))
}

/// Returns `None` once the workload is stopping.
pub(super) async fn connect(index: &mut usize, shared: &Shared) -> Option<Connection> {
    while !shared.stop.load(Ordering::Relaxed) {
        let opened = timeout(shared.patience, Connection::open_at(shared.member(*index))).await;
        if let Ok(Ok(connection)) = opened {
            return Some(connection);
        }
        *index += 1;
        sleep(RETRY).await;
    }
    None
}

/// Watches from the first to the final revision, reconnecting after faults. Returns events and errors.
async fn watch(number: usize, shared: Arc<Shared>) -> (Vec<Event>, Vec<String>) {
    let mut events = Vec::new();
    let mut errors = Vec::new();
    let mut index = number;
    // 1 is the empty store.
    let mut seen = 1;
    while shared.last.load(Ordering::Relaxed) == 0 || seen < shared.last.load(Ordering::Relaxed) {
        match follow(index, &shared, number, &mut seen, &mut events).await {
            Ok(()) | Err(Failure::Transport(_)) => sleep(RETRY).await,
            // The member is shutting down.
            Err(Failure::Status {
                code: UNAVAILABLE, ..
            }) => sleep(RETRY).await,
            Err(failure) => {
                errors.push(format!("watch from revision {} failed: {failure}", seen + 1));
                break;
            }
        }
        index += 1;
    }
    (events, errors)
}

/// Watches from `seen + 1` until the connection breaks or the final revision arrives.
async fn follow(
    index: usize,
    shared: &Shared,
    number: usize,
    seen: &mut i64,
    events: &mut Vec<Event>,
) -> Result<(), Failure> {
    let create = WatchCreateRequest {
        key: worker::EVERYTHING,
        range_end: worker::EVERYTHING,
        start_revision: *seen + 1,
        ..WatchCreateRequest::default()
    };
    let request = WatchRequest {
        request_union: Some(RequestUnion::CreateRequest(create)),
    };
    let connection = Connection::open_at(shared.member(index)).await?;
    let mut stream = connection
        .open_stream("etcdserverpb.Watch/Watch", &request)
        .await?;
    let mut last_response_at = shared.now();
    loop {
        let last = shared.last.load(Ordering::Relaxed);
        if last != 0 && *seen >= last {
            return Ok(());
        }
        // Poll, because no event wakes a watcher that has already caught up.
        let Ok(response) = timeout(LOOK, stream.next::<WatchResponse>()).await else {
            if shared.now() > last_response_at + grpc::LIMIT {
                return Err(Failure::Transport("watch timed out".to_owned()));
            }
            continue;
        };
        let Some(response) = response? else {
            return Ok(());
        };
        let at = shared.now();
        last_response_at = at;
        if response.canceled {
            let message = format!("cancelled: {}", response.cancel_reason);
            return Err(Failure::Status { code: 0, message });
        }
        for event in &response.events {
            let pair = event.kv.clone().unwrap_or_default();
            let put = event.r#type() == EventType::Put;
            let change = Change {
                key: worker::text(&pair.key),
                value: put.then(|| worker::text(&pair.value)),
                lease: pair.lease,
            };
            if !put && number == 0 && worker::is_of_short_lease(&change.key) {
                shared.expired.fetch_add(1, Ordering::Relaxed);
            }
            events.push(Event {
                revision: pair.mod_revision,
                at,
                change,
            });
            *seen = pair.mod_revision;
        }
        shared.learn(*seen);
        shared.watched[number].store(*seen, Ordering::Relaxed);
    }
}
