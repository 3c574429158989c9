//! Recognizes log entries that take only microseconds to apply, whatever the size of the store.

use kvorum_proto::etcdserverpb::internal_raft_request::Payload;
use kvorum_proto::etcdserverpb::request_op::Request;
use kvorum_proto::etcdserverpb::{InternalRaftRequest, TxnRequest};
use kvorum_proto::raftpb::{Entry, EntryType};
use prost::Message as _;

use super::ApplyInput;

/// Limits of a batch of log entries that counts as quick to apply.
const QUICK_ENTRIES_MAX: usize = 8;
const QUICK_ENTRY_BYTES_MAX: usize = 96 << 10;

impl ApplyInput {
    /// Whether this input is certain to be handled quickly: a read index, or a few requests for single keys.
    pub(crate) fn is_quick_to_apply(&self) -> bool {
        match self {
            Self::Committed(entries) => {
                entries.len() <= QUICK_ENTRIES_MAX && entries.iter().all(is_quick_to_apply)
            }
            Self::ReadAt { .. } => true,
            Self::NextSlice
            | Self::InstallSnapshot(_)
            | Self::CompactStep { .. }
            | Self::Defragment => false,
        }
    }
}

fn is_quick_to_apply(entry: &Entry) -> bool {
    if entry.r#type() != EntryType::EntryNormal || entry.data().len() > QUICK_ENTRY_BYTES_MAX {
        return false;
    }
    let request = InternalRaftRequest::decode(entry.data.clone().unwrap_or_default());
    match request.ok().and_then(|request| request.payload) {
        Some(Payload::Put(_) | Payload::LeaseGrant(_)) => true,
        Some(Payload::DeleteRange(delete)) => delete.range_end.is_empty(),
        Some(Payload::Txn(txn)) => touches_only_single_keys(&txn),
        _ => false,
    }
}

fn touches_only_single_keys(txn: &TxnRequest) -> bool {
    let mut operations = txn.success.iter().chain(&txn.failure);
    txn.compare.iter().all(|it| it.range_end.is_empty())
        && operations.all(|operation| match &operation.request {
            Some(Request::RequestPut(_)) => true,
            Some(Request::RequestRange(range)) => range.range_end.is_empty(),
            Some(Request::RequestDeleteRange(delete)) => delete.range_end.is_empty(),
            Some(Request::RequestTxn(_)) | None => false,
        })
}

#[cfg(test)]
mod tests {
    use kvorum_proto::etcdserverpb::{DeleteRangeRequest, RequestOp};

    use super::*;

    #[test]
    fn only_small_batches_of_single_key_requests_are_quick_to_apply() {
        let delete = |range_end: &'static str| DeleteRangeRequest {
            range_end: range_end.into(),
            ..Default::default()
        };
        let txn = |range_end| TxnRequest {
            failure: vec![RequestOp {
                request: Some(Request::RequestDeleteRange(delete(range_end))),
            }],
            ..Default::default()
        };
        for (payload, count, expected) in [
            (Payload::Put(Default::default()), QUICK_ENTRIES_MAX, true),
            (
                Payload::Put(Default::default()),
                QUICK_ENTRIES_MAX + 1,
                false,
            ),
            (Payload::DeleteRange(delete("")), 1, true),
            (Payload::DeleteRange(delete("z")), 1, false),
            (Payload::Txn(txn("")), 1, true),
            (Payload::Txn(txn("z")), 1, false),
            (Payload::LeaseRevoke(Default::default()), 1, false),
        ] {
            let request = InternalRaftRequest {
                payload: Some(payload),
                ..Default::default()
            };
            let entry = Entry {
                data: Some(request.encode_to_vec().into()),
                ..Default::default()
            };
            let input = ApplyInput::Committed(vec![entry; count]);
            assert_eq!(input.is_quick_to_apply(), expected, "{count} × {request:?}");
        }
    }
}
