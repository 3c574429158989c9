//! The workload: workers and watchers on a background thread, which keep running through server failures.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{Ipv4Addr, SocketAddr};
use std::pin::Pin;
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

use super::worker::{self, RecordingWorker, SHORT_TTL};
use super::{
    FinalLeaseState, LEASE_EXPIRY_GRACE, PutOrDelete, RecordedEvent, RecordedHistory,
    RecordedOperation,
};
use crate::grpc::{self, RawGrpcConnection, RawGrpcError, block_on};

/// Number of workers that write small values to a single-member cluster.
const WORKERS: u64 = 4;
/// Number of workers that write small values to a multi-member cluster.
const CLUSTER_WORKERS: u64 = 8;
/// Minimum interval between a worker's requests, so that the workload does not saturate the machine.
const CLUSTER_REQUEST_INTERVAL: Duration = Duration::from_millis(12);
/// After this timeout a worker switches to another member.
const CLUSTER_REQUEST_TIMEOUT: Duration = Duration::from_secs(1);
/// The gRPC status code `Unavailable`.
const UNAVAILABLE: u32 = 14;
/// Timeout for the final read and for each watcher to catch up.
const END_LIMIT: Duration = Duration::from_secs(120);
/// Additional workers for medium or large values.
const LARGE_WORKERS: u64 = 3;
const RECONNECT_DELAY: Duration = Duration::from_millis(5);
/// How often to poll for lease expiry and watcher completion.
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// The size of the values written.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum WorkloadValueSize {
    /// Values of a few bytes each.
    Small,
    /// Additional workers write 32 KiB values, so that segment files are created.
    Medium,
    /// Additional workers write 1 MiB values, so that WAL files fill up.
    Large,
}

/// Opens a connection to a member.
pub type Connector = Arc<dyn Fn(SocketAddr) -> PendingConnection + Send + Sync>;
type PendingConnection =
    Pin<Box<dyn Future<Output = Result<RawGrpcConnection, RawGrpcError>> + Send>>;

/// State shared by workers, watchers and the test.
pub(super) struct SharedWorkloadState {
    started: Instant,
    /// Client addresses of the members to use.
    members: Mutex<Vec<SocketAddr>>,
    connect: Connector,
    /// The store's revision when the workload starts.
    first_revision: i64,
    /// How many workers write small values.
    pub(super) workers: u64,
    pub(super) request_timeout: Duration,
    /// Minimum interval between a worker's requests.
    request_interval: Duration,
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
    highest_revision: AtomicI64,
    /// The last revision received by each watcher.
    watched: Vec<AtomicI64>,
    /// Number of keys deleted by lease expiry.
    expired: AtomicU64,
    /// Revision at which the watchers stop; 0 until it is known.
    final_revision: AtomicI64,
}

impl SharedWorkloadState {
    /// Creates the workload's shared state with the defaults for a multi-member cluster.
    fn new(members: &[SocketAddr]) -> Self {
        Self {
            started: Instant::now(),
            members: Mutex::new(members.to_vec()),
            connect: Arc::new(|member| Box::pin(RawGrpcConnection::open_at(member))),
            // An empty store is at revision 1.
            first_revision: 1,
            workers: CLUSTER_WORKERS,
            request_timeout: CLUSTER_REQUEST_TIMEOUT,
            request_interval: CLUSTER_REQUEST_INTERVAL,
            writes_per_second: 0,
            stop: AtomicBool::new(false),
            uses_leases: AtomicBool::new(true),
            answered: AtomicU64::new(0),
            acknowledged: AtomicU64::new(0),
            acknowledged_at: AtomicU64::new(0),
            longest_gap: AtomicU64::new(0),
            highest_revision: AtomicI64::new(0),
            watched: members.iter().map(|_| AtomicI64::new(0)).collect(),
            expired: AtomicU64::new(0),
            final_revision: AtomicI64::new(0),
        }
    }

    pub(super) fn elapsed(&self) -> Duration {
        self.started.elapsed()
    }

    pub(super) fn record_acknowledged_write(&self) {
        let now = self.elapsed().as_millis() as u64;
        let before = self.acknowledged_at.swap(now, Ordering::Relaxed);
        let gap = now.saturating_sub(before);
        self.longest_gap.fetch_max(gap, Ordering::Relaxed);
        self.acknowledged.fetch_add(1, Ordering::Relaxed);
    }

    pub(super) fn highest_revision(&self) -> i64 {
        self.highest_revision.load(Ordering::Relaxed)
    }

    pub(super) fn observe_revision(&self, revision: i64) {
        self.highest_revision.fetch_max(revision, Ordering::Relaxed);
    }

