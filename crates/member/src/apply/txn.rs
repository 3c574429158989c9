//! Applies `Txn` requests.
//!
//! A transaction takes three passes. The first evaluates all comparisons, nested ones included, against the
//! state before the transaction and selects the branches. The second validates their operations. The third
//! executes them in order, each seeing the effects of earlier ones. Only the third pass writes, and it cannot
//! fail.
//!
//! ```text
//! if a = 1 then [put b, (if b = 2 then [put c])]      with a = 1, b = 2 before
//! plan:    take then, nested: take then (b is compared as it was before)
//! ```
//!
//! Source: etcd v3.7.1 server/etcdserver/txn/txn.go (compareToPath, checkTxn, executeTxn).

use std::cmp::Ordering;

use kvorum_mvcc::range::PendingRange;
use kvorum_mvcc::{ChangeMeta, Interval, KvRecord, SmallList, View};
use kvorum_proto::etcdserverpb::compare::{CompareResult, CompareTarget, TargetUnion};
use kvorum_proto::etcdserverpb::request_op::Request;
use kvorum_proto::etcdserverpb::{Compare, RangeRequest, RequestOp, TxnRequest};

use kvorum_storage::segment::SegmentDamage;

use super::no_response::NoResponse;
use super::preceding_writes::PrecedingWrites;
use super::reply_budget::ReplyBudget;
use super::response::{RangeResult, TxnOpResult, TxnResult};
use super::writer::KvWriter;
use super::{RequestError, delete_range, put};
use crate::lease::LeaseTable;

/// A transaction whose comparisons have been evaluated.
#[derive(Debug)]
struct TxnPlan<'a> {
    succeeded: bool,
    steps: SmallList<PlannedOp<'a>>,
}

/// An operation of the transaction branch that the comparisons selected.
#[derive(Debug)]
enum PlannedOp<'a> {
    Plain(&'a Request),
    Nested(Box<TxnPlan<'a>>),
    Empty,
}

impl<'a> TxnPlan<'a> {
    /// Plans a transaction by evaluating all its comparisons.
    ///
    /// # Errors
    /// If a compared value is corrupt.
    fn new(view: &View, txn: &'a TxnRequest) -> Result<Self, SegmentDamage> {
        let mut succeeded = true;
        for compare in &txn.compare {
            succeeded = succeeded && evaluate_compare(view, compare)?;
        }
        let branch = if succeeded {
            &txn.success
        } else {
            &txn.failure
        };
        let step = |operation: &'a RequestOp| {
            Ok(match &operation.request {
                Some(Request::RequestTxn(nested)) => {
                    PlannedOp::Nested(Box::new(Self::new(view, nested)?))
                }
                Some(request) => PlannedOp::Plain(request),
                None => PlannedOp::Empty,
            })
        };
        Ok(Self {
            succeeded,
            steps: branch
                .iter()
                .map(step)
                .collect::<Result<_, SegmentDamage>>()?,
        })
    }

    /// Checks every operation against the state before the transaction.
    ///
    /// # Errors
    /// The error of the first invalid operation.
    fn validate(&self, view: &View, grants: &LeaseTable) -> Result<(), RequestError> {
        let mut earlier = PrecedingWrites::default();
        // Fast path: most transactions have one operation, so there are no writes to track.
        if let [PlannedOp::Plain(request)] = &*self.steps {
            return validate_operation(view, grants, &earlier, request);
        }
        self.validate_after_writes(view, grants, &mut earlier)
    }

    /// Validates a transaction plan. `earlier` holds the writes that execute before it.
    fn validate_after_writes(
        &self,
        view: &View,
        grants: &LeaseTable,
        earlier: &mut PrecedingWrites<'a>,
    ) -> Result<(), RequestError> {
        for step in &self.steps {
            match step {
                PlannedOp::Plain(request) => {
                    validate_operation(view, grants, earlier, request)?;
                    earlier.push(request);
                }
                PlannedOp::Nested(plan) => plan.validate_after_writes(view, grants, earlier)?,
                PlannedOp::Empty => {}
            }
        }
        Ok(())
    }

    /// Executes a validated transaction plan. The result has revision 0, as for a nested transaction.
    ///
    /// # Errors
    /// Only on corruption or a violated invariant.
    fn execute(
        &self,
        writer: &mut KvWriter<'_>,
        reply: &mut ReplyBudget,
    ) -> Result<TxnResult, RequestError> {
        let mut responses = SmallList::default();
        for step in &self.steps {
            responses.push(match step {
                PlannedOp::Plain(request) => execute_operation(writer, request, reply)?,
                PlannedOp::Nested(plan) => TxnOpResult::Txn(Box::new(plan.execute(writer, reply)?)),
                PlannedOp::Empty => TxnOpResult::Empty,
            });
        }
        Ok(TxnResult {
            revision: 0,
            succeeded: self.succeeded,
            responses,
        })
    }
}

