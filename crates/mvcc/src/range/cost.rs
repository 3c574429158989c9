//! Estimates the work and memory of a read from the index, before it runs.
//!
//! The unit of *cost* is one key visited or one KiB read.

use kvorum_proto::etcdserverpb::RangeRequest;
use kvorum_proto::etcdserverpb::range_request::SortTarget;

use super::plan::{RangePlan, ReturnedFields};
use super::records::QUEUED_RECORDS_MAX;
use crate::{Interval, IntervalEnd, View};

/// A read up to this cost may run on a thread that has other duties.
pub const LIGHT_READ_COST_MAX: usize = 1000;

/// Memory per record that a reply holds, and per pair in a sort, with spare capacity.
const HELD_RECORD_BYTES: usize = 96;
const SORTED_PAIR_BYTES: usize = 192;

/// The cost of visiting `keys` keys and reading `bytes` bytes.
pub fn read_cost(keys: usize, bytes: usize) -> usize {
    keys + (bytes >> 10)
}

/// The result of [`View::split_by_cost`].
#[derive(Debug)]
pub struct IntervalSplit {
    /// The first part of the interval.
    pub head: Interval,
    /// The cost of scanning `head`.
    pub cost: usize,
    /// The remaining part, if it has keys.
    pub tail: Option<Interval>,
}

impl View {
    /// The cost of a range request; 0 if its revision cannot be read. Counting stops once the cost exceeds `cap`.
    pub fn range_cost(&self, request: &RangeRequest, cap: usize) -> usize {
        let Ok(revision) = self.resolve_read_revision(request.revision) else {
            return 0;
        };
        let interval = Interval::from_wire(request.key.clone(), request.range_end.clone());
        let keys = self.indexed_keys_in(&interval);
        // An older revision is counted by visiting the keys or the changes since, whichever takes less time.
        let mut visited = match revision == self.current {
            true => 0,
            false => keys.min(self.log.count_records_above_revision(revision) as usize),
        };
        if request.count_only {
            return visited + 1;
        }
        let plan = RangePlan::new(request);
        if keys.min(plan.fetch_max) > cap {
            return visited + keys.min(plan.fetch_max);
        }
        let (fields, read_max) = match plan.target {
            SortTarget::Value => (ReturnedFields::Full, usize::MAX),
            _ => (plan.content, plan.limit),
        };
        let (mut bytes, mut largest, mut cost) = (0, 0, visited + 1);
        _ = plan.for_each_key(self, &interval, self.read_point(revision), |pair| {
            let size = pair.map_or(0, |pair| fields.response_bytes(&pair));
            (visited, bytes, largest) = (visited + 1, bytes + size, size.max(largest));
            cost = read_cost(visited, bytes.min(read_max.saturating_mul(largest)));
            if cost > cap { Err(()) } else { Ok(()) }
        });
        cost
    }

    /// Estimates the peak heap memory, in bytes, for evaluating a range request and holding its
    /// [`LazyRangeReply`](super::LazyRangeReply). Values stay in the store and do not count.
    pub fn range_memory(&self, request: &RangeRequest) -> usize {
        if request.count_only {
            return 0;
        }
        let interval = Interval::from_wire(request.key.clone(), request.range_end.clone());
        let (plan, keys) = (RangePlan::new(request), self.indexed_keys_in(&interval));
        let returned = keys.min(plan.limit);
        let sorted = match plan.target {
            SortTarget::Key => return returned.min(2 * QUEUED_RECORDS_MAX) * HELD_RECORD_BYTES,
            SortTarget::Value => keys.min(2 * returned + QUEUED_RECORDS_MAX),
            _ => keys.min(2 * returned),
        };
        sorted * SORTED_PAIR_BYTES + returned * HELD_RECORD_BYTES
    }

    /// The number of keys that a scan of `interval` visits, including deleted ones that still have history.
    pub fn indexed_keys_in(&self, interval: &Interval) -> usize {
        match interval.end {
            IntervalEnd::Single => 1,
            _ => self.index.count_including_deleted(interval) as usize,
        }
    }

    /// Splits an interval where the cost of scanning it reaches `cost_max`, but not before its first key.
    pub fn split_by_cost(
        &self,
        interval: &Interval,
        cost_max: usize,
        reads_values: bool,
    ) -> IntervalSplit {
        let (mut head, mut tail, mut cost) = (interval.clone(), None, 0);
        for (key, history) in self.index.iter_ascending(interval) {
            if cost >= cost_max.max(1) {
                let start = key.to_bytes();
                let end = std::mem::replace(&mut head.end, IntervalEnd::Before(start.clone()));
                tail = Some(Interval { start, end });
                break;
            }
            let read = reads_values
                .then(|| history.live_at(self.current))
                .flatten();
            cost += read_cost(1, read.map_or(key.len(), |it| it.stored_bytes() as usize));
        }
        IntervalSplit { head, cost, tail }
    }
}