    pub(super) fn slowest_watcher_revision(&self) -> i64 {
        let all = self.watched.iter().map(|one| one.load(Ordering::Relaxed));
        all.min().unwrap_or_default()
    }

    pub(super) fn is_below_target_write_rate(&self) -> bool {
        let due = self.writes_per_second * self.elapsed().as_millis() as u64 / 1000;
        self.acknowledged.load(Ordering::Relaxed) < due
    }

    pub(super) fn request_ticker(&self) -> Interval {
        let mut ticker = interval(self.request_interval);
        ticker.set_missed_tick_behavior(MissedTickBehavior::Delay);
        ticker
    }

    fn member_address(&self, index: usize) -> SocketAddr {
        let members = self
            .members
            .lock()
            .expect("member address mutex is poisoned");
        members[index % members.len()]
    }
}

/// A running workload that records its requests and events.
pub struct RecordingWorkload {
    shared: Arc<SharedWorkloadState>,
    thread: JoinHandle<RecordedHistory>,
}

impl RecordingWorkload {
    /// Starts workers and a watcher against the server on `port`. The seed determines the requests but not
    /// their interleaving.
    pub fn start(port: u16, seed: u64, size: WorkloadValueSize) -> Self {
        let shared = SharedWorkloadState {
            workers: WORKERS,
            // Let the call's own timeout fire first.
            request_timeout: 2 * grpc::LIMIT,
            request_interval: Duration::from_nanos(1),
            ..SharedWorkloadState::new(&[(Ipv4Addr::LOCALHOST, port).into()])
        };
        Self::spawn_workload_thread(shared, seed, size)
    }

    /// Starts the workload against a cluster, with one watcher per member.
    pub fn start_on_cluster(members: &[SocketAddr], seed: u64) -> Self {
        Self::spawn_workload_thread(
            SharedWorkloadState::new(members),
            seed,
            WorkloadValueSize::Small,
        )
    }

    /// Starts the workload against a cluster that has been used before. All members must be at `first_revision`, without
    /// leases or recorded keys.
    pub fn start_at_revision(
        members: &[SocketAddr],
        seed: u64,
        first_revision: i64,
        connect: Connector,
    ) -> Self {
        let shared = SharedWorkloadState {
            connect,
            first_revision,
            ..SharedWorkloadState::new(members)
        };
        Self::spawn_workload_thread(shared, seed, WorkloadValueSize::Small)
    }

    /// Starts the workload against a cluster. Workers skip their pauses while the average is below
    /// `writes_per_second`, and send puts instead of lease requests until [`use_leases`](Self::use_leases).
    pub fn start_at_rate(members: &[SocketAddr], seed: u64, writes_per_second: u64) -> Self {
        let shared = SharedWorkloadState {
            writes_per_second,
            uses_leases: AtomicBool::new(false),
            ..SharedWorkloadState::new(members)
        };
        Self::spawn_workload_thread(shared, seed, WorkloadValueSize::Small)
    }

    /// Lets the workers grant, renew and revoke leases from now on.
    pub fn use_leases(&self) {
        self.shared.uses_leases.store(true, Ordering::Relaxed);
    }

    fn spawn_workload_thread(
        shared: SharedWorkloadState,
        seed: u64,
        size: WorkloadValueSize,
    ) -> Self {
        let shared = Arc::new(shared);
        let own = Arc::clone(&shared);
        let thread = thread::spawn(move || block_on(run_workload(seed, size, own)));
        Self { shared, thread }
    }

    /// Sets the members for new connections. Existing connections are used until they fail.
    pub fn set_target_members(&self, members: &[SocketAddr]) {
        *self
            .shared
            .members
            .lock()
            .expect("member address mutex is poisoned") = members.to_vec();
    }

    /// Returns the longest interval without an acknowledged write since the last call.
    pub fn take_longest_write_gap(&self) -> Duration {
        Duration::from_millis(self.shared.longest_gap.swap(0, Ordering::Relaxed))
    }

    /// Requests answered so far, of any kind.
    pub fn completed_requests(&self) -> u64 {
        self.shared.answered.load(Ordering::Relaxed)
    }

    /// Writes acknowledged so far.
    pub fn acknowledged_writes(&self) -> u64 {
        self.shared.acknowledged.load(Ordering::Relaxed)
    }

    /// The highest revision in any response or event.
    pub fn highest_revision(&self) -> i64 {
        self.shared.highest_revision()
    }

    /// The number of keys deleted by lease expiry so far.
    pub fn expired_key_count(&self) -> u64 {
        self.shared.expired.load(Ordering::Relaxed)
    }

