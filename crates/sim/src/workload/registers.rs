//! All kinds of reads and writes on shared keys, including two-key transactions.

use std::collections::BTreeMap;

use bytes::Bytes;

use super::{ClientWorkload, UniqueValueGenerator, linearizable_read, numbered_key, put, put_if};
use crate::history::{
    ClientOperation, ClientRequest, ClientResponse, ClientTxn, ExpectedRevision, KeySpan,
    RequestOutcome, TxnCondition, TxnWrite,
};
use crate::random::SimRng;

const KEYS: u64 = 12;

#[derive(Default)]
pub(super) struct RegisterWorkload {
    /// Last known mod revision of each key.
    mod_revisions: BTreeMap<Bytes, i64>,
    /// Last known create revision of each key.
    create_revisions: BTreeMap<Bytes, i64>,
    revision: i64,
}

impl ClientWorkload for RegisterWorkload {
    fn next_request(
        &mut self,
        values: &mut UniqueValueGenerator,
        random: &mut SimRng,
    ) -> ClientRequest {
        match random.below(100) {
            0..28 => put(random_key(random), values.random_value(random)),
            28..38 => {
                let key = random_key(random);
                let created = self
                    .create_revisions
                    .get(&key)
                    .filter(|_| random.chance(1, 2));
                let as_created = created.map(|created| ExpectedRevision::Created(*created));
                let holds = as_created.unwrap_or_else(|| self.expect_last_seen_mod_revision(&key));
                put_if(key, holds, values.random_value(random), 0)
            }
            38..50 => self.two_key_txn(values, random),
            50..56 => ClientRequest::Delete(KeySpan::single_key(random_key(random))),
            56..60 => ClientRequest::Delete(random_key_range(random)),
            60..76 => linearizable_read(random_key_range(random)),
            76..84 => self.random_range_read_at_revision(random, 0, true),
            84..90 => {
                let behind = random.below(40) as i64;
                let serializable = random.chance(1, 2);
                self.random_range_read_at_revision(
                    random,
                    (self.revision - behind).max(1),
                    serializable,
                )
            }
            90..96 => ClientRequest::Range {
                keys: random_key_range(random),
                revision: 0,
                serializable: false,
                limit: random.between(1, 4) as i64,
            },
            _ => ClientRequest::Compact {
                revision: (self.revision - random.below(20) as i64).max(1),
            },
        }
    }

    fn record_outcome(&mut self, operation: &ClientOperation) {
        let RequestOutcome::Replied(reply) = &operation.outcome else {
            return;
        };
        self.revision = self.revision.max(reply.revision().unwrap_or_default());
        match (&operation.request, reply) {
            (ClientRequest::Put { key, .. }, ClientResponse::Done { revision, .. }) => {
                self.mod_revisions.insert(key.clone(), *revision);
            }
            (_, ClientResponse::Pairs { pairs, .. }) => {
                for pair in pairs {
                    self.mod_revisions
                        .insert(pair.key.clone(), pair.mod_revision);
                    self.create_revisions
                        .insert(pair.key.clone(), pair.create_revision);
                }
            }
            (
                ClientRequest::Txn(txn),
                ClientResponse::Txn {
                    revision,
                    succeeded: true,
                    ..
                },
            ) => {
                for write in &txn.writes {
                    if let TxnWrite::Put { key, .. } = write {
                        self.mod_revisions.insert(key.clone(), *revision);
                    }
                }
            }
            (ClientRequest::Txn(txn), ClientResponse::Txn { found, .. }) => {
                for (condition, pair) in txn.conditions.iter().zip(found) {
                    let (seen, created) = pair
                        .as_ref()
                        .map_or((0, 0), |pair| (pair.mod_revision, pair.create_revision));
                    self.mod_revisions.insert(condition.key.clone(), seen);
                    self.create_revisions.insert(condition.key.clone(), created);
                }
            }
            _ => {}
        }
    }
}

impl RegisterWorkload {
    fn expect_last_seen_mod_revision(&self, key: &Bytes) -> ExpectedRevision {
        ExpectedRevision::Modified(self.mod_revisions.get(key).copied().unwrap_or_default())
    }

    /// Writes two keys. Half of the time, requires both to be unchanged since they were last seen.
    fn two_key_txn(&self, values: &mut UniqueValueGenerator, random: &mut SimRng) -> ClientRequest {
        let first = random.below(KEYS);
        let second = (first + 1 + random.below(KEYS - 1)) % KEYS;
        let keys = [first, second].map(|number| numbered_key('k', number));
        let conditions = match random.chance(1, 2) {
            true => Vec::new(),
            false => keys
                .iter()
                .map(|key| TxnCondition {
                    key: key.clone(),
                    expected: self.expect_last_seen_mod_revision(key),
                })
                .collect(),
        };
        let writes = keys.map(|key| TxnWrite::Put {
            key,
            value: values.random_value(random),
            lease: 0,
        });
        let writes = writes.into();
        ClientRequest::Txn(ClientTxn { conditions, writes })
    }

    fn random_range_read_at_revision(
        &self,
        random: &mut SimRng,
        revision: i64,
        serializable: bool,
    ) -> ClientRequest {
        ClientRequest::Range {
            keys: random_key_range(random),
            revision,
            serializable,
            limit: 0,
        }
    }
}

fn random_key(random: &mut SimRng) -> Bytes {
    numbered_key('k', random.below(KEYS))
}

pub(crate) fn random_key_range(random: &mut SimRng) -> KeySpan {
    match random.below(5) {
        0 => KeySpan::all_keys(),
        1 => super::prefix_range("k"),
        2 => KeySpan {
            start: "l".into(),
            end: Bytes::from_static(&[0]),
        },
        3 => {
            let from = random.below(KEYS);
            KeySpan {
                start: numbered_key('k', from),
                end: numbered_key('k', from + random.between(1, 4)),
            }
        }
        _ => KeySpan::single_key(random_key(random)),
    }
}
