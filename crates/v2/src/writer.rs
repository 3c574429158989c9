//! Turns the v2 writes of one member into v3 transactions.
//!
//! The writer runs the waiting requests on the newest view and proposes the result, on the condition that no other v2
//! write came first. If one did, it runs them again. That condition alone makes writes linearizable.
//!
//! The leader sees commits first and would win every race. So a transaction that loses leaves a *claim*, and writers let
//! the member with the oldest claim go next. Claims only provide fairness; ignoring one is always safe.

use std::time::Duration;

use bytes::Bytes;
use kvorum_member::apply::RequestError;
use kvorum_mvcc::{Interval, View};
use kvorum_proto::etcdserverpb::TxnRequest;
use kvorum_runtime::MemberHandle;
use kvorum_v2_store::{Error, KeyChange, V2Event, V2Write, V2WriteBatch, layout};
use tokio::sync::{mpsc, oneshot};
use tokio::time::{Instant, sleep, timeout};

use crate::responses::internal_key_error;
use crate::txn;

/// Maximum v2 writes in the queue, and also in the current batch. Further requests wait in their connections.
pub(crate) const WAITING_MAX: usize = 1000;

/// A member's claim to the next v2 write is dropped after being first in line this long, because the member
/// may be down.
const CLAIM_TIMEOUT: Duration = Duration::from_millis(500);
const CLAIM_POLL_INTERVAL: Duration = Duration::from_millis(1);

/// A proposal may be lost with its leader. After this time it no longer holds up later requests.
const STALL_TIMEOUT: Duration = Duration::from_secs(1);

type WriteResult = Result<V2Event, Error>;

struct PendingWrite {
    write: V2Write,
    reply: oneshot::Sender<WriteResult>,
}

/// A handle to the task that batches v2 writes.
#[derive(Clone)]
pub(crate) struct V2Writer {
    member: MemberHandle,
    queue: mpsc::Sender<PendingWrite>,
    claim: Bytes,
}

impl V2Writer {
    pub(crate) fn start(member: MemberHandle) -> Self {
        let (queue, requests) = mpsc::channel(WAITING_MAX);
        let claim = [layout::CLAIMS, &member.identity().member.0.to_be_bytes()]
            .concat()
            .into();
        let writer = Self {
            member,
            queue,
            claim,
        };
        tokio::spawn(writer.clone().process_write_queue(requests));
        writer
    }

    /// Executes a write within the request timeout.
    pub(crate) async fn write(&self, write: V2Write) -> WriteResult {
        let outcome = async { self.enqueue(write).await.await };
        match timeout(self.member.settings().request_timeout, outcome).await {
            Ok(outcome) => {
                outcome.unwrap_or_else(|_| Err(internal_key_error(RequestError::Stopped)))
            }
            Err(_) => Err(internal_key_error(RequestError::Timeout)),
        }
    }

    /// Queues a write. Dropping the receiver cancels it, unless it is already proposed.
    pub(crate) async fn enqueue(&self, write: V2Write) -> oneshot::Receiver<WriteResult> {
        let (reply, outcome) = oneshot::channel();
        // If the writer task is gone, the send drops `reply`, so the caller's receiver reports an error.
        let _ = self.queue.send(PendingWrite { write, reply }).await;
        outcome
    }

    async fn process_write_queue(self, mut requests: mpsc::Receiver<PendingWrite>) {
        let mut waiting = Vec::new();
        while !waiting.is_empty() || requests.recv_many(&mut waiting, WAITING_MAX).await > 0 {
            // Yield, so that connections with a v2 write already in their socket can join this batch.
            tokio::task::yield_now().await;
            let claims = self.wait_for_members_queued_ahead().await;
            let capacity = WAITING_MAX - waiting.len();
            waiting.extend(std::iter::from_fn(|| requests.try_recv().ok()).take(capacity));
            waiting.retain(|pending| !pending.reply.is_closed());
            self.write_batch(&mut waiting, &claims).await;
        }
    }

