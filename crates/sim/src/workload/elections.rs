//! Leader election: each candidate creates a leased key, and the owner of the oldest key leads.

use bytes::Bytes;

use super::{
    ClientWorkload, UniqueValueGenerator, delete_if, linearizable_read, prefix_range, put_if,
};
use crate::history::{
    ClientOperation, ClientRequest, ClientResponse, ClientTxn, ExpectedRevision, RequestOutcome,
    TxnCondition, TxnWrite,
};
use crate::random::SimRng;

/// Prefix of the candidates' keys.
pub(crate) const CANDIDATES: &str = "e/";
/// The key under which the election leader writes the name of its candidate key.
pub(crate) const PROCLAMATION_KEY: &str = "speech";
const TTL_SECONDS_MAX: u64 = 5;

#[derive(Debug, Default)]
pub(super) struct ElectionWorkload {
    lease: i64,
    /// This candidate's key and its create revision.
    candidate: Option<(Bytes, i64)>,
    leads: bool,
}

impl ClientWorkload for ElectionWorkload {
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
        let Some((key, created)) = self.candidate.clone() else {
            let key = format!("{CANDIDATES}{}", values.unique_name());
            return put_if(
                key.into(),
                ExpectedRevision::Created(0),
                values.value_with_payload(""),
                self.lease,
            );
        };
        let holds = ExpectedRevision::Created(created);
        match random.below(8) {
            _ if !self.leads => linearizable_read(prefix_range(CANDIDATES)),
            0 => delete_if(key, holds),
            _ => {
                let value = values.value_with_payload(&String::from_utf8_lossy(&key));
                let speech = TxnWrite::Put {
                    key: PROCLAMATION_KEY.into(),
                    value,
                    lease: 0,
                };
                ClientRequest::Txn(ClientTxn {
                    conditions: vec![TxnCondition {
                        key,
                        expected: holds,
                    }],
                    writes: vec![speech],
                })
            }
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
                ClientRequest::Range { .. },
                RequestOutcome::Replied(ClientResponse::Pairs { pairs, .. }),
            ) => {
                let first = pairs.iter().map(|pair| pair.create_revision).min();
                let own = self.candidate.as_ref().map(|(_, created)| *created);
                self.leads = own.is_some() && own == first;
                if own.is_some_and(|own| pairs.iter().all(|pair| pair.create_revision != own)) {
                    *self = Self::default();
                }
            }
            (
                ClientRequest::Txn(txn),
                RequestOutcome::Replied(ClientResponse::Txn {
                    revision,
                    succeeded: true,
                    ..
                }),
            ) => match txn.writes.first() {
                Some(TxnWrite::Put { key, .. }) if key != PROCLAMATION_KEY => {
                    self.candidate = Some((key.clone(), *revision));
                }
                Some(TxnWrite::Delete(_)) => *self = Self::default(),
                _ => {}
            },
            (ClientRequest::Txn(_), _) => *self = Self::default(),
            _ => {}
        }
    }
}
