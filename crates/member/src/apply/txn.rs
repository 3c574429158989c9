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

use kvorum_mvcc::{Change, Few, Interval, Record, View};
use kvorum_proto::etcdserverpb::compare::{CompareResult, CompareTarget, TargetUnion};
use kvorum_proto::etcdserverpb::request_op::Request;
use kvorum_proto::etcdserverpb::{Compare, RangeRequest, RequestOp, TxnRequest};

use kvorum_storage::segment::Damage;

use super::earlier::Earlier;
use super::machine::Refused;
use super::response::{Operation, Range, Txn};
use super::writer::Writer;
use super::{RequestError, Response, delete_range, put};
use crate::lease::Grants;

/// A transaction whose comparisons have been evaluated.
#[derive(Debug)]
struct Plan<'a> {
    succeeded: bool,
    steps: Few<Step<'a>>,
}

/// An operation of the branch that is taken.
#[derive(Debug)]
enum Step<'a> {
    Plain(&'a Request),
    Nested(Box<Plan<'a>>),
    Empty,
}

impl<'a> Plan<'a> {
    /// Evaluates all comparisons.
    ///
    /// # Errors
    /// If a compared value is corrupt.
    fn new(view: &View, txn: &'a TxnRequest) -> Result<Self, Damage> {
        let mut succeeded = true;
        for compare in &txn.compare {
            succeeded = succeeded && holds(view, compare)?;
        }
        let branch = if succeeded {
            &txn.success
        } else {
            &txn.failure
        };
        let step = |operation: &'a RequestOp| {
            Ok(match &operation.request {
                Some(Request::RequestTxn(nested)) => {
                    Step::Nested(Box::new(Self::new(view, nested)?))
                }
                Some(request) => Step::Plain(request),
                None => Step::Empty,
            })
        };
        Ok(Self {
            succeeded,
            steps: branch.iter().map(step).collect::<Result<_, Damage>>()?,
        })
    }

    /// Checks every operation against the state before the transaction.
    ///
    /// # Errors
    /// The error of the first invalid operation.
    fn check(&self, view: &View, grants: &Grants) -> Result<(), RequestError> {
        let mut earlier = Earlier::default();
        // Fast path: most transactions have one operation, so there are no writes to track.
        if let [Step::Plain(request)] = &*self.steps {
            return check_plain(view, grants, &earlier, request);
        }
        self.check_after(view, grants, &mut earlier)
    }

    /// `earlier` holds the writes that execute before this plan.
    fn check_after(
        &self,
        view: &View,
        grants: &Grants,
        earlier: &mut Earlier<'a>,
    ) -> Result<(), RequestError> {
        for step in &self.steps {
            match step {
                Step::Plain(request) => {
                    check_plain(view, grants, earlier, request)?;
                    earlier.push(request);
                }
                Step::Nested(plan) => plan.check_after(view, grants, earlier)?,
                Step::Empty => {}
            }
        }
        Ok(())
    }

    /// Executes a validated plan. The result has revision 0, as for a nested transaction.
    ///
    /// # Errors
    /// Only on corruption or a violated invariant.
    fn execute(&self, writer: &mut Writer<'_>, needs_reply: bool) -> Result<Txn, RequestError> {
        let mut responses = Few::default();
        for step in &self.steps {
            responses.push(match step {
                Step::Plain(Request::RequestRange(_)) if !needs_reply => Operation::Range(None),
                Step::Plain(Request::RequestRange(range)) => {
                    let reply = writer.txn().range(range)?;
                    Operation::Range(Some(Range {
                        revision: writer.revision(),
                        reply,
                    }))
                }
                Step::Plain(Request::RequestPut(put)) => Operation::Put(put::execute(writer, put)?),
                Step::Plain(Request::RequestDeleteRange(delete)) => {
                    Operation::DeleteRange(delete_range::execute(writer, delete)?)
                }
                Step::Nested(plan) => {
                    Operation::Txn(Box::new(plan.execute(writer, needs_reply)?))
                }
                Step::Plain(Request::RequestTxn(_)) | Step::Empty => Operation::Empty,
            });
        }
        Ok(Txn {
            revision: 0,
            succeeded: self.succeeded,
            responses,
        })
    }
}

/// Validates and applies a transaction. Ranges are skipped unless `needs_reply` is set.
///
/// # Errors
/// The error of the first invalid operation. Nothing is written in that case.
pub(super) fn execute(
    writer: &mut Writer<'_>,
    txn: &TxnRequest,
    needs_reply: bool,
) -> Result<Txn, Refused> {
    let plan = Plan::new(writer.view(), txn).map_err(RequestError::from)?;
    plan.check(writer.view(), writer.grants())?;
    let broken = |error| Refused::broken(&format_args!("transaction failed after validation: {error}"));
    let responses = plan.execute(writer, needs_reply).map_err(broken)?;
    Ok(Txn {
        revision: writer.revision(),
        ..responses
    })
}

