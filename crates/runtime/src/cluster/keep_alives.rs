//! Forwards the keep-alives of this member's clients to the leader, in batches.
//!
//! Keep-alives that arrive while a batch is under way form the next one, so a batch costs one request however many clients
//! there are. If the leader is far away, batches overlap; see [`RoundPacer`]. Each batch names this member's term, which
//! spares a leader of three voters its round to a quorum. A leader that runs etcd gets the keep-alives one by one.
//!
//! The keep-alive of an expired lease waits for its revoke. So that it holds up no others, the leader answers a batch
//! within half an election timeout, and the next batch does not wait for a slow one.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use futures_util::{StreamExt as _, stream};
use kvorum_member::apply::RequestError;
use kvorum_member::consensus::{FollowerTerm, RoundPacer};
use kvorum_member::lease::LeaseOutput;
use kvorum_proto::ids::{LeaseId, Term};
use kvorum_threads::Mutex;
use tokio::sync::{Semaphore, mpsc};
use tokio::time::{Instant, sleep, timeout, timeout_at};

use super::leader_calls::{self, RETRY_DELAY, call_leader, call_leader_within};
use crate::commands::renewal::Renewal;
use crate::peer::leases::{self, BATCH_LEASES_MAX};
use crate::{LeaseRequest, LeaseWaiter, MemberHandle, MonotonicClock};

/// How long keep-alives wait for the previous batch to a leader that is near.
const BATCH_WAIT_MAX: Duration = Duration::from_millis(50);

/// Maximum number of batches under way.
const BATCHES_MAX: usize = 32;

/// Maximum number of concurrent requests for one batch, if the leader takes keep-alives only one by one.
const SINGLE_REQUESTS_MAX: usize = 32;

struct Forwarder {
    member: MemberHandle,
    /// The last term whose leader lacked the route for batches. An upgrade ends its term.
    term_without_batches: AtomicU64,
    pacer: Mutex<RoundPacer>,
    clock: MonotonicClock,
}

/// Forwards the queued keep-alives for as long as the member runs.
pub(crate) async fn forward_keep_alives(
    member: MemberHandle,
    mut queue: mpsc::UnboundedReceiver<Renewal>,
) {
    let forwarder = Arc::new(Forwarder {
        member,
        term_without_batches: AtomicU64::new(0),
        pacer: Mutex::default(),
        clock: MonotonicClock::start(),
    });
    let batches = Arc::new(Semaphore::new(BATCHES_MAX));
    while let Ok(permit) = Arc::clone(&batches).acquire_owned().await {
        let mut batch = Vec::new();
        if queue.recv_many(&mut batch, BATCH_LEASES_MAX).await == 0 {
            return;
        }
        let open = BATCHES_MAX - batches.available_permits();
        let pause = forwarder.pacer.lock().pause(open);
        let forwarder = Arc::clone(&forwarder);
        let sent = tokio::spawn(async move {
            forwarder.answer_or_queue_again(batch).await;
            drop(permit);
        });
        // Even a timer that has run out waits for the next millisecond.
        if pause != Some(Duration::ZERO) {
            let _ = timeout(pause.unwrap_or(BATCH_WAIT_MAX), sent).await;
        }
    }
}

impl Forwarder {
    async fn answer_or_queue_again(&self, mut batch: Vec<Renewal>) {
        // The term must be read after the keep-alives have arrived, or it would prove nothing about them.
        let (term, started) = (self.member.term(), self.clock.now());
        if let Some(deadline) = batch.iter().map(|it| it.deadline).min() {
            let _ = timeout_at(deadline, self.attempt(&batch, term)).await;
        }
        batch.retain(|it| !it.is_answered());
        if batch.is_empty() {
            return self.pacer.lock().on_answer(term, started, self.clock.now());
        }
        // Without a reachable leader an attempt fails at once, so the queue would spin.
        sleep(RETRY_DELAY).await;
        let (member, now) = (&self.member, Instant::now());
        for renewal in batch {
            if member.is_removed() {
                renewal.answer(Err(RequestError::Stopped));
            } else if renewal.deadline <= now {
                renewal.answer(Err(leader_calls::timeout_error(member)));
            } else {
                member.queue_renewal(renewal);
            }
        }
    }

