//! Builds and proposes the v3 transactions that write v2 data to the reserved keys.

use bytes::Bytes;
use kvorum_member::apply::{ApplyResponse, RequestError};
use kvorum_member::auth::Principal;
use kvorum_mvcc::View;
use kvorum_proto::etcdserverpb::compare::{CompareTarget, TargetUnion};
use kvorum_proto::etcdserverpb::internal_raft_request::Payload;
use kvorum_proto::etcdserverpb::request_op::Request;
use kvorum_proto::etcdserverpb::{Compare, DeleteRangeRequest, PutRequest, RequestOp, TxnRequest};
use kvorum_runtime::MemberHandle;
use kvorum_v2_store::{Action, KeyChange, V2Write, layout, path};

/// The revision of the latest v2 write; 0 if there was none.
pub(crate) fn last_write_revision(view: &View) -> i64 {
    view.key_metadata(layout::INDEX)
        .map_or(0, |change| change.mod_revision().main)
}

/// A transaction that makes `changes` if [`last_write_revision`] is still `revision`.
pub(crate) fn if_unchanged_since(revision: i64, changes: Vec<KeyChange>) -> TxnRequest {
    TxnRequest {
        compare: vec![Compare {
            key: layout::INDEX.into(),
            target: CompareTarget::Mod.into(),
            target_union: Some(TargetUnion::ModRevision(revision)),
            ..Compare::default()
        }],
        success: changes.into_iter().map(to_txn_op).collect(),
        failure: Vec::new(),
    }
}

pub(crate) fn to_txn_op(change: KeyChange) -> RequestOp {
    let request = match change {
        KeyChange::Put(key, value) => Request::RequestPut(PutRequest::for_key(key, value)),
        KeyChange::Delete(key) => Request::RequestDeleteRange(DeleteRangeRequest::for_key(key)),
        KeyChange::DeletePrefix(key) => Request::RequestDeleteRange(DeleteRangeRequest {
            range_end: layout::prefix_end(&key),
            key,
            prev_kv: false,
        }),
    };
    RequestOp {
        request: Some(request),
    }
}

/// A transaction that stands for `write` in its admission: it puts the node, and all directories that may be missing.
pub(crate) fn added_data(write: &V2Write) -> Payload {
    let adds_data = match write.action() {
        Action::Create => true,
        // As in v3, a full member still deletes, keeps keys alive, changes passwords and revokes rights.
        action => {
            !action.removes_node() && !write.is_refresh && path::is_below(&write.path, path::KEYS)
        }
    };
    let mut txn = TxnRequest::default();
    if adds_data {
        let put = |path, value| to_txn_op(KeyChange::Put(layout::node_key(path), value));
        txn.success = Vec::from_iter(path::ancestors(&write.path).map(|it| put(it, Bytes::new())));
        txn.success.push(put(&write.path, write.value.clone()));
    }
    Payload::Txn(txn)
}

/// Proposes a transaction. The future yields whether its comparison held.
pub(crate) fn commit(
    member: &MemberHandle,
    txn: TxnRequest,
) -> impl Future<Output = Result<bool, RequestError>> + use<> {
    let proposed = member.propose_as(Principal::SERVER, Payload::Txn(txn));
    async move { Ok(matches!(proposed.await?, ApplyResponse::Txn(txn) if txn.succeeded)) }
}