/// Serves a read-only transaction from a view, bypassing the log. The request must have passed
/// [`crate::check::txn`] and [`crate::check::txn_route`].
///
/// # Errors
/// If a range asks for a compacted or future revision, or a value is corrupt.
pub fn read(view: &View, txn: &TxnRequest) -> Result<Txn, RequestError> {
    let plan = Plan::new(view, txn)?;
    plan.check(view, &Grants::new())?;
    let revision = view.current_revision();
    let mut responses = Few::default();
    for step in &plan.steps {
        responses.push(match step {
            Step::Plain(Request::RequestRange(range)) => Operation::Range(Some(Range {
                revision,
                reply: view.range(range)?,
            })),
            _ => Operation::Empty,
        });
    }
    Ok(Txn {
        revision,
        succeeded: plan.succeeded,
        responses,
    })
}

fn check_plain(
    view: &View,
    grants: &Grants,
    earlier: &Earlier<'_>,
    request: &Request,
) -> Result<(), RequestError> {
    match request {
        Request::RequestRange(range) => check_range(view, range),
        Request::RequestPut(put) => {
            put::check_lease(grants, put)?;
            if put::keeps_something(put) && !earlier.has_pair(view, put) {
                return Err(RequestError::KeyNotFound);
            }
            Ok(())
        }
        Request::RequestDeleteRange(_) | Request::RequestTxn(_) => Ok(()),
    }
}

/// Unlike a standalone range, this also checks negative revisions.
fn check_range(view: &View, range: &RangeRequest) -> Result<(), RequestError> {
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
fn holds(view: &View, compare: &Compare) -> Result<bool, Damage> {
    let by_value = compare.target == CompareTarget::Value as i32;
    // Fast path: a single key needs no index scan.
    if compare.range_end.is_empty() {
        if !by_value {
            return Ok(relation(compare, view.change(&compare.key).as_ref()));
        }
        let pair = view.get(&compare.key)?;
        return Ok(pair.is_some_and(|pair| value_relation(compare, &pair)));
    }
    let interval = Interval::from_wire(compare.key.clone(), compare.range_end.clone());
    let mut pairs = view.live_changes(&interval).peekable();
    if pairs.peek().is_none() {
        return Ok(!by_value && relation(compare, None));
    }
    if by_value {
        for pair in view.live(&interval) {
            if !value_relation(compare, &pair?) {
                return Ok(false);
            }
        }
        return Ok(true);
    }
    Ok(pairs.all(|(_, pair)| relation(compare, Some(&pair))))
}

fn value_relation(compare: &Compare, pair: &Record) -> bool {
    let operand = match &compare.target_union {
        Some(TargetUnion::Value(operand)) => operand.as_ref(),
        _ => &[],
    };
    is_as_asked(compare, pair.value().cmp(operand))
}

/// An operand of the wrong type counts as zero; an unknown target compares as equal.
fn relation(compare: &Compare, pair: Option<&Change>) -> bool {
    let union = compare.target_union.as_ref();
    let number = |stored: Option<i64>, operand: Option<i64>| {
        stored.unwrap_or_default().cmp(&operand.unwrap_or_default())
    };
    let order = match CompareTarget::try_from(compare.target) {
        Ok(CompareTarget::Version) => {
            let operand = union.and_then(|operand| match operand {
                TargetUnion::Version(operand) => Some(*operand),
                _ => None,
            });
            number(pair.map(Change::version), operand)
        }
        Ok(CompareTarget::Create) => {
            let operand = union.and_then(|operand| match operand {
                TargetUnion::CreateRevision(operand) => Some(*operand),
                _ => None,
            });
            number(pair.map(Change::create_revision), operand)
        }
        Ok(CompareTarget::Mod) => {
            let operand = union.and_then(|operand| match operand {
                TargetUnion::ModRevision(operand) => Some(*operand),
                _ => None,
            });
            number(pair.map(|pair| pair.mod_revision().main), operand)
        }
        Ok(CompareTarget::Lease) => {
            let operand = union.and_then(|operand| match operand {
                TargetUnion::Lease(operand) => Some(*operand),
                _ => None,
            });
            number(pair.map(|pair| pair.lease().0), operand)
        }
        Ok(CompareTarget::Value) | Err(_) => Ordering::Equal,
    };
    is_as_asked(compare, order)
}

/// An unknown operator always matches.
fn is_as_asked(compare: &Compare, order: Ordering) -> bool {
    match CompareResult::try_from(compare.result) {
        Ok(CompareResult::Equal) => order.is_eq(),
        Ok(CompareResult::NotEqual) => order.is_ne(),
        Ok(CompareResult::Greater) => order.is_gt(),
        Ok(CompareResult::Less) => order.is_lt(),
        Err(_) => true,
    }
}

impl From<Txn> for Response {
    fn from(txn: Txn) -> Self {
        Self::Txn(txn)
    }
}
