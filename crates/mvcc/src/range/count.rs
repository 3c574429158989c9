//! Counts the keys in a range without visiting them all.

use kvorum_storage::segment::SegmentDamage;

use crate::interval::IntervalEnd;
use crate::{Interval, Revision, View};

/// Number of keys in an interval at a readable revision.
///
/// The index has the count at the newest revision. For an older one, as in a paginated list during writes,
/// that count is adjusted by the changes since. The interval is scanned only if it has fewer keys than there
/// are such changes.
///
/// # Errors
///
/// [`SegmentDamage`] if a segment is corrupt.
pub(super) fn count_keys(
    view: &View,
    interval: &Interval,
    revision: i64,
) -> Result<i64, SegmentDamage> {
    if interval.end == IntervalEnd::Single {
        let history = view.index.history(&interval.start);
        let live = history.and_then(|it| it.live_as_of(view.read_point(revision)));
        return Ok(i64::from(live.is_some()));
    }
    if revision == view.current {
        return Ok(view.index.count_live(interval));
    }
    if view.log.count_records_above_revision(revision)
        < view.index.count_including_deleted(interval)
    {
        return count_by_undoing_changes(view, interval, revision);
    }
    let live = view
        .index
        .iter_ascending(interval)
        .filter(|(_, history)| history.live_at(revision).is_some());
    Ok(live.count() as i64)
}

/// Counts keys at a past revision by undoing later changes, starting from the current count. The record log
/// has all those changes, and each key is considered once, at its newest change.
fn count_by_undoing_changes(
    view: &View,
    interval: &Interval,
    revision: i64,
) -> Result<i64, SegmentDamage> {
    let mut count = view.index.count_live(interval);
    for change in view.log.iter_from(Revision::start_of(revision + 1)) {
        let change = change?;
        if !interval.contains(change.key()) {
            continue;
        }
        let history = view.index.history(change.key());
        let history =
            history.expect("a key changed after an uncompacted revision must be in the index");
        let newest = history.floor(view.read_point(view.current));
        if newest.is_some_and(|newest| newest.mod_revision() == change.mod_revision()) {
            count += i64::from(history.live_at(revision).is_some());
            count -= i64::from(!change.is_tombstone());
        }
    }
    Ok(count)
}
