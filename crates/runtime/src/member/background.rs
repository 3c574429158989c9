//! Member operations used by background tasks.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use kvorum_member::apply::{ApplyResponse, RequestError};
use kvorum_member::auth::Principal;
use kvorum_member::cluster::ClusterMember;
use kvorum_member::condition::Data;
use kvorum_member::core::{Core, CoreInput};
use kvorum_mvcc::{HashKv, View};
use kvorum_proto::etcdserverpb::internal_raft_request::Payload;
use kvorum_proto::ids::{LogIndex, MemberId};
use tokio::sync::{OwnedSemaphorePermit, Semaphore, oneshot};
use tokio::time::sleep;

use super::MemberHandle;
use crate::pacing::priority::lower_priority;
use crate::pacing::yield_to_writes::YieldToWrites;

/// Maximum number of concurrent store hashes for corruption checks. Further ones wait.
pub(super) const CONCURRENT_HASHES_MAX: usize = 2;

/// A hash in the background reads this much between two pauses, which takes about a millisecond.
const BACKGROUND_HASH_STEP_BYTES: usize = 256 << 10;

const REPLAY_POLL_INTERVAL: Duration = Duration::from_millis(10);

impl MemberHandle {
    /// Runs `query` on the core thread, between two steps. Returns `None` if the member is stopping.
    pub async fn query_core<T: Send + 'static>(
        &self,
        query: impl FnOnce(&Core) -> T + Send + 'static,
    ) -> Option<T> {
        let (sender, receiver) = oneshot::channel();
        self.inspect_core(move |core, _| _ = sender.send(query(core)));
        receiver.await.ok()
    }

    /// Waits until the entries that were committed before the start are applied, or the member stops.
    pub async fn wait_for_replay(&self) {
        while self
            .query_core(|core| core.replay_progress().is_some())
            .await
            == Some(true)
        {
            sleep(REPLAY_POLL_INTERVAL).await;
        }
    }

    /// Proposes a request on behalf of the server and waits for its result.
    pub(crate) async fn propose_and_wait(
        &self,
        payload: Payload,
    ) -> Result<ApplyResponse, RequestError> {
        self.propose_as(Principal::ANONYMOUS, payload).await
    }

    /// Sleeps for at least one `interval`, and keeps sleeping until this member leads. Returns false on
    /// shutdown.
    pub(crate) async fn wait_for_interval_as_leader(&self, interval: Duration) -> bool {
        loop {
            sleep(interval).await;
            if self.is_stopping() || self.is_leader() {
                return !self.is_stopping();
            }
        }
    }

    /// Computes [`View::hash_kv`], which reads the whole store, on a thread that delays neither connections nor the exit
    /// of the process. A damaged file stops the member.
    pub(crate) async fn hash_kv(&self, keys: View, revision: i64) -> Result<HashKv, RequestError> {
        let threads = &self.0.hash_threads;
        let hashed = self.on_hash_thread(threads, move |_| {
            let started = Instant::now();
            Ok((keys.hash_kv(revision)?, started.elapsed()))
        });
        let (hash, took) = hashed.await?;
        self.metrics().hash_revision.observe_duration(took);
        Ok(hash)
    }

    /// Like [`Self::hash_kv`], but yields to clients, and ends when the caller has given up. It may take minutes, so it has
    /// threads of its own.
    pub(crate) async fn hash_kv_in_background(
        &self,
        keys: View,
        revision: i64,
    ) -> Result<HashKv, RequestError> {
        let mut pace = YieldToWrites::new(self.shared_metrics());
        let threads = &self.0.background_hash_threads;
        let hashed = self.on_hash_thread(threads, move |is_wanted| {
            lower_priority();
            let mut scan = keys.scan_hash_kv(revision)?;
            pace.restart_step();
            while is_wanted() && !kvorum_threads::is_stopping() {
                if let Some(hash) = scan.step(BACKGROUND_HASH_STEP_BYTES)? {
                    return Ok(hash);
                }
                pace.sleep_if_writes_active();
            }
            Err(RequestError::Stopped)
        });
        hashed.await
    }

    /// Runs `work` once one of the `threads` is free. Its argument says whether the caller still waits.
    async fn on_hash_thread<T: Send + 'static>(
        &self,
        threads: &Arc<Semaphore>,
        work: impl FnOnce(&dyn Fn() -> bool) -> Result<T, RequestError> + Send + 'static,
    ) -> Result<T, RequestError> {
        let permit = Arc::clone(threads).acquire_owned().await;
        let (sender, receiver) = oneshot::channel();
        let spawned = kvorum_threads::spawn("hash", move || {
            let result = work(&|| !sender.is_closed());
            let _ = sender.send(result);
            // The thread holds the permit, so a hash whose caller has given up still counts against
            // the limit.
            drop(permit);
        });
        spawned.map_err(|_| RequestError::TooManyRequests)?;
        let result = receiver.await.unwrap_or(Err(RequestError::Stopped));
        if let Err(RequestError::Damaged(damage)) = result {
            self.stop_on_disk_failure(damage);
        }
        result
    }

    /// Sets the metric `kvorum_data_defect`, which `doctor` and the alerts read.
    pub fn report_data_defect(&self, kind: &str, is_present: bool) {
        let gauge = self.metrics().data_defect.with_labels(&[kind]);
        gauge.set(f64::from(u8::from(is_present)));
    }

    /// The peers that have stepped aside because they are full.
    pub(crate) async fn peers_aside(&self) -> BTreeSet<MemberId> {
        let aside = self.query_core(|core| core.consensus().peers_aside());
        aside.await.unwrap_or_default()
    }

    /// Whether this member is on [trial](kvorum_member::trial). That includes the time before it is in its own member list.
    #[must_use]
    pub fn is_on_trial(&self) -> bool {
        let is_own = |it: &ClusterMember| it.id() == self.identity().member;
        self.0.settings.starts_on_trial
            && !self.with_read_view(|view| view.cluster.membership.voters().any(is_own))
    }

    /// The last revision that has matched, once a trial has found a mismatch.
    #[must_use]
    pub fn trial_mismatch(&self) -> Option<i64> {
        self.0.trial_mismatch.get().copied()
    }

    pub(crate) fn set_trial_mismatch(&self, matched_revision: i64) {
        self.0.trial_mismatch.get_or_init(|| matched_revision);
        self.send_core_input(CoreInput::Compared(
            self.condition().data.max(Data::FailedTrial),
        ));
    }

    /// Whether this member has diverged, or may have. A difference from `asker` does not count, because that member has
    /// given up its own data.
    pub(crate) fn is_disputed(&self, asker: MemberId) -> bool {
        let has_other_hash = self.0.disputing_peers.lock().iter().any(|id| *id != asker);
        let has_other_digest = self.0.has_dispute.load(Ordering::Relaxed);
        has_other_hash || has_other_digest || self.condition().has_diverged() || self.is_on_trial()
    }

    pub(crate) fn set_disputing_peers(&self, peers: &[MemberId]) {
        *self.0.disputing_peers.lock() = peers.to_vec();
    }

    pub(crate) fn set_dispute(&self, has_dispute: bool) {
        self.0.has_dispute.store(has_dispute, Ordering::Relaxed);
    }

    /// A member repairs one peer at a time.
    pub(crate) fn try_begin_sending_state(&self) -> Option<OwnedSemaphorePermit> {
        Arc::clone(&self.0.state_sender).try_acquire_owned().ok()
    }

    /// Stops serving data. Watch streams end, so that their clients resume on another member.
    pub(crate) fn mark_diverged(&self, index: LogIndex) {
        self.metrics().diverged_index.set(index.0 as f64);
        self.change_condition(|it| it.data = Data::Diverged);
        self.watch_handle().stop();
        self.send_core_input(CoreInput::Compared(Data::Diverged));
    }
}
