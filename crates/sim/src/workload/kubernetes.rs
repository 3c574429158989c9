//! Imitates the Kubernetes API server: writes conditional on the mod revision, paginated lists at a fixed
//! revision, and frequent compaction.

use std::collections::BTreeMap;

use bytes::Bytes;

use super::{ClientWorkload, UniqueValueGenerator, delete_if, prefix_range, put_if};
use crate::history::{
    ClientOperation, ClientRequest, ClientResponse, ExpectedRevision, KeySpan, RefusalReason,
    RequestOutcome, TxnWrite,
};
use crate::random::SimRng;

const OBJECTS: u64 = 24;
const OBJECT_KEYS: &str = "registry/pods/";
const PAGE_SIZE: i64 = 5;
const COMPACTS_ONE_IN: u64 = 40;
/// Number of recent revisions that a compaction retains.
const HISTORY_REVISIONS: i64 = 30;

#[derive(Default)]
pub(super) struct KubernetesWorkload {
    /// Last known mod revision of each object.
    mod_revisions: BTreeMap<Bytes, i64>,
    revision: i64,
    /// Revision and next start key of the paginated list in progress.
    list: Option<(i64, Bytes)>,
}

impl ClientWorkload for KubernetesWorkload {
    fn next_request(
        &mut self,
        values: &mut UniqueValueGenerator,
        random: &mut SimRng,
    ) -> ClientRequest {
        if random.chance(1, COMPACTS_ONE_IN) {
            let revision = (self.revision - HISTORY_REVISIONS).max(1);
            return ClientRequest::Compact { revision };
        }
        if self.list.is_some() || random.chance(1, 5) {
            return self.next_page_request();
        }
        let key: Bytes = format!("{OBJECT_KEYS}{:02}", random.below(OBJECTS)).into();
        match self.mod_revisions.get(&key).copied().unwrap_or_default() {
            0 => put_if(
                key,
                ExpectedRevision::Modified(0),
                values.random_value(random),
                0,
            ),
            seen if random.chance(1, 5) => delete_if(key, ExpectedRevision::Modified(seen)),
            seen => put_if(
                key,
                ExpectedRevision::Modified(seen),
                values.random_value(random),
                0,
            ),
        }
    }

    fn record_outcome(&mut self, operation: &ClientOperation) {
        let reply = match &operation.outcome {
            RequestOutcome::Replied(reply) => reply,
            RequestOutcome::Refused(RefusalReason::Compacted) => return self.list = None,
            _ => return,
        };
        self.revision = self.revision.max(reply.revision().unwrap_or_default());
        match (&operation.request, reply) {
            (
                ClientRequest::Range { .. },
                ClientResponse::Pairs {
                    revision,
                    pairs,
                    count,
                },
            ) => {
                let list_revision = self
                    .list
                    .as_ref()
                    .map_or(*revision, |(list_revision, _)| *list_revision);
                for pair in pairs {
                    self.mod_revisions
                        .insert(pair.key.clone(), pair.mod_revision);
                }
                let next = pairs.last().filter(|_| *count > pairs.len() as i64);
                self.list = next.map(|last| (list_revision, [&last.key[..], &[0]].concat().into()));
            }
            (
                ClientRequest::Txn(txn),
                ClientResponse::Txn {
                    revision,
                    succeeded,
                    found,
                },
            ) => {
                let (key, seen) = match txn.writes.first() {
                    Some(TxnWrite::Put { key, .. }) if *succeeded => (key, *revision),
                    Some(TxnWrite::Delete(key)) if *succeeded => (key, 0),
                    Some(TxnWrite::Put { key, .. } | TxnWrite::Delete(key)) => {
                        let found = found.first().and_then(Option::as_ref);
                        (key, found.map_or(0, |pair| pair.mod_revision))
                    }
                    None => return,
                };
                self.mod_revisions.insert(key.clone(), seen);
            }
            _ => {}
        }
    }
}

impl KubernetesWorkload {
    /// The first page of a list, or the next one of the same revision.
    fn next_page_request(&self) -> ClientRequest {
        let all = prefix_range(OBJECT_KEYS);
        let (revision, start) = self.list.clone().unwrap_or((0, all.start));
        ClientRequest::Range {
            keys: KeySpan {
                start,
                end: all.end,
            },
            revision,
            serializable: false,
            limit: PAGE_SIZE,
        }
    }
}
