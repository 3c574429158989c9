//! Turns the v2 writes of one member into v3 transactions. Reads no clock and never waits.
//!
//! The writer runs the waiting requests on the newest view and proposes the result, on the condition that no other v2
//! write came first. If one did, it runs them again. That condition alone makes writes linearizable.
//!
//! The leader sees commits first and would win every race. So a transaction that loses leaves a *claim*, and writers let
//! the member with the oldest claim go next. Claims only provide fairness; ignoring one is always safe.

#[cfg(test)]
mod tests;

use std::time::Duration;

use bytes::Bytes;
use kvorum_member::apply::RequestError;
use kvorum_mvcc::{Interval, View};
use kvorum_proto::etcdserverpb::TxnRequest;
use kvorum_proto::ids::MemberId;
use kvorum_v2_store::{Error, KeyChange, V2Event, V2Write, V2WriteBatch, layout};

use crate::responses::internal_key_error;
use crate::txn;

/// A member's claim to the next v2 write is dropped after being first in line this long, because the member
/// may be down.
const CLAIM_TIMEOUT: Duration = Duration::from_millis(500);

pub(crate) type WriteResult = Result<V2Event, Error>;

/// One attempt of a member to write a batch.
pub(crate) struct WriteAttempt {
    own_claim: Bytes,
    /// The claims to delete: ours, and those that timed out.
    finished_claims: Vec<Bytes>,
    /// The revision of the claim that is first in line, and when it got there.
    first_in_line: (i64, Duration),
    has_read_index: bool,
}

/// The writer's next step. The results belong to the first of the waiting writes.
pub(crate) enum WriteStep {
    /// Wait for a read index and plan again, without adding writes.
    ReadIndex,
    Reply(Vec<WriteResult>),
    Propose(Vec<WriteResult>, TxnRequest),
}

impl WriteAttempt {
    pub(crate) fn new(member: MemberId) -> Self {
        Self {
            own_claim: [layout::CLAIMS, &member.0.to_be_bytes()].concat().into(),
            finished_claims: Vec::new(),
            first_in_line: (0, Duration::ZERO),
            has_read_index: false,
        }
    }

    /// Whether no other member has an older claim. Call it until it returns true. `now` has any fixed origin.
    pub(crate) fn poll_may_write(&mut self, view: &View, now: Duration) -> bool {
        let Some((revision, claim)) = oldest_write_queue_claim(view, &self.finished_claims) else {
            return true;
        };
        if revision != self.first_in_line.0 {
            self.first_in_line = (revision, now);
        }
        let is_own = claim == self.own_claim;
        if is_own || now - self.first_in_line.1 >= CLAIM_TIMEOUT {
            self.finished_claims.push(claim);
        }
        is_own
    }

    /// Runs as many of the waiting writes as fit into one batch.
    pub(crate) fn plan<'a>(
        &mut self,
        view: &View,
        waiting: impl Iterator<Item = &'a V2Write>,
    ) -> WriteStep {
        let mut batch = V2WriteBatch::new(view);
        let outcomes = waiting.map_while(|write| batch.try_write(write)).collect();
        let mut changes = batch.into_changes();
        changes.extend(self.finished_claims.iter().cloned().map(KeyChange::Delete));
        if changes.is_empty() {
            // Failed v2 writes need no log entry, but their errors must not come from a stale view.
            return match std::mem::replace(&mut self.has_read_index, true) {
                true => WriteStep::Reply(outcomes),
                false => WriteStep::ReadIndex,
            };
        }
        let mut txn = txn::if_unchanged_since(txn::last_write_revision(view), changes);
        let claim = KeyChange::Put(self.own_claim.clone(), Bytes::new());
        txn.failure.push(txn::to_txn_op(claim));
        WriteStep::Propose(outcomes, txn)
    }
}

/// The replies to a proposed batch. There are none if its comparison failed, so that its writes run again.
pub(crate) fn replies(
    outcomes: Vec<WriteResult>,
    committed: Result<bool, RequestError>,
) -> Vec<WriteResult> {
    match committed {
        Ok(true) => outcomes,
        Ok(false) => Vec::new(),
        // The transaction may still commit, so it is never retried.
        Err(error) => vec![Err(internal_key_error(error)); outcomes.len()],
    }
}

fn oldest_write_queue_claim(view: &View, ignored: &[Bytes]) -> Option<(i64, Bytes)> {
    let interval = Interval::from_wire(layout::CLAIMS.into(), layout::prefix_end(layout::CLAIMS));
    let claims = view
        .live_keys(&interval)
        .map(|(key, change)| (change.create_revision(), key.to_bytes()));
    claims.filter(|(_, claim)| !ignored.contains(claim)).min()
}
