//! Checks that a read of a set returns every element present throughout the read. Uses only client responses,
//! not published changes.

use std::collections::BTreeMap;

use bytes::Bytes;
use kvorum_proto::ids::Moment;

use crate::history::{
    ClientOperation, ClientRequest, ClientResponse, KeySpan, RequestOutcome, RunHistory, TxnWrite,
};
use crate::workload::sets::ELEMENTS;

/// The interval in which an element was certainly in the set.
#[derive(Debug)]
struct ElementLifetime {
    add_requested_at: Moment,
    add_acknowledged_at: Moment,
    /// The earliest time at which the element may have been removed.
    until: Option<Moment>,
}

/// A read that starts after an insert sees the element, unless a removal may have taken effect.
pub(super) fn check_no_lost_elements(history: &RunHistory) -> Result<(), String> {
    let mut elements: BTreeMap<&Bytes, ElementLifetime> = BTreeMap::new();
    for operation in &history.operations {
        record_insertions(operation, &mut elements);
    }
    for operation in &history.operations {
        record_removals(operation, &mut elements);
    }
    for operation in &history.operations {
        let (
            ClientRequest::Range {
                keys,
                revision: 0,
                serializable: false,
                limit: 0,
            },
            RequestOutcome::Replied(ClientResponse::Pairs { pairs, .. }),
            Some(returned),
        ) = (&operation.request, &operation.outcome, operation.returned)
        else {
            continue;
        };
        if !keys.contains(ELEMENTS.as_bytes()) {
            continue;
        }
        for (key, element) in &elements {
            let was_there = element.add_acknowledged_at < operation.invoked
                && element.until.is_none_or(|until| until > returned)
                && keys.contains(key);
            if was_there && pairs.binary_search_by(|pair| pair.key.cmp(key)).is_err() {
                return Err(format!(
                    "set element {key:?} ({element:?}) is missing from a read: {operation:?}"
                ));
            }
        }
    }
    Ok(())
}

fn record_insertions<'a>(
    operation: &'a ClientOperation,
    elements: &mut BTreeMap<&'a Bytes, ElementLifetime>,
) {
    let (
        ClientRequest::Txn(txn),
        RequestOutcome::Replied(ClientResponse::Txn {
            succeeded: true, ..
        }),
        Some(added),
    ) = (&operation.request, &operation.outcome, operation.returned)
    else {
        return;
    };
    for write in &txn.writes {
        if let TxnWrite::Put { key, .. } = write
            && key.starts_with(ELEMENTS.as_bytes())
        {
            let asked = operation.invoked;
            let until = None;
            elements.insert(
                key,
                ElementLifetime {
                    add_requested_at: asked,
                    add_acknowledged_at: added,
                    until,
                },
            );
        }
    }
}

/// A removal may take effect as soon as it is sent, unless it returned before the insert was sent.
fn record_removals(operation: &ClientOperation, elements: &mut BTreeMap<&Bytes, ElementLifetime>) {
    let taken: Vec<KeySpan> = match &operation.request {
        ClientRequest::Delete(keys) => vec![keys.clone()],
        ClientRequest::Txn(txn) => {
            let deleted = |write: &TxnWrite| match write {
                TxnWrite::Delete(key) => Some(KeySpan::single_key(key.clone())),
                TxnWrite::Put { .. } => None,
            };
            txn.writes.iter().filter_map(deleted).collect()
        }
        _ => return,
    };
    let at = operation.invoked;
    for keys in taken {
        for (key, element) in &mut *elements {
            let was_before = operation
                .returned
                .is_some_and(|returned| returned < element.add_requested_at);
            if keys.contains(key) && !was_before && element.until.is_none_or(|until| until > at) {
                element.until = Some(at);
            }
        }
    }
}
