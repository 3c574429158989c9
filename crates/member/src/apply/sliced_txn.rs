//! A transaction that can pause after any key. It makes the three passes of [`super::txn`], with stacks in place of
//! recursion.

use std::collections::VecDeque;

use kvorum_mvcc::{Interval, SmallList, View};
use kvorum_proto::etcdserverpb::compare::CompareTarget;
use kvorum_proto::etcdserverpb::request_op::Request;
use kvorum_proto::etcdserverpb::{RequestOp, TxnRequest};

use super::preceding_writes::PrecedingWrites;
use super::reply_budget::ReplyBudget;
use super::response::{DeleteRangeResult, TxnOpResult, TxnResult};
use super::writer::KvWriter;
use super::{RequestError, delete_range, request_cost, txn};

#[derive(Debug)]
pub(super) struct SlicedTxn {
    /// The steps that the first pass has not reached, last one first.
    unplanned: Vec<TxnStep>,
    comparing: CompareProgress,
    /// The steps of the selected branches that are not executed yet.
    planned: VecDeque<TxnStep>,
    /// The results of the transactions that have begun, outermost first.
    open: Vec<TxnResult>,
    reply: ReplyBudget,
    /// The cost that the current slice may still spend.
    cost_left: usize,
}

#[derive(Debug)]
enum TxnStep {
    Begin {
        succeeded: bool,
    },
    Operation(Option<Request>),
    /// The remaining keys of a delete, and its result so far.
    Deleting(Interval, DeleteRangeResult),
    End,
}

/// How far the comparisons of one transaction have come.
#[derive(Debug, Default)]
struct CompareProgress {
    /// The number of comparisons that hold.
    passed: usize,
    /// The remaining keys of the next comparison, once it has started.
    rest: Option<Interval>,
    has_found_key: bool,
}

impl SlicedTxn {
    pub(super) fn new(txn: TxnRequest, reply: ReplyBudget) -> Self {
        Self {
            unplanned: vec![TxnStep::Operation(Some(Request::RequestTxn(txn)))],
            comparing: CompareProgress::default(),
            planned: VecDeque::new(),
            open: Vec::new(),
            reply,
            cost_left: 0,
        }
    }

    /// Runs one slice. Returns the result after the last one.
    ///
    /// # Errors
    /// The error of the first invalid operation, before anything is written; or `Damaged`.
    pub(super) fn run_slice(
        &mut self,
        writer: &mut KvWriter<'_>,
        cost_max: usize,
    ) -> Result<Option<TxnResult>, RequestError> {
        self.cost_left = cost_max;
        while self.cost_left > 0 {
            // Every step costs something, so that a long series of cheap ones also ends the slice.
            self.spend(1);
            if let Some(step) = self.unplanned.pop() {
                self.plan(writer.view(), step)?;
                if self.unplanned.is_empty() {
                    // All comparisons are done and nothing is written yet, so this is the last moment at which the
                    // request can be rejected.
                    self.validate(writer)?;
                }
            } else if let Some(result) = self.execute_next_step(writer)? {
                match (self.open.last_mut(), result) {
                    (Some(txn), result) => txn.responses.push(result),
                    (None, TxnOpResult::Txn(txn)) => {
                        let revision = writer.revision();
                        return Ok(Some(TxnResult { revision, ..*txn }));
                    }
                    (None, _) => unreachable!("every operation must be inside a transaction"),
                }
            }
        }
        Ok(None)
    }

    fn spend(&mut self, cost: usize) {
        self.cost_left = self.cost_left.saturating_sub(cost);
    }