/// Executes a validated operation other than a nested transaction.
pub(super) fn execute_operation(
    writer: &mut KvWriter<'_>,
    request: &Request,
    reply: &mut ReplyBudget,
) -> Result<TxnOpResult, RequestError> {
    Ok(match request {
        // No client waits for this member's result, and a range changes nothing.
        Request::RequestRange(_) if !reply.needs_reply => TxnOpResult::Range(None),
        Request::RequestRange(range) if reply.admit(writer.view(), range) => {
            TxnOpResult::Range(Some(RangeResult {
                revision: writer.revision(),
                reply: writer.txn().range(range)?,
            }))
        }
        Request::RequestRange(range) => {
            // The range is too large to read during apply. It keeps a view of this point of the transaction, and is
            // read afterwards.
            TxnOpResult::PendingRange(Box::new(writer.txn().defer_range(range)))
        }
        Request::RequestPut(put) => TxnOpResult::Put(put::apply_put(writer, put)?),
        Request::RequestDeleteRange(delete) => {
            TxnOpResult::DeleteRange(delete_range::apply_delete_range(writer, delete, reply)?)
        }
        Request::RequestTxn(_) => unreachable!("planning must resolve nested transactions"),
    })
}

/// Validates and applies a transaction.
///
/// # Errors
/// The error of the first invalid operation. Nothing is written in that case.
pub(super) fn apply_txn(
    writer: &mut KvWriter<'_>,
    txn: &TxnRequest,
    reply: &mut ReplyBudget,
) -> Result<TxnResult, NoResponse> {
    let plan = TxnPlan::new(writer.view(), txn).map_err(RequestError::from)?;
    plan.validate(writer.view(), writer.grants())?;
    // Earlier operations have been written by now, and there is no rollback. Going on would leave half a transaction.
    let broken = |error| {
        NoResponse::fatal(&format_args!(
            "a transaction passed validation but failed while being applied: {error}"
        ))
    };
    let responses = plan.execute(writer, reply).map_err(broken)?;
    Ok(TxnResult {
        revision: writer.revision(),
        ..responses
    })
}

/// Serves a read-only transaction from a view, bypassing the log. The request must have passed
/// [`crate::check::txn`] and [`crate::check::txn_route`]. Large ranges are left pending.
///
/// # Errors
/// If a range asks for a compacted or future revision, or a value is corrupt.
pub fn read_txn(view: &View, txn: &TxnRequest) -> Result<TxnResult, RequestError> {
    let plan = TxnPlan::new(view, txn)?;
    plan.validate(view, &LeaseTable::new())?;
    let revision = view.current_revision();
    let mut responses = SmallList::default();
    let mut reply = ReplyBudget::new(true, usize::MAX);
    for step in &plan.steps {
        responses.push(match step {
            PlannedOp::Plain(Request::RequestRange(range)) if !reply.admit(view, range) => {
                TxnOpResult::PendingRange(Box::new(PendingRange::new(view, range.clone())))
            }
            PlannedOp::Plain(Request::RequestRange(range)) => {
                TxnOpResult::Range(Some(RangeResult {
                    revision,
                    reply: view.range(range)?,
                }))
            }
            _ => TxnOpResult::Empty,
        });
    }
    Ok(TxnResult {
        revision,
        succeeded: plan.succeeded,
        responses,
    })
}

pub(super) fn validate_operation(
    view: &View,
    grants: &LeaseTable,
    earlier: &PrecedingWrites<'_>,
    request: &Request,
) -> Result<(), RequestError> {
    match request {
        Request::RequestRange(range) => check_range_revision(view, range),
        Request::RequestPut(put) => {
            put::check_lease(grants, put)?;
            // The key must exist when the put runs, so the writes before it in the same transaction count.
            if put::requires_existing_key(put) && !earlier.key_exists_after_writes(view, put) {
                return Err(RequestError::KeyNotFound);
            }
            Ok(())
        }
        Request::RequestDeleteRange(_) | Request::RequestTxn(_) => Ok(()),
    }
}

