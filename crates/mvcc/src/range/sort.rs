//! Puts the pairs of a range into the requested order.

use kvorum_proto::etcdserverpb::range_request::SortTarget;
use kvorum_storage::segment::SegmentDamage;

use super::plan::{KeyAndChange, RangePlan};
use super::records::{QUEUED_RECORDS_MAX, RangeRecords};
use crate::record_log::RecordQueue;
use crate::{ChangeMeta, Interval, Revision, View};

/// Returns the records in the requested order, and the number of pairs fetched before applying the limit.
pub(super) fn read_sorted(
    view: &View,
    plan: &RangePlan,
    interval: &Interval,
    at: Revision,
) -> Result<(RangeRecords, usize), SegmentDamage> {
    let sort_key: fn(&ChangeMeta) -> i64 = match plan.target {
        SortTarget::Key => return RangeRecords::in_key_order(view, plan, interval, at),
        SortTarget::Value => return read_sorted_by_value(view, plan, interval, at),
        SortTarget::Version => ChangeMeta::version,
        SortTarget::Create => ChangeMeta::create_revision,
        SortTarget::Mod => |change| change.mod_revision().main,
    };
    let mut best = BestPairs::new(plan);
    plan.for_each_match(view, interval, at, |pair| {
        best.offer(sort_key(&pair.1), pair);
        Ok::<_, SegmentDamage>(())
    })?;
    best.into_records(view)
}

fn read_sorted_by_value<'v>(
    view: &'v View,
    plan: &'v RangePlan,
    interval: &'v Interval,
    at: Revision,
) -> Result<(RangeRecords, usize), SegmentDamage> {
    let (mut best, mut queue) = (BestPairs::new(plan), RecordQueue::default());
    // Values are read in batches, so that the disk can work ahead.
    let mut offer_batch = |batch: &mut Vec<KeyAndChange<'v>>| {
        for (_, change) in &*batch {
            queue.push(view.log.locate(change));
        }
        for (pair, record) in batch.drain(..).zip(&mut queue) {
            best.offer(record?.value_bytes(), pair);
        }
        Ok::<_, SegmentDamage>(())
    };
    let mut batch = Vec::new();
    plan.for_each_match(view, interval, at, |pair| {
        batch.push(pair);
        match batch.len() {
            QUEUED_RECORDS_MAX => offer_batch(&mut batch),
            _ => Ok(()),
        }
    })?;
    offer_batch(&mut batch)?;
    best.into_records(view)
}

/// Selects the first `limit` pairs by a sort key, holding at most twice as many. Ties stay in the order offered.
struct BestPairs<'v, K> {
    plan: &'v RangePlan,
    pairs: Vec<(K, KeyAndChange<'v>)>,
    offered: usize,
}

impl<'v, K: Ord> BestPairs<'v, K> {
    fn new(plan: &'v RangePlan) -> Self {
        Self {
            plan,
            pairs: Vec::new(),
            offered: 0,
        }
    }

    fn offer(&mut self, key: K, pair: KeyAndChange<'v>) {
        let has_dropped_pairs = self.offered > self.pairs.len();
        self.offered += 1;
        if has_dropped_pairs {
            let (worst, _) = &self.pairs[self.plan.limit - 1];
            let is_better = if self.plan.descending {
                key > *worst
            } else {
                key < *worst
            };
            if !is_better {
                return;
            }
        }
        self.pairs.push((key, pair));
        if self.pairs.len() / 2 == self.plan.limit {
            self.sort_and_apply_limit();
        }
    }

    fn sort_and_apply_limit(&mut self) {
        if self.plan.descending {
            self.pairs.sort_by(|(a, _), (b, _)| b.cmp(a));
        } else {
            self.pairs.sort_by(|(a, _), (b, _)| a.cmp(b));
        }
        self.pairs.truncate(self.plan.limit);
    }

    fn into_records(mut self, view: &View) -> Result<(RangeRecords, usize), SegmentDamage> {
        self.sort_and_apply_limit();
        let pairs = self.pairs.iter().map(|(_, pair)| pair);
        let records = RangeRecords::collect(view, self.plan.content, pairs)?;
        Ok((records, self.offered))
    }
}