    fn plan(&mut self, view: &View, step: TxnStep) -> Result<(), RequestError> {
        let TxnStep::Operation(Some(Request::RequestTxn(txn))) = step else {
            self.planned.push_back(step);
            return Ok(());
        };
        let Some(succeeded) = self.compare_next_keys(view, &txn)? else {
            // The comparisons are unfinished, so the transaction goes back on the stack. `comparing` remembers where
            // they stand.
            self.unplanned
                .push(TxnStep::Operation(Some(Request::RequestTxn(txn))));
            return Ok(());
        };
        self.comparing = CompareProgress::default();
        self.planned.push_back(TxnStep::Begin { succeeded });
        self.unplanned.push(TxnStep::End);
        let branch = if succeeded { txn.success } else { txn.failure };
        let step = |RequestOp { request }| TxnStep::Operation(request);
        self.unplanned.extend(branch.into_iter().rev().map(step));
        Ok(())
    }

    /// Returns whether all comparisons hold, once that is known.
    fn compare_next_keys(
        &mut self,
        view: &View,
        txn: &TxnRequest,
    ) -> Result<Option<bool>, RequestError> {
        let Some(compare) = txn.compare.get(self.comparing.passed) else {
            return Ok(Some(true));
        };
        let whole = || Interval::from_wire(compare.key.clone(), compare.range_end.clone());
        let rest = self.comparing.rest.take().unwrap_or_else(whole);
        let by_value = compare.target == CompareTarget::Value as i32;
        let split = view.split_by_cost(&rest, self.cost_left, by_value);
        self.spend(split.cost);
        let progress = &mut self.comparing;
        match txn::compare_existing_keys(view, compare, &split.head)? {
            Some(false) => return Ok(Some(false)),
            Some(true) => progress.has_found_key = true,
            None => {}
        }
        progress.rest = split.tail;
        if progress.rest.is_none() {
            // Only now is it known that no part of the range had a key, in which case the rule for a missing key
            // decides.
            if !std::mem::take(&mut progress.has_found_key) && !txn::compare_missing_key(compare) {
                return Ok(Some(false));
            }
            progress.passed += 1;
        }
        Ok(None)
    }

    fn validate(&self, writer: &KvWriter<'_>) -> Result<(), RequestError> {
        let mut earlier = PrecedingWrites::default();
        for step in &self.planned {
            if let TxnStep::Operation(Some(request)) = step {
                txn::validate_operation(writer.view(), writer.grants(), &earlier, request)?;
                earlier.push(request);
            }
        }
        Ok(())
    }

    /// Returns the result of the operation that the step completes, if any.
    fn execute_next_step(
        &mut self,
        writer: &mut KvWriter<'_>,
    ) -> Result<Option<TxnOpResult>, RequestError> {
        let step = self.planned.pop_front();
        Ok(
            match step.expect("a finished transaction must not run again") {
                TxnStep::Begin { succeeded } => {
                    self.open.push(TxnResult {
                        revision: 0,
                        succeeded,
                        responses: SmallList::default(),
                    });
                    None
                }
                TxnStep::Operation(Some(Request::RequestDeleteRange(delete))) => {
                    let (keys, result) =
                        delete_range::begin_delete(writer, &delete, &mut self.reply)?;
                    self.planned.push_front(TxnStep::Deleting(keys, result));
                    None
                }
                TxnStep::Deleting(keys, mut result) => {
                    let split = writer.view().split_by_cost(&keys, self.cost_left, false);
                    self.spend(split.cost);
                    delete_range::delete_keys(writer, &split.head, &mut result);
                    let Some(rest) = split.tail else {
                        return Ok(Some(TxnOpResult::DeleteRange(result)));
                    };
                    self.planned.push_front(TxnStep::Deleting(rest, result));
                    None
                }
                TxnStep::Operation(Some(request)) => {
                    if let Request::RequestPut(put) = &request {
                        self.spend(request_cost::put_cost(writer.view(), put));
                    }
                    Some(txn::execute_operation(writer, &request, &mut self.reply)?)
                }
                TxnStep::Operation(None) => Some(TxnOpResult::Empty),
                TxnStep::End => self.open.pop().map(|txn| TxnOpResult::Txn(Box::new(txn))),
            },
        )
    }
}
