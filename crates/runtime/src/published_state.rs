//! The state that the core thread publishes for all other threads.
//!
//! The core thread writes it after each step of the state machines. Connections, peers and background threads read it
//! without taking a lock, so a range never waits for a put.

mod condition;
mod history;
mod responses;

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

use arc_swap::ArcSwap;
use kvorum_auth::Authenticator;
use kvorum_insight::Insight;
use kvorum_member::apply::{ApplyResponse, ReadView};
use kvorum_member::condition::Condition;
use kvorum_member::consensus::Leadership;
use kvorum_member::history::HistoryStamp;
use kvorum_member::stop::StopCause;
use kvorum_mvcc::View;
use kvorum_proto::etcdserverpb::ResponseHeader;
use kvorum_proto::ids::{MemberId, Term};
use kvorum_threads::Mutex;
use tokio::sync::watch;
use tokio::time::timeout;

use super::MemberIdentity;
use super::watch_thread::WatchHandle;
use crate::telemetry::elections::ElectionHistory;
use crate::telemetry::latency::LeaderLatency;
use kvorum_metrics::Metrics;
use kvorum_transport::ReplyBody;

pub(crate) use history::SharedHistory;

/// The latest view of the store, the leadership, and the handle to the watch thread.
pub struct PublishedState {
    identity: MemberIdentity,
    metrics: Arc<Metrics>,
    watch: WatchHandle,
    insight: Arc<Insight>,
    authenticator: Arc<Authenticator>,
    /// The newest read view, replaced after each batch of applied entries.
    view: ArcSwap<ReadView>,
    /// Bytes in use as of `view`, for quota checks.
    stored_bytes: AtomicU64,
    /// Term and leader as of the last step of consensus.
    term: AtomicU64,
    leader: AtomicU64,
    /// Wakes the tasks that wait for a change of `leader`.
    leader_changes: watch::Sender<MemberId>,
    leader_lost_at: Mutex<Option<Instant>>,
    is_settled: AtomicBool,
    /// Whether linearizable reads need no read index; see [`Leadership::alone`].
    is_sole_voter: AtomicBool,
    needs_file_soon: AtomicBool,
    history: SharedHistory,
    stop_cause: OnceLock<StopCause>,
    latency: LeaderLatency,
    condition: ArcSwap<Condition>,
    /// Orders the changes of `condition`, and wakes the tasks that wait for one.
    condition_changes: watch::Sender<Condition>,
    /// When the write that blocks the core counts as stalled.
    write_deadline: Mutex<Option<Instant>>,
    pub(super) elections: Mutex<ElectionHistory>,
}

impl PublishedState {
    /// The state before the core thread starts: a view of the store, and no leader.
    pub(super) fn new(
        identity: MemberIdentity,
        (view, condition): (ReadView, Condition),
        watch: WatchHandle,
        authenticator: Arc<Authenticator>,
        metrics: Arc<Metrics>,
        insight: Arc<Insight>,
    ) -> Self {
        Self {
            identity,
            metrics,
            watch,
            insight,
            authenticator,
            stored_bytes: AtomicU64::new(view.keys.quota_bytes()),
            view: ArcSwap::from_pointee(view),
            term: AtomicU64::new(0),
            leader: AtomicU64::new(0),
            leader_changes: watch::Sender::new(MemberId(0)),
            leader_lost_at: Mutex::new(None),
            is_settled: AtomicBool::new(false),
            is_sole_voter: AtomicBool::new(false),
            needs_file_soon: AtomicBool::new(false),
            history: SharedHistory::default(),
            stop_cause: OnceLock::new(),
            latency: LeaderLatency::default(),
            condition: ArcSwap::from_pointee(condition),
            condition_changes: watch::Sender::new(condition),
            write_deadline: Mutex::default(),
            elections: Mutex::new(ElectionHistory::new()),
        }
    }

    /// Cluster and member ids.
    #[must_use]
    pub fn identity(&self) -> MemberIdentity {
        self.identity
    }

    /// The metrics of this process.
    #[must_use]
    pub fn metrics(&self) -> &Metrics {
        &self.metrics
    }

    /// The metrics as an `Arc`, for callers that need ownership.
    pub fn shared_metrics(&self) -> &Arc<Metrics> {
        &self.metrics
    }

    /// How long this member, as leader, waits for its followers.
    #[must_use]
    pub fn leader_latency(&self) -> &LeaderLatency {
        &self.latency
    }

    /// What this member knows of its history.
    #[must_use]
    pub fn history(&self) -> HistoryStamp {
        self.history.get()
    }

    /// Whether the member can take only a few more writes without a new file, as of a second ago.
    pub(crate) fn needs_file_soon(&self) -> bool {
        self.needs_file_soon.load(Ordering::Relaxed)
    }

    pub(crate) fn set_needs_file_soon(&self, is_needed: bool) {
        self.needs_file_soon.store(is_needed, Ordering::Relaxed);
    }

    pub(crate) fn shared_history(&self) -> SharedHistory {
        self.history.clone()
    }