    /// Answers the keep-alives that the leader decides.
    async fn attempt(&self, batch: &[Renewal], term: Term) {
        let member = &self.member;
        let ids: Vec<LeaseId> = batch.iter().map(|it| it.id).collect();
        // This member may have become the leader since the keep-alives were queued.
        let ttls = if member.is_leader() {
            renew_as_leader(member, &ids, LeaseRequest::KeepAlive).await
        } else if self.term_without_batches.load(Ordering::Relaxed) == term.0 {
            return self.attempt_one_by_one(batch).await;
        } else {
            // The leader answers in a third of this time, and a short lease cannot wait long on a dead route.
            let time_limit = member.settings().election_timeout * 3 / 2;
            let parse = |response| leases::parse_batch(response, ids.len());
            let sender = FollowerTerm {
                member: member.identity().member,
                term,
            };
            match call_leader_within(
                member,
                leases::batch_request(&ids, sender),
                time_limit,
                parse,
            )
            .await
            {
                // The leader does not know batches. That holds for its term, and the next leader is asked again.
                Some(None) => {
                    self.term_without_batches.store(term.0, Ordering::Relaxed);
                    return self.attempt_one_by_one(batch).await;
                }
                ttls => ttls.flatten(),
            }
        };
        for (renewal, ttl) in batch.iter().zip(ttls.unwrap_or_default()) {
            if let Some(ttl) = ttl {
                renewal.answer(Ok(ttl));
            }
        }
    }

    /// Starts no further request after a failure, which the others would probably share.
    async fn attempt_one_by_one(&self, batch: &[Renewal]) {
        let has_failed = &AtomicBool::new(false);
        let attempt = |index: usize| async move {
            let renewal = &batch[index];
            if has_failed.load(Ordering::Relaxed) {
                // After one failure the leader is probably gone, and the rest should wait for the next attempt.
                return;
            }
            let request = leases::keep_alive_request(renewal.id);
            let parse = |response| leases::parse_keep_alive(response, renewal.id);
            match call_leader(&self.member, request, parse).await {
                Some(ttl) => renewal.answer(Ok(ttl)),
                None => has_failed.store(true, Ordering::Relaxed),
            }
        };
        let indexes = stream::iter(0..batch.len());
        indexes
            .for_each_concurrent(SINGLE_REQUESTS_MAX, attempt)
            .await;
    }
}

/// Renews leases on this member. Returns each one's TTL in seconds, unless that is still undecided after half an
/// election timeout; it is 0 for a lease that does not exist. Returns `None` if this member is not the leader.
pub(crate) async fn renew_as_leader(
    member: &MemberHandle,
    ids: &[LeaseId],
    request: LeaseRequest,
) -> Option<Vec<Option<i64>>> {
    let (sender, mut results) = mpsc::unbounded_channel();
    member.run_in_new_turn(move |turn| {
        for (index, &id) in ids.iter().enumerate() {
            let sender = sender.clone();
            let callback = move |result| _ = sender.send((index, result));
            let waiter = LeaseWaiter::Callback(Box::new(callback));
            member.queue_lease_request(turn, id, request, waiter);
        }
    });
    let mut ttls = vec![None; ids.len()];
    let collect = async {
        while let Some((index, result)) = results.recv().await {
            let Ok(LeaseOutput::KeptAlive { ttl_seconds, .. }) = result else {
                return false;
            };
            ttls[index] = Some(ttl_seconds);
        }
        true
    };
    let is_leader = timeout(member.settings().election_timeout / 2, collect).await;
    // A timeout only means that some keep-alives still wait, so the others are answered.
    is_leader.unwrap_or(true).then_some(ttls)
}