/// Validates the revision of a range in a transaction. Unlike in a standalone range, negative revisions are
/// checked too.
///
/// Source: etcd v3.7.1, `server/etcdserver/txn/range.go` (`checkRange`).
fn check_range_revision(view: &View, range: &RangeRequest) -> Result<(), RequestError> {
    let (asked, current, compacted) = (
        range.revision,
        view.current_revision(),
        view.compact_revision(),
    );
    if asked > current {
        return Err(RequestError::FutureRevision { asked, current });
    }
    if asked != 0 && asked < compacted {
        return Err(RequestError::Compacted { asked, compacted });
    }
    Ok(())
}

/// Whether the comparison holds for every key in its range. An empty range is treated as a missing key.
///
/// # Errors
/// If a compared value is corrupt.
fn evaluate_compare(view: &View, compare: &Compare) -> Result<bool, SegmentDamage> {
    let by_value = compare.target == CompareTarget::Value as i32;
    // Fast path: a single key needs no index scan.
    if compare.range_end.is_empty() {
        if !by_value {
            return Ok(compare_metadata(
                compare,
                view.key_metadata(&compare.key).as_ref(),
            ));
        }
        let pair = view.get(&compare.key)?;
        return Ok(pair.is_some_and(|pair| compare_value(compare, &pair)));
    }
    let interval = Interval::from_wire(compare.key.clone(), compare.range_end.clone());
    let holds = compare_existing_keys(view, compare, &interval)?;
    Ok(holds.unwrap_or_else(|| compare_missing_key(compare)))
}

/// Whether the comparison holds for every key in `interval`; `None` if there is no key.
pub(super) fn compare_existing_keys(
    view: &View,
    compare: &Compare,
    interval: &Interval,
) -> Result<Option<bool>, SegmentDamage> {
    let mut pairs = view.live_keys(interval).peekable();
    if pairs.peek().is_none() {
        return Ok(None);
    }
    if compare.target == CompareTarget::Value as i32 {
        for pair in view.live_records(interval) {
            if !compare_value(compare, &pair?) {
                return Ok(Some(false));
            }
        }
        return Ok(Some(true));
    }
    Ok(Some(
        pairs.all(|(_, pair)| compare_metadata(compare, Some(&pair))),
    ))
}

pub(super) fn compare_missing_key(compare: &Compare) -> bool {
    // As in etcd, a missing key has no value to compare with, whereas its version, revisions and lease count as 0.
    compare.target != CompareTarget::Value as i32 && compare_metadata(compare, None)
}

fn compare_value(compare: &Compare, pair: &KvRecord) -> bool {
    let operand = match &compare.target_union {
        Some(TargetUnion::Value(operand)) => operand.as_ref(),
        _ => &[],
    };
    ordering_matches_operator(compare, pair.value().cmp(operand))
}

/// Evaluates a comparison on a key's metadata. An operand of the wrong type counts as zero; an unknown target
/// compares as equal.
fn compare_metadata(compare: &Compare, pair: Option<&ChangeMeta>) -> bool {
    let target = CompareTarget::try_from(compare.target);
    let stored = match target {
        Ok(CompareTarget::Version) => pair.map(ChangeMeta::version),
        Ok(CompareTarget::Create) => pair.map(ChangeMeta::create_revision),
        Ok(CompareTarget::Mod) => pair.map(|pair| pair.mod_revision().main),
        Ok(CompareTarget::Lease) => pair.map(|pair| pair.lease().0),
        Ok(CompareTarget::Value) | Err(_) => None,
    };
    let operand = match (target, &compare.target_union) {
        (Ok(CompareTarget::Version), Some(TargetUnion::Version(operand)))
        | (Ok(CompareTarget::Create), Some(TargetUnion::CreateRevision(operand)))
        | (Ok(CompareTarget::Mod), Some(TargetUnion::ModRevision(operand)))
        | (Ok(CompareTarget::Lease), Some(TargetUnion::Lease(operand))) => *operand,
        _ => 0,
    };
    ordering_matches_operator(compare, stored.unwrap_or(0).cmp(&operand))
}

/// An unknown comparison operator always matches.
fn ordering_matches_operator(compare: &Compare, order: Ordering) -> bool {
    match CompareResult::try_from(compare.result) {
        Ok(CompareResult::Equal) => order.is_eq(),
        Ok(CompareResult::NotEqual) => order.is_ne(),
        Ok(CompareResult::Greater) => order.is_gt(),
        Ok(CompareResult::Less) => order.is_lt(),
        Err(_) => true,
    }
}
