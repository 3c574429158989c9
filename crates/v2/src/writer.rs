//! The task that queues the v2 writes of one member, and proposes them as [`crate::write_plan`] decides.

use std::time::Duration;

use kvorum_member::apply::RequestError;
use kvorum_runtime::MemberHandle;
use kvorum_v2_store::{V2ErrorCode, V2Write};
use tokio::sync::{mpsc, oneshot};
use tokio::time::{Instant, sleep, timeout};

use crate::responses::internal_key_error;
use crate::txn;
use crate::write_plan::{WriteAttempt, WriteResult, WriteStep, replies};

/// Maximum v2 writes in the queue, and also in the current batch. Further requests wait in their connections.
pub(crate) const WAITING_MAX: usize = 1000;

const CLAIM_POLL_INTERVAL: Duration = Duration::from_millis(1);

/// A proposal may be lost with its leader. After this time it no longer holds up later requests.
const STALL_TIMEOUT: Duration = Duration::from_secs(1);

struct PendingWrite {
    write: V2Write,
    reply: oneshot::Sender<WriteResult>,
}

/// A handle to the task that batches v2 writes.
#[derive(Clone)]
pub(crate) struct V2Writer {
    member: MemberHandle,
    queue: mpsc::Sender<PendingWrite>,
}

impl V2Writer {
    pub(crate) fn start(member: MemberHandle) -> Self {
        let (queue, requests) = mpsc::channel(WAITING_MAX);
        let writer = Self { member, queue };
        tokio::spawn(writer.clone().process_write_queue(requests));
        writer
    }

    /// Admits a client's write, and executes it within the request timeout.
    pub(crate) async fn write(&self, write: V2Write) -> WriteResult {
        // Each write is admitted by itself, so that a delete never waits in a batch with a put.
        if let Err(refusal) = self.member.admit(&txn::added_data(&write)).await {
            return Err(V2ErrorCode::Internal.with_cause(refusal.message().to_owned()));
        }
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
            let attempt = self.wait_for_members_queued_ahead().await;
            let capacity = WAITING_MAX - waiting.len();
            waiting.extend(std::iter::from_fn(|| requests.try_recv().ok()).take(capacity));
            waiting.retain(|pending| !pending.reply.is_closed());
            self.write_batch(&mut waiting, attempt).await;
        }
    }

    async fn wait_for_members_queued_ahead(&self) -> WriteAttempt {
        let mut attempt = WriteAttempt::new(self.member.identity().member);
        let start = Instant::now();
        while !attempt.poll_may_write(&self.member.keys_view(), start.elapsed()) {
            sleep(CLAIM_POLL_INTERVAL).await;
        }
        attempt
    }

    /// Proposes the first v2 writes in `waiting`, and removes them unless another member wrote first.
    async fn write_batch(&self, waiting: &mut Vec<PendingWrite>, mut attempt: WriteAttempt) {
        let (outcomes, txn) = loop {
            let writes = waiting.iter().map(|pending| &pending.write);
            let step = attempt.plan(&self.member.keys_view(), writes);
            match step {
                WriteStep::Propose(outcomes, txn) => break (outcomes, txn),
                WriteStep::Reply(outcomes) => return reply_to_batch(waiting, outcomes),
                WriteStep::ReadIndex => {}
            }
            if let Err(error) = self.member.wait_for_read_index().await {
                let errors = vec![Err(internal_key_error(error)); waiting.len()];
                return reply_to_batch(waiting, errors);
            }
        };
        let mut committed = Box::pin(txn::commit(&self.member, txn));
        if let Ok(committed) = timeout(STALL_TIMEOUT, &mut committed).await {
            return reply_to_batch(waiting, replies(outcomes, committed));
        }
        let mut stalled: Vec<_> = waiting.drain(..outcomes.len()).collect();
        let queue = self.queue.clone();
        tokio::spawn(async move {
            reply_to_batch(&mut stalled, replies(outcomes, committed.await));
            for pending in stalled {
                let _ = queue.send(pending).await;
            }
        });
    }
}

/// Responds to the first writes in `waiting`, and removes them.
fn reply_to_batch(waiting: &mut Vec<PendingWrite>, replies: Vec<WriteResult>) {
    for (pending, reply) in waiting.drain(..replies.len()).zip(replies) {
        let _ = pending.reply.send(reply);
    }
}