    /// Stops the workers, waits for short leases to expire, reads the final state, lets the watchers catch up
    /// and returns the recording. The server must stay up during this call.
    ///
    /// # Panics
    /// If the workload panicked.
    pub fn stop_and_collect(self) -> RecordedHistory {
        self.shared.stop.store(true, Ordering::Relaxed);
        self.thread.join().expect("workload thread panicked")
    }

    /// Stops the workers and watchers without waiting for a history, which needs a quorum.
    pub fn abandon(self) {
        self.shared.stop.store(true, Ordering::Relaxed);
        self.shared.final_revision.store(1, Ordering::Relaxed);
    }
}

async fn run_workload(
    seed: u64,
    size: WorkloadValueSize,
    shared: Arc<SharedWorkloadState>,
) -> RecordedHistory {
    let large = match size {
        WorkloadValueSize::Small => 0,
        WorkloadValueSize::Medium | WorkloadValueSize::Large => LARGE_WORKERS,
    };
    let watchers: Vec<_> = (0..shared.watched.len())
        .map(|number| tokio::spawn(record_all_events(number, Arc::clone(&shared))))
        .collect();
    let workers: Vec<_> = (0..shared.workers + large)
        .map(|id| {
            tokio::spawn(
                RecordingWorker::new(id, seed, size, Arc::clone(&shared)).run_until_stopped(),
            )
        })
        .collect();
    let mut evidence = RecordedHistory {
        earlier_writes: shared.first_revision - 1,
        ..RecordedHistory::default()
    };
    for worker in workers {
        evidence
            .workers
            .push(worker.await.expect("worker panicked"));
    }
    let last_start = shared.elapsed();
    match read_final_state_with_failover(&shared).await {
        Ok((read, leases)) => {
            if let RecordedOperation::Read { revision, .. } = read {
                shared.final_revision.store(revision, Ordering::Relaxed);
            }
            evidence.workers.push(vec![read]);
            evidence.final_state = FinalLeaseState {
                leases,
                at: shared.elapsed(),
                last_start,
            };
        }
        Err(failure) => {
            evidence
                .errors
                .push(format!("final read of keys and leases failed: {failure}"));
            // The final revision is unknown, so let the watchers stop now.
            shared.final_revision.store(1, Ordering::Relaxed);
        }
    }
    for (number, watcher) in watchers.into_iter().enumerate() {
        let watched = timeout(END_LIMIT, watcher).await;
        let Ok(watched) = watched else {
            let trouble = format!("watcher {number} did not reach the final revision");
            evidence.errors.push(trouble);
            continue;
        };
        let (events, troubles) = watched.expect("watcher panicked");
        match number {
            0 => evidence.events = events,
            _ => evidence.other_watchers.push(events),
        }
        evidence.errors.extend(troubles);
    }
    evidence
}

type KeysByLease = BTreeMap<i64, BTreeSet<String>>;

/// Waits until all short leases have expired or are overdue, then reads all keys and leases.
async fn read_final_state_with_failover(
    shared: &SharedWorkloadState,
) -> Result<(RecordedOperation, KeysByLease), RawGrpcError> {
    let limit = shared.elapsed() + END_LIMIT;
    let mut index = 0;
    loop {
        match await_expiry_and_read_final_state(shared.member_address(index), shared).await {
            Err(_) if shared.elapsed() < limit => index += 1,
            ended => return ended,
        }
        sleep(RECONNECT_DELAY).await;
    }
}

async fn await_expiry_and_read_final_state(
    member: SocketAddr,
    shared: &SharedWorkloadState,
) -> Result<(RecordedOperation, KeysByLease), RawGrpcError> {
    let connection = (shared.connect)(member).await?;
    let limit = shared.elapsed() + SHORT_TTL + LEASE_EXPIRY_GRACE + LEASE_EXPIRY_GRACE;
    loop {
        let (leases, short_left) = list_leases_with_keys(&connection).await?;
        if !short_left || shared.elapsed() > limit {
            let floor = Some(shared.highest_revision());
            return Ok((worker::read_all_keys(&connection, floor).await?, leases));
        }
        sleep(POLL_INTERVAL).await;
    }
}

