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
use kvorum_runtime::Member;
use kvorum_v2_store::{Batch, Error, Event, KeyChange, Write, layout};
use tokio::sync::{mpsc, oneshot};
use tokio::time::{Instant, sleep, timeout};

use crate::responses::internal;
use crate::txn;

/// Limits both the queue and the current batch. Further requests wait in their connections.
pub(crate) const WAITING_MAX: usize = 1000;

/// A claim that is first in line for this long is dropped, because its member may be down.
const CLAIM_TIMEOUT: Duration = Duration::from_millis(500);
const CLAIM_POLL_INTERVAL: Duration = Duration::from_millis(1);

/// A proposal may be lost with its leader. After this time it no longer holds up later requests.
const STALL_TIMEOUT: Duration = Duration::from_secs(1);

type Outcome = Result<Event, Error>;

struct Pending {
    write: Write,
    reply: oneshot::Sender<Outcome>,
}

/// The handle to the writer's task.
#[derive(Clone)]
pub(crate) struct Writer {
    member: Member,
    queue: mpsc::Sender<Pending>,
    claim: Bytes,
}

impl Writer {
    pub(crate) fn start(member: Member) -> Self {
        let (queue, requests) = mpsc::channel(WAITING_MAX);
        let claim = [layout::CLAIMS, &member.identity().member.0.to_be_bytes()]
            .concat()
            .into();
        let writer = Self {
            member,
            queue,
            claim,
        };
        tokio::spawn(writer.clone().run(requests));
        writer
    }

    /// Executes a write within the request timeout.
    pub(crate) async fn write(&self, write: Write) -> Outcome {
        let outcome = async { self.enqueue(write).await.await };
        match timeout(self.member.settings().request_timeout, outcome).await {
            Ok(outcome) => outcome.unwrap_or_else(|_| Err(internal(RequestError::Stopped))),
            Err(_) => Err(internal(RequestError::Timeout)),
        }
    }

    /// Queues a write. Dropping the receiver cancels it, unless it is already proposed.
    pub(crate) async fn enqueue(&self, write: Write) -> oneshot::Receiver<Outcome> {
        let (reply, outcome) = oneshot::channel();
        // A failure drops `reply`, which the receiver notices.
        let _ = self.queue.send(Pending { write, reply }).await;
        outcome
    }

    async fn run(self, mut requests: mpsc::Receiver<Pending>) {
        let mut waiting = Vec::new();
        while !waiting.is_empty() || requests.recv_many(&mut waiting, WAITING_MAX).await > 0 {
            // Lets connections with a request in their socket join this batch.
            tokio::task::yield_now().await;
            let claims = self.wait_for_turn().await;
            let capacity = WAITING_MAX - waiting.len();
            waiting.extend(std::iter::from_fn(|| requests.try_recv().ok()).take(capacity));
            waiting.retain(|pending| !pending.reply.is_closed());
            self.write_batch(&mut waiting, &claims).await;
        }
    }

    /// Waits until no other member is ahead in line. Returns the claims to delete: ours, and those that timed out.
    async fn wait_for_turn(&self) -> Vec<Bytes> {
        let mut finished = Vec::new();
        let (mut waiting_for, mut since) = (0, Instant::now());
        while let Some((revision, claim)) =
            self.member.look(|view| oldest_claim(&view.keys, &finished))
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

    /// Tries the first requests of `waiting`, and removes them unless they lost a race.
    async fn write_batch(&self, waiting: &mut Vec<Pending>, claims: &[Bytes]) {
        let (mut outcomes, mut txn) = self.plan(waiting, claims);
        if txn.success.is_empty() {
            // Errors need no log entry, but they must not come from a stale view.
            if let Err(error) = self.member.confirm_read().await {
                return answer(waiting, outcomes, Err(error));
            }
            (outcomes, txn) = self.plan(waiting, claims);
            if txn.success.is_empty() {
                return answer(waiting, outcomes, Ok(true));
            }
        }
        let mut committed = Box::pin(txn::commit(&self.member, txn));
        if let Ok(committed) = timeout(STALL_TIMEOUT, &mut committed).await {
            return answer(waiting, outcomes, committed);
        }
        let mut stalled: Vec<_> = waiting.drain(..outcomes.len()).collect();
        let queue = self.queue.clone();
        tokio::spawn(async move {
            answer(&mut stalled, outcomes, committed.await);
            for pending in stalled {
                let _ = queue.send(pending).await;
            }
        });
    }

    fn plan(&self, waiting: &[Pending], claims: &[Bytes]) -> (Vec<Outcome>, TxnRequest) {
        let view = self.member.view();
        let mut batch = Batch::new(&view);
        let outcomes = waiting
            .iter()
            .map_while(|pending| batch.run(&pending.write))
            .collect();
        let mut changes = batch.into_changes();
        changes.extend(claims.iter().cloned().map(KeyChange::Delete));
        let mut txn = txn::if_last_write(txn::last_write(&view), changes);
        txn.failure.push(txn::operation(KeyChange::Put(
            self.claim.clone(),
            Bytes::new(),
        )));
        (outcomes, txn)
    }
}

fn oldest_claim(view: &View, ignored: &[Bytes]) -> Option<(i64, Bytes)> {
    let interval = Interval::from_wire(layout::CLAIMS.into(), layout::end_of(layout::CLAIMS));
    let claims = view
        .live_changes(&interval)
        .map(|(key, change)| (change.create_revision(), key.to_bytes()));
    claims.filter(|(_, claim)| !ignored.contains(claim)).min()
}

/// Answers and removes the requests of a batch, unless its comparison failed. After an error the transaction may still
/// commit, so it is never repeated.
fn answer(
    waiting: &mut Vec<Pending>,
    outcomes: Vec<Outcome>,
    committed: Result<bool, RequestError>,
) {
    if committed == Ok(false) {
        return;
    }
    for (pending, outcome) in waiting.drain(..outcomes.len()).zip(outcomes) {
        let _ = pending.reply.send(committed.map_err(internal).and(outcome));
    }
}