    /// Waits until no other member has an older claim to the next v2 write. Returns the claims to delete:
    /// ours, and those that timed out.
    async fn wait_for_members_queued_ahead(&self) -> Vec<Bytes> {
        let mut finished = Vec::new();
        let (mut waiting_for, mut since) = (0, Instant::now());
        while let Some((revision, claim)) = self
            .member
            .with_read_view(|view| oldest_write_queue_claim(&view.keys, &finished))
        {
            if claim == self.claim {
                finished.push(claim);
                break;
            }
            if revision != waiting_for {
                (waiting_for, since) = (revision, Instant::now());
            } else if since.elapsed() >= CLAIM_TIMEOUT {
                finished.push(claim);
            }
            sleep(CLAIM_POLL_INTERVAL).await;
        }
        finished
    }

    /// Proposes the first v2 writes in `waiting`, and removes them unless another member wrote first.
    async fn write_batch(&self, waiting: &mut Vec<PendingWrite>, claims: &[Bytes]) {
        let (mut outcomes, mut txn) = self.build_batch_txn(waiting, claims);
        if txn.success.is_empty() {
            // Failed v2 writes need no log entry, but their errors must not come from a stale view.
            if let Err(error) = self.member.wait_for_read_index().await {
                return reply_to_batch(waiting, outcomes, Err(error));
            }
            (outcomes, txn) = self.build_batch_txn(waiting, claims);
            if txn.success.is_empty() {
                return reply_to_batch(waiting, outcomes, Ok(true));
            }
        }
        let mut committed = Box::pin(txn::commit(&self.member, txn));
        if let Ok(committed) = timeout(STALL_TIMEOUT, &mut committed).await {
            return reply_to_batch(waiting, outcomes, committed);
        }
        let mut stalled: Vec<_> = waiting.drain(..outcomes.len()).collect();
        let queue = self.queue.clone();
        tokio::spawn(async move {
            reply_to_batch(&mut stalled, outcomes, committed.await);
            for pending in stalled {
                let _ = queue.send(pending).await;
            }
        });
    }

    fn build_batch_txn(
        &self,
        waiting: &[PendingWrite],
        claims: &[Bytes],
    ) -> (Vec<WriteResult>, TxnRequest) {
        let view = self.member.keys_view();
        let mut batch = V2WriteBatch::new(&view);
        let outcomes = waiting
            .iter()
            .map_while(|pending| batch.try_write(&pending.write))
            .collect();
        let mut changes = batch.into_changes();
        changes.extend(claims.iter().cloned().map(KeyChange::Delete));
        let mut txn = txn::if_unchanged_since(txn::last_write_revision(&view), changes);
        txn.failure.push(txn::to_txn_op(KeyChange::Put(
            self.claim.clone(),
            Bytes::new(),
        )));
        (outcomes, txn)
    }
}

fn oldest_write_queue_claim(view: &View, ignored: &[Bytes]) -> Option<(i64, Bytes)> {
    let interval = Interval::from_wire(layout::CLAIMS.into(), layout::prefix_end(layout::CLAIMS));
    let claims = view
        .live_keys(&interval)
        .map(|(key, change)| (change.create_revision(), key.to_bytes()));
    claims.filter(|(_, claim)| !ignored.contains(claim)).min()
}

/// Responds to and removes the v2 writes of a batch, unless its transaction's comparison failed. After an
/// error the transaction may still commit, so it is never retried.
fn reply_to_batch(
    waiting: &mut Vec<PendingWrite>,
    outcomes: Vec<WriteResult>,
    committed: Result<bool, RequestError>,
) {
    if committed == Ok(false) {
        return;
    }
    for (pending, outcome) in waiting.drain(..outcomes.len()).zip(outcomes) {
        let _ = pending
            .reply
            .send(committed.map_err(internal_key_error).and(outcome));
    }
}
