//! A lock implemented as a leased key. Its create revision is the fencing token that guards the holder's
//! writes.

use super::{ClientWorkload, UniqueValueGenerator, delete_if, linearizable_read, put_if};
use crate::history::{
    ClientOperation, ClientRequest, ClientResponse, ClientTxn, ExpectedRevision, KeySpan,
    RequestOutcome, TxnCondition, TxnWrite,
};
use crate::random::SimRng;

pub(crate) const LOCK_KEY: &str = "m/lock";
/// The key protected by the lock. Its value is the writer's fencing token.
pub(crate) const FENCED_KEY: &str = "m/fenced";
const TTL_SECONDS_MAX: u64 = 5;

#[derive(Debug, Default)]
pub(super) struct LockWorkload {
    lease: i64,
    /// The lock's create revision, while this client believes it holds the lock.
    fence: Option<i64>,
}

impl ClientWorkload for LockWorkload {
    fn next_request(
        &mut self,
        values: &mut UniqueValueGenerator,
        random: &mut SimRng,
    ) -> ClientRequest {
        if self.lease == 0 {
            return values.grant_request(random, TTL_SECONDS_MAX);
        }
        if random.chance(1, 4) {
            return ClientRequest::KeepAlive { lease: self.lease };
        }
        let Some(fence) = self.fence else {
            return match random.below(3) {
                0 => linearizable_read(KeySpan::single_key(LOCK_KEY)),
                _ => put_if(
                    LOCK_KEY.into(),
                    ExpectedRevision::Created(0),
                    values.value_with_payload("held"),
                    self.lease,
                ),
            };
        };
        match random.below(6) {
            0 => delete_if(LOCK_KEY.into(), ExpectedRevision::Created(fence)),
            _ => ClientRequest::Txn(ClientTxn {
                conditions: vec![TxnCondition {
                    key: LOCK_KEY.into(),
                    expected: ExpectedRevision::Created(fence),
                }],
                writes: vec![TxnWrite::Put {
                    key: FENCED_KEY.into(),
                    value: values.value_with_payload(&fence.to_string()),
                    lease: 0,
                }],
            }),
        }
    }

    fn record_outcome(&mut self, operation: &ClientOperation) {
        match (&operation.request, &operation.outcome) {
            (ClientRequest::Grant { lease, .. }, RequestOutcome::Replied(_)) => self.lease = *lease,
            (
                ClientRequest::KeepAlive { .. },
                RequestOutcome::Replied(ClientResponse::KeptAlive { ttl_seconds: 0 }),
            ) => {
                *self = Self::default();
            }
            (
                ClientRequest::Txn(txn),
                RequestOutcome::Replied(ClientResponse::Txn {
                    revision,
                    succeeded,
                    ..
                }),
            ) => {
                let acquires =
                    matches!(&txn.writes[..], [TxnWrite::Put { key, .. }] if key == LOCK_KEY);
                let releases = matches!(&txn.writes[..], [TxnWrite::Delete(_)]);
                match (acquires, succeeded) {
                    (true, true) => self.fence = Some(*revision),
                    (true, false) => {}
                    (false, applied) if releases || !applied => self.fence = None,
                    (false, _) => {}
                }
            }
            // The client may or may not hold the lock. Start over and let the old lease expire.
            (ClientRequest::Txn(_), _) => *self = Self::default(),
            _ => {}
        }
    }
}