/// Lists each lease with its keys, and returns whether a short lease remains.
async fn list_leases_with_keys(
    connection: &RawGrpcConnection,
) -> Result<(KeysByLease, bool), RawGrpcError> {
    let request = LeaseLeasesRequest::default();
    let list: LeaseLeasesResponse = connection
        .call("etcdserverpb.Lease/LeaseLeases", &request)
        .await?;
    let mut leases = KeysByLease::new();
    let mut short_left = false;
    for lease in list.leases {
        let request = LeaseTimeToLiveRequest {
            id: lease.id,
            keys: true,
        };
        let one: LeaseTimeToLiveResponse = connection
            .call("etcdserverpb.Lease/LeaseTimeToLive", &request)
            .await?;
        // A TTL of -1 means that the lease expired after it was listed.
        if one.ttl >= 0 {
            short_left |= one.granted_ttl < 2 * SHORT_TTL.as_secs() as i64;
            leases.insert(
                lease.id,
                one.keys.iter().map(worker::strip_padding).collect(),
            );
        } else {
            short_left = true;
        }
    }
    Ok((leases, short_left))
}

/// Connects to a member, or returns `None` once the workload is stopping.
pub(super) async fn connect_to_any_member(
    index: &mut usize,
    shared: &SharedWorkloadState,
) -> Option<RawGrpcConnection> {
    while !shared.stop.load(Ordering::Relaxed) {
        let opened = timeout(
            shared.request_timeout,
            (shared.connect)(shared.member_address(*index)),
        )
        .await;
        if let Ok(Ok(connection)) = opened {
            return Some(connection);
        }
        *index += 1;
        sleep(RECONNECT_DELAY).await;
    }
    None
}

/// Watches from the first to the final revision, reconnecting after faults. Returns events and errors.
async fn record_all_events(
    number: usize,
    shared: Arc<SharedWorkloadState>,
) -> (Vec<RecordedEvent>, Vec<String>) {
    let mut events = Vec::new();
    let mut errors = Vec::new();
    let mut index = number;
    let mut seen = shared.first_revision;
    while shared.final_revision.load(Ordering::Relaxed) == 0
        || seen < shared.final_revision.load(Ordering::Relaxed)
    {
        match record_events_from_member(index, &shared, number, &mut seen, &mut events).await {
            Ok(()) | Err(RawGrpcError::Transport(_)) => sleep(RECONNECT_DELAY).await,
            // `Unavailable` means that the member is shutting down, so watch on the next one.
            Err(RawGrpcError::Status {
                code: UNAVAILABLE, ..
            }) => sleep(RECONNECT_DELAY).await,
            Err(failure) => {
                errors.push(format!(
                    "watch from revision {} failed: {failure}",
                    seen + 1
                ));
                break;
            }
        }
        index += 1;
    }
    (events, errors)
}

/// Watches from `seen + 1` until the connection breaks or the final revision arrives.
async fn record_events_from_member(
    index: usize,
    shared: &SharedWorkloadState,
    number: usize,
    seen: &mut i64,
    events: &mut Vec<RecordedEvent>,
) -> Result<(), RawGrpcError> {
    let create = WatchCreateRequest {
        key: worker::FIRST_KEY,
        range_end: worker::RANGE_END,
        start_revision: *seen + 1,
        ..WatchCreateRequest::default()
    };
    let request = WatchRequest {
        request_union: Some(RequestUnion::CreateRequest(create)),
    };
    let connection = (shared.connect)(shared.member_address(index)).await?;
    let mut stream = connection
        .open_stream("etcdserverpb.Watch/Watch", &request)
        .await?;
    let mut last_response_at = shared.elapsed();
    loop {
        let last = shared.final_revision.load(Ordering::Relaxed);
        if last != 0 && *seen >= last {
            return Ok(());
        }
        // Poll, because no event wakes a watcher that has already caught up.
        let Ok(response) = timeout(POLL_INTERVAL, stream.next::<WatchResponse>()).await else {
            if shared.elapsed() > last_response_at + grpc::LIMIT {
                return Err(RawGrpcError::Transport(
                    "watch timed out waiting for a response".to_owned(),
                ));
            }
            continue;
        };
        let Some(response) = response? else {
            return Ok(());
        };
        let at = shared.elapsed();
        last_response_at = at;
        if response.canceled {
            let message = format!("the server canceled the watch: {}", response.cancel_reason);
            return Err(RawGrpcError::Status { code: 0, message });
        }
        for event in &response.events {
            let pair = event.kv.clone().unwrap_or_default();
            let put = event.r#type() == EventType::Put;
            let change = PutOrDelete {
                key: worker::strip_padding(&pair.key),
                value: put.then(|| worker::strip_padding(&pair.value)),
                lease: pair.lease,
            };
            if !put && number == 0 && worker::is_short_lease_key(&change.key) {
                shared.expired.fetch_add(1, Ordering::Relaxed);
            }
            events.push(RecordedEvent {
                revision: pair.mod_revision,
                at,
                change,
            });
            *seen = pair.mod_revision;
        }
        shared.observe_revision(*seen);
        shared.watched[number].store(*seen, Ordering::Relaxed);
    }
}
