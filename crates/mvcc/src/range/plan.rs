//! Decides which keys a range request visits, and which of them match.

use std::ops::RangeInclusive;

use kvorum_proto::etcdserverpb::RangeRequest;
use kvorum_proto::etcdserverpb::range_request::{SortOrder, SortTarget};

use crate::btree::KeyRef;
use crate::index::KeyHistory;
use crate::interval::IntervalEnd;
use crate::{ChangeMeta, Interval, Revision, View};

/// A key and the change visible at the read revision.
pub(super) type KeyAndChange<'a> = (KeyRef<'a>, ChangeMeta);

/// The fields of each pair that the response includes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum ReturnedFields {
    Full,
    /// Includes the lease, as in etcd up to 3.6. etcd 3.7 leaves it out unless it sorts by value.
    WithoutValue,
}

/// The execution plan of a range request.
#[derive(Clone, Debug)]
pub(super) struct RangePlan {
    pub(super) target: SortTarget,
    pub(super) descending: bool,
    pub(super) filtered: bool,
    mod_revisions: RangeInclusive<i64>,
    create_revisions: RangeInclusive<i64>,
    /// Maximum number of pairs to return; `usize::MAX` for no limit.
    pub(super) limit: usize,
    /// Maximum number of pairs to fetch; `usize::MAX` for all.
    pub(super) fetch_max: usize,
    pub(super) content: ReturnedFields,
    /// Whether a long list may keep a cursor, which saves memory but visits its keys twice.
    pub(super) allows_cursor: bool,
}

impl RangePlan {
    pub(super) fn new(request: &RangeRequest) -> Self {
        let target = SortTarget::try_from(request.sort_target).unwrap_or_default();
        let order = SortOrder::try_from(request.sort_order).unwrap_or_default();
        let filtered = has_revision_filter(request);
        let limit = match usize::try_from(request.limit) {
            Ok(0) | Err(_) => usize::MAX,
            Ok(limit) => limit,
        };
        // The index scan can stop after limit + 1 pairs if they are sorted by key, or if the request has no
        // sort order and no revision filter. Only pairs that pass the filter count.
        let ends_early = target == SortTarget::Key || (order == SortOrder::None && !filtered);
        let fetch_max = if ends_early {
            limit.saturating_add(1)
        } else {
            usize::MAX
        };
        let content = match request.keys_only {
            true => ReturnedFields::WithoutValue,
            false => ReturnedFields::Full,
        };
        // A bound of 0 disables its filter.
        let between = |min, max| min..=if max == 0 { i64::MAX } else { max };
        RangePlan {
            target,
            descending: order == SortOrder::Descend,
            filtered,
            mod_revisions: between(request.min_mod_revision, request.max_mod_revision),
            create_revisions: between(request.min_create_revision, request.max_create_revision),
            limit,
            fetch_max,
            content,
            allows_cursor: true,
        }
    }

    /// Visits up to `fetch_max` matching pairs in key order, until `visit` fails.
    pub(super) fn for_each_match<'v, E>(
        &self,
        view: &'v View,
        interval: &'v Interval,
        at: Revision,
        mut visit: impl FnMut(KeyAndChange<'v>) -> Result<(), E>,
    ) -> Result<(), E> {
        self.for_each_key(view, interval, at, |pair| pair.map_or(Ok(()), &mut visit))
    }

    /// Like [`RangePlan::for_each_match`], but also passes `None` for each key that it skips.
    pub(super) fn for_each_key<'v, E>(
        &self,
        view: &'v View,
        interval: &'v Interval,
        at: Revision,
        visit: impl FnMut(Option<KeyAndChange<'v>>) -> Result<(), E>,
    ) -> Result<(), E> {
        if interval.end == IntervalEnd::Single {
            let key = KeyRef::from_slice(&interval.start);
            let history = view.index.history(&interval.start);
            self.scan(history.map(|history| (key, history)), at, visit)
        } else if self.target == SortTarget::Key && self.descending {
            self.scan(view.index.iter_descending(interval), at, visit)
        } else {
            self.scan(view.index.iter_ascending(interval), at, visit)
        }
    }

    fn scan<'v, E>(
        &self,
        keys: impl IntoIterator<Item = (KeyRef<'v>, &'v KeyHistory)>,
        at: Revision,
        mut visit: impl FnMut(Option<KeyAndChange<'v>>) -> Result<(), E>,
    ) -> Result<(), E> {
        let mut fetched = 0;
        for (key, history) in keys {
            let change = history.live_as_of(at).filter(|it| self.passes_filters(it));
            visit(change.map(|change| (key, change)))?;
            fetched += usize::from(change.is_some());
            if fetched == self.fetch_max {
                break;
            }
        }
        Ok(())
    }

    fn passes_filters(&self, change: &ChangeMeta) -> bool {
        !self.filtered
            || (self.mod_revisions.contains(&change.mod_revision().main)
                && self.create_revisions.contains(&change.create_revision()))
    }
}

fn has_revision_filter(request: &RangeRequest) -> bool {
    request.min_mod_revision != 0
        || request.max_mod_revision != 0
        || request.min_create_revision != 0
        || request.max_create_revision != 0
}
