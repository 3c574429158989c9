//! Applies a delete, transaction or revoke that is too large for one step.

use kvorum_mvcc::SuspendedTxn;
use kvorum_proto::etcdserverpb::internal_raft_request::Payload;
use kvorum_proto::etcdserverpb::request_op::Request;
use kvorum_proto::etcdserverpb::{RequestOp, TxnRequest};
use kvorum_proto::ids::LeaseId;

use super::entry_digest::record_checksum;
use super::reply_budget::ReplyBudget;
use super::response::{TxnOpResult, TxnResult};
use super::sliced_txn::SlicedTxn;
use super::state::ReplicatedState;
use super::writer::KvWriter;
use super::{ApplyEffect, ApplyResponse, RequestError, lease};

#[derive(Debug)]
pub(super) struct SlicedWrite {
    request: SlicedRequest,
    txn: SuspendedTxn,
    /// The checksum of each event so far, for the entry's digest.
    pub(super) checksums: Vec<u32>,
}

#[derive(Debug)]
enum SlicedRequest {
    Txn(SlicedTxn),
    /// A delete, as a transaction with one operation.
    Delete(SlicedTxn),
    Revoke(LeaseId),
}

impl SlicedWrite {
    pub(super) fn supports(request: &Payload) -> bool {
        matches!(
            request,
            Payload::Txn(_) | Payload::DeleteRange(_) | Payload::LeaseRevoke(_)
        )
    }

    pub(super) fn new(request: Payload, reply: ReplyBudget) -> Self {
        let request = match request {
            Payload::Txn(txn) => SlicedRequest::Txn(SlicedTxn::new(txn, reply)),
            Payload::DeleteRange(delete) => {
                let request = Some(Request::RequestDeleteRange(delete));
                let txn = TxnRequest {
                    success: vec![RequestOp { request }],
                    ..TxnRequest::default()
                };
                SlicedRequest::Delete(SlicedTxn::new(txn, reply))
            }
            Payload::LeaseRevoke(revoke) => SlicedRequest::Revoke(LeaseId(revoke.id)),
            _ => unreachable!("only supported requests may be applied in slices"),
        };
        Self {
            request,
            txn: SuspendedTxn::default(),
            checksums: Vec::new(),
        }
    }

    /// Runs one slice. Only the last one has effects and returns the result.
    pub(super) fn run_slice(
        &mut self,
        state: &mut ReplicatedState,
        cost_max: usize,
        effects: &mut Vec<ApplyEffect>,
    ) -> Option<Result<ApplyResponse, RequestError>> {
        let txn = state.store.resume(std::mem::take(&mut self.txn));
        let mut writer = KvWriter::new(txn, &mut state.grants);
        let result = match &mut self.request {
            SlicedRequest::Txn(txn) => txn
                .run_slice(&mut writer, cost_max)
                .map(|it| it.map(ApplyResponse::Txn)),
            SlicedRequest::Delete(txn) => txn
                .run_slice(&mut writer, cost_max)
                .map(|it| it.map(into_delete_response)),
            SlicedRequest::Revoke(id) => {
                let is_done = writer.delete_keys_of_lease(*id, cost_max);
                let revision = writer.revision();
                Ok(is_done.then_some(ApplyResponse::LeaseRevoke { revision }))
            }
        };
        // Each slice sums up its own records, so that the last one need not read them all for the digest.
        let written = writer.txn().records_after(self.checksums.len());
        self.checksums
            .extend(written.map(|record| record_checksum(&record)));
        let Some(result) = result.transpose() else {
            self.txn = writer.suspend();
            return None;
        };
        effects.extend(writer.finish().map(ApplyEffect::Events));
        // The lease goes last: a snapshot taken between two slices has its keys, so it needs the lease too.
        if let SlicedRequest::Revoke(id) = self.request {
            return Some(lease::revoke(state, id, effects).and(result));
        }
        Some(result)
    }
}

fn into_delete_response(txn: TxnResult) -> ApplyResponse {
    match txn.responses.into_vec().pop() {
        Some(TxnOpResult::DeleteRange(delete)) => ApplyResponse::DeleteRange(delete),
        _ => unreachable!("a transaction of one delete must have its result"),
    }
}