    pub(super) fn set_history(&self, stamp: HistoryStamp) {
        self.history.set(stamp);
        if let Some(id) = stamp.id() {
            let series = self.metrics.history.with_labels(&[&id.to_string()]);
            series.set(1.0);
        }
    }

    /// The first cause of a fatal error that the next start may be able to cure.
    #[must_use]
    pub fn stop_cause(&self) -> Option<StopCause> {
        self.stop_cause.get().copied()
    }

    pub(super) fn set_stop_cause(&self, cause: StopCause) {
        self.stop_cause.get_or_init(|| cause);
    }

    /// The recent Raft leader elections.
    #[must_use]
    pub fn elections(&self) -> ElectionHistory {
        self.elections.lock().clone()
    }

    /// Returns the authenticator, which maps credentials to users.
    #[must_use]
    pub fn authenticator(&self) -> &Authenticator {
        &self.authenticator
    }

    /// Whether authentication is enabled.
    #[must_use]
    pub fn is_auth_enabled(&self) -> bool {
        self.with_read_view(|view| view.cluster.auth.status().enabled)
    }

    /// What this member records about its use.
    #[must_use]
    pub fn insight(&self) -> &Arc<Insight> {
        &self.insight
    }

    /// The handle to the watch thread.
    #[must_use]
    pub fn watch_handle(&self) -> &WatchHandle {
        &self.watch
    }

    /// The newest view of the keys.
    #[must_use]
    pub fn keys_view(&self) -> View {
        self.read_view().keys
    }

    /// The newest revision of the store.
    #[must_use]
    pub fn current_revision(&self) -> i64 {
        self.with_read_view(|view| view.keys.current_revision())
    }

    /// The newest view of keys, users and cluster.
    #[must_use]
    pub fn read_view(&self) -> ReadView {
        self.with_read_view(ReadView::clone)
    }

    /// Calls `read` with the latest view, without cloning it.
    pub fn with_read_view<R>(&self, read: impl FnOnce(&ReadView) -> R) -> R {
        read(&self.view.load())
    }

    /// Bytes in use, for the quota. Space that a compaction has freed does not count, because it needs no
    /// defragmentation to be used again.
    pub(super) fn stored_bytes(&self) -> u64 {
        self.stored_bytes.load(Ordering::Relaxed)
    }

    /// Whether this member is a learner, which has no vote.
    #[must_use]
    pub fn is_learner(&self) -> bool {
        let cluster = &self.view.load().cluster;
        let own = cluster.membership.member(self.identity.member);
        own.is_some_and(|it| it.is_learner)
    }

    /// The leader that this member knows of; 0 for none.
    #[must_use]
    pub fn leader(&self) -> MemberId {
        MemberId(self.leader.load(Ordering::Relaxed))
    }

    pub(crate) fn term(&self) -> Term {
        Term(self.term.load(Ordering::Relaxed))
    }

    /// Waits until the leader, which is 0 for none, satisfies `is_wanted`, and returns it.
    pub(crate) async fn wait_for_leader(&self, is_wanted: impl Fn(MemberId) -> bool) -> MemberId {
        let mut changes = self.leader_changes.subscribe();
        let leader = changes.wait_for(|leader| is_wanted(*leader)).await;
        *leader.expect("`self` has the sender")
    }

    /// Waits until this member has had no leader for all of `period`.
    pub async fn wait_until_leaderless_for(&self, period: Duration) {
        loop {
            self.wait_for_leader(|it| it == MemberId(0)).await;
            let elected = self.wait_for_leader(|it| it != MemberId(0));
            if timeout(period, elected).await.is_err() {
                return;
            }
        }
    }

    /// Whether this member knows a leader.
    #[must_use]
    pub fn has_leader(&self) -> bool {
        self.leader() != MemberId(0)
    }

    /// Whether this member knows a leader, or has known one within `period`.
    #[must_use]
    pub fn had_leader_within(&self, period: Duration) -> bool {
        self.has_leader()
            || self
                .leader_lost_at
                .lock()
                .is_some_and(|at| at.elapsed() < period)
    }

    /// Whether this member leads and has the leases' deadlines, which a new leader has only after its first commit.
    #[must_use]
    pub fn has_lease_deadlines(&self) -> bool {
        self.is_leader() && self.is_settled.load(Ordering::Relaxed)
    }

    /// Whether this member is the leader.
    #[must_use]
    pub fn is_leader(&self) -> bool {
        self.leader() == self.identity.member
    }

    /// Whether reading the newest view is linearizable without a read index: this member is the only voter, and the
    /// view has every write that was ever acknowledged.
    #[must_use]
    pub fn can_skip_read_index(&self) -> bool {
        self.is_sole_voter.load(Ordering::SeqCst)
    }

    /// Builds a response header. A revision of 0 is omitted on the wire.
    #[must_use]
    pub fn response_header(&self, revision: i64) -> ResponseHeader {
        ResponseHeader {
            cluster_id: self.identity.cluster.0,
            member_id: self.identity.member.0,
            revision,
            raft_term: self.term.load(Ordering::Relaxed),
        }
    }

