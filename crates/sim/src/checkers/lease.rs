//! Checks that a lease lives at least as long as its acknowledged TTL.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use kvorum_proto::ids::Moment;

use crate::history::{
    ClientOperation, ClientRequest, ClientResponse, RecordedKeyChange, RefusalReason,
    RequestOutcome, RunHistory, TxnWrite,
};

/// Tolerated drift of the member clock that measures a TTL, in parts per million.
const CLOCK_DRIFT_MAX_PPM: u64 = 2_000;

/// The lease operations and deletes of a history, indexed for fast lookup.
pub(super) struct LeaseHistoryIndex<'a> {
    history: &'a RunHistory,
    /// Acknowledged deletes by their revision.
    deletes: BTreeMap<i64, &'a ClientOperation>,
    /// Deletes with an unknown outcome.
    indeterminate_deletes: Vec<&'a ClientOperation>,
    /// Time of the first revoke request for each lease.
    revokes: BTreeMap<i64, Moment>,
    /// Acknowledged grants and keep-alives of each lease.
    promises: BTreeMap<i64, Vec<TtlGuarantee<'a>>>,
}

pub(super) struct TtlGuarantee<'a> {
    acknowledged_at: Moment,
    until: Moment,
    operation: &'a ClientOperation,
}

impl TtlGuarantee<'_> {
    /// Returns the earliest time the lease may expire, allowing for forward clock jumps.
    pub(super) fn valid_until(&self, history: &RunHistory) -> Moment {
        let jumps = history.clock_jumps.iter();
        let jumps = jumps.filter(|(at, _)| self.operation.invoked <= *at && *at <= self.until);
        let ahead: Duration = jumps.map(|(_, jump)| *jump).sum();
        Moment(self.until.0.saturating_sub(ahead))
    }
}

impl<'a> LeaseHistoryIndex<'a> {
    pub(super) fn new(history: &'a RunHistory) -> Self {
        let mut known = Self {
            history,
            deletes: BTreeMap::new(),
            indeterminate_deletes: Vec::new(),
            revokes: BTreeMap::new(),
            promises: BTreeMap::new(),
        };
        for operation in &history.operations {
            known.index_operation(operation);
        }
        known
    }

    fn index_operation(&mut self, operation: &'a ClientOperation) {
        match (&operation.request, &operation.outcome) {
            (_, RequestOutcome::Refused(_)) => {}
            (
                ClientRequest::Delete(_),
                RequestOutcome::Replied(ClientResponse::Done {
                    revision,
                    deleted: 1..,
                    ..
                }),
            ) => {
                self.deletes.insert(*revision, operation);
            }
            (
                ClientRequest::Txn(_),
                RequestOutcome::Replied(ClientResponse::Txn {
                    revision,
                    succeeded: true,
                    ..
                }),
            ) => {
                self.deletes.insert(*revision, operation);
            }
            (ClientRequest::Delete(_) | ClientRequest::Txn(_), RequestOutcome::Replied(_)) => {}
            (ClientRequest::Delete(_) | ClientRequest::Txn(_), RequestOutcome::Unknown) => {
                self.indeterminate_deletes.push(operation);
            }
            (ClientRequest::Revoke { lease }, _) => {
                let first = self.revokes.entry(*lease).or_insert(operation.invoked);
                *first = operation.invoked.min(*first);
            }
            (
                ClientRequest::Grant { lease, .. },
                RequestOutcome::Replied(ClientResponse::Done { ttl_seconds, .. }),
            )
            | (
                ClientRequest::KeepAlive { lease },
                RequestOutcome::Replied(ClientResponse::KeptAlive { ttl_seconds }),
            ) => {
                self.add_guarantee(*lease, *ttl_seconds, operation);
            }
            _ => {}
        }
    }

    fn add_guarantee(&mut self, lease: i64, ttl_seconds: i64, operation: &'a ClientOperation) {
        if let (Some(known), Ok(seconds @ 1..)) = (operation.returned, u64::try_from(ttl_seconds)) {
            let until = operation.invoked + min_duration_with_drift(seconds);
            self.promises.entry(lease).or_default().push(TtlGuarantee {
                acknowledged_at: known,
                until,
                operation,
            });
        }
    }

    /// Whether a client deleted the key at this revision, or may have.
    pub(super) fn client_may_have_deleted(&self, key: &[u8], revision: i64, at: Moment) -> bool {
        let covers = |operation: &&ClientOperation| {
            operation.invoked <= at && deletes_key(&operation.request, key)
        };
        self.deletes.get(&revision).is_some_and(covers)
            || self.indeterminate_deletes.iter().any(covers)
    }