    /// Encodes a small response with its header; see [`PublishedState::finish_response`] for the others.
    #[must_use]
    pub fn encode_response(&self, response: &ApplyResponse) -> ReplyBody {
        let header = self.response_header(0);
        ReplyBody::encode_in_arena(response.encoded_len(&header), |out| {
            response.encode(&header, out);
        })
    }

    /// Replaces the published read view and the values derived from it.
    pub(super) fn publish_view(&self, view: Arc<ReadView>) {
        self.with_read_view(|old| assert_view_advances(old, &view));
        // Permission changes reach the watch thread before the view and its events, so that no watcher sees a
        // change made after it lost its permission.
        if self.with_read_view(|old| old.cluster.auth.status()) != view.cluster.auth.status() {
            self.watch
                .permissions_changed(Arc::clone(&view.cluster.auth));
        }
        let stored = view.keys.quota_bytes();
        self.stored_bytes.store(stored, Ordering::Relaxed);
        self.view.store(view);
    }

    /// Publishes the current Raft term and leader.
    pub(super) fn set_leadership(&self, leadership: &Leadership) {
        let term = self.term();
        assert!(
            leadership.term >= term,
            "the published term must not fall: {} after {term}",
            leadership.term
        );
        assert!(
            leadership.settled || !leadership.alone,
            "only a settled leader may skip the read index"
        );
        self.term.store(leadership.term.0, Ordering::Relaxed);
        if self.has_leader() && leadership.leader == MemberId(0) {
            *self.leader_lost_at.lock() = Some(Instant::now());
        }
        self.is_settled.store(leadership.settled, Ordering::Relaxed);
        self.leader.store(leadership.leader.0, Ordering::Relaxed);
        self.leader_changes
            .send_if_modified(|it| std::mem::replace(it, leadership.leader) != leadership.leader);
        // A thread that reads `true` also sees the view that was published before.
        self.is_sole_voter.store(leadership.alone, Ordering::SeqCst);
    }
}

/// A read that returned an older revision than an earlier one would break linearizability.
fn assert_view_advances(old: &ReadView, new: &ReadView) {
    assert!(
        new.applied >= old.applied,
        "the published index must not fall: {} after {}",
        new.applied.0,
        old.applied.0
    );
    // A peer decides what is in a snapshot. It rightly has a lower revision if it replaces a state that has diverged, or
    // that was restored while the cluster was not.
    let is_snapshot = new.restored != old.restored;
    let (old, new) = (old.keys.current_revision(), new.keys.current_revision());
    assert!(
        new >= old || is_snapshot,
        "the published revision must not fall: {new} after {old}"
    );
}

#[cfg(test)]
mod tests {
    use kvorum_config::Config;
    use kvorum_member::apply::ClusterState;
    use kvorum_mvcc::Store;
    use kvorum_proto::ids::{ClusterId, LeaseId, LogIndex};

    use super::*;
    use crate::watch_thread;

    fn view(store: &Store) -> ReadView {
        ReadView {
            keys: store.view(),
            applied: LogIndex(1),
            term: Term(1),
            restored: LogIndex(0),
            cluster: Arc::new(ClusterState::default()),
            leases: kvorum_member::lease::LeaseTableSize::default(),
        }
    }

    /// Goes from revision 2 back to revision 1, in a state that began at the index `restored`.
    fn go_back_one_revision(restored: LogIndex) {
        let mut store = Store::new();
        let (applied, empty) = (LogIndex(5), view(&store));
        let mut txn = store.begin();
        txn.put(b"k", b"v", LeaseId(0));
        txn.finish().expect("commit put");
        assert_view_advances(
            &view(&store),
            &ReadView {
                applied,
                restored,
                ..empty
            },
        );
    }

    #[test]
    #[should_panic = "the published revision must not fall: 1 after 2"]
    fn falling_revision_stops_the_member() {
        go_back_one_revision(LogIndex(0));
    }

    /// Guards against an assertion that a peer can trigger.
    #[test]
    fn snapshot_may_lower_the_revision() {
        go_back_one_revision(LogIndex(5));
    }

    #[test]
    fn publishing_read_view_leaves_earlier_views_unchanged() {
        let mut store = Store::new();
        let identity = MemberIdentity {
            cluster: ClusterId(1),
            member: MemberId(2),
        };
        let (watch, _watchers) = watch_thread::create_watch_channel();
        let metrics = Arc::new(Metrics::new(false));
        let authenticator = Authenticator::open(&Config::default(), Arc::clone(&metrics)).unwrap();
        let published = PublishedState::new(
            identity,
            (view(&store), Condition::default()),
            watch,
            authenticator.into(),
            metrics,
            Arc::default(),
        );
        let mut txn = store.begin();
        txn.put(b"k", b"v", LeaseId(0));
        txn.finish().expect("commit put");
        let before = published.read_view();
        assert_eq!(
            published.current_revision(),
            1,
            "the put is not published yet"
        );
        published.publish_view(view(&store).into());
        assert_eq!(published.current_revision(), 2);
        assert_eq!(before.keys.current_revision(), 1);
    }
}