    pub(super) fn revoke_was_requested(&self, lease: i64, at: Moment) -> bool {
        self.revokes.get(&lease).is_some_and(|asked| *asked <= at)
    }

    /// Returns the lease's latest-expiring TTL guarantee among those acknowledged by `known_by`.
    pub(super) fn longest_guarantee(
        &self,
        lease: i64,
        known_by: Moment,
    ) -> Option<&TtlGuarantee<'a>> {
        let promises = self.promises.get(&lease)?.iter();
        promises
            .filter(|promise| promise.acknowledged_at <= known_by)
            .max_by_key(|promise| promise.valid_until(self.history))
    }
}

fn deletes_key(request: &ClientRequest, key: &[u8]) -> bool {
    match request {
        ClientRequest::Delete(keys) => keys.contains(key),
        ClientRequest::Txn(txn) => txn
            .writes
            .iter()
            .any(|write| matches!(write, TxnWrite::Delete(deleted) if deleted == key)),
        _ => false,
    }
}

/// The lease that a request attaches keys to.
fn attached_lease(request: &ClientRequest) -> Option<i64> {
    match request {
        ClientRequest::Put { lease, .. } => Some(*lease),
        ClientRequest::Txn(txn) => txn.writes.iter().find_map(|write| match write {
            TxnWrite::Put { lease, .. } if *lease != 0 => Some(*lease),
            _ => None,
        }),
        _ => None,
    }
}

/// Returns the real time in which the fastest clock advances by `seconds`.
fn min_duration_with_drift(seconds: u64) -> Duration {
    Duration::from_micros(seconds * (1_000_000 - CLOCK_DRIFT_MAX_PPM))
}

/// Without a delete or revoke request, a key disappears only when its lease's TTL has elapsed. The TTL counts
/// from when the grant or keep-alive was sent.
pub(super) fn check_no_early_expiry(history: &RunHistory) -> Result<(), String> {
    let known = LeaseHistoryIndex::new(history);
    let mut attached: BTreeMap<&Bytes, i64> = BTreeMap::new();
    for (revision, (at, changes)) in &history.published {
        for change in changes {
            let key = match change {
                RecordedKeyChange::Put(pair) => {
                    attached.insert(&pair.key, pair.lease);
                    continue;
                }
                RecordedKeyChange::Delete(key) => key,
            };
            let lease = attached.remove(key).unwrap_or_default();
            if known.client_may_have_deleted(key, *revision, *at) {
                continue;
            }
            if lease == 0 {
                return Err(format!(
                    "revision {revision} deleted {key:?}, which has no lease and no delete request"
                ));
            }
            if known.revoke_was_requested(lease, *at) {
                continue;
            }
            if let Some(promise) = known
                .longest_guarantee(lease, *at)
                .filter(|promise| *at < promise.valid_until(history))
            {
                let TtlGuarantee {
                    until, operation, ..
                } = promise;
                return Err(format!(
                    "lease expired early: revision {revision} deleted {key:?} with lease {lease} at {at:?}, promised until {until:?} by {operation:?}"
                ));
            }
        }
    }
    Ok(())
}

/// No client gets "lease not found" before the acknowledged TTL has elapsed.
pub(super) fn check_live_leases_are_found(history: &RunHistory) -> Result<(), String> {
    let known = LeaseHistoryIndex::new(history);
    for operation in &history.operations {
        let (lease, returned) = match (&operation.request, &operation.outcome, operation.returned) {
            (request, RequestOutcome::Refused(RefusalReason::NoLease), Some(returned)) => {
                match attached_lease(request) {
                    Some(lease) => (lease, returned),
                    None => continue,
                }
            }
            (
                ClientRequest::KeepAlive { lease },
                RequestOutcome::Replied(ClientResponse::KeptAlive { ttl_seconds: 0 }),
                Some(returned),
            )
            | (
                ClientRequest::TimeToLive { lease },
                RequestOutcome::Replied(ClientResponse::TimeToLive { ttl_seconds: -1 }),
                Some(returned),
            ) => (*lease, returned),
            _ => continue,
        };
        if known.revoke_was_requested(lease, returned) {
            continue;
        }
        let promise = known.longest_guarantee(lease, operation.invoked);
        if let Some(promise) = promise.filter(|promise| returned < promise.valid_until(history)) {
            return Err(format!(
                "live lease reported as missing: {operation:?}, TTL acknowledged by {:?}",
                promise.operation
            ));
        }
    }
    Ok(())
}
