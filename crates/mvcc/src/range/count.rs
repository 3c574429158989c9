//! Counts the keys in a range without visiting them all.

use kvorum_storage::segment::SegmentDamage;

use crate::interval::IntervalEnd;
use crate::{Interval, Revision, STORE_BASE_BYTES, View};

/// A scan passes this many keys in the time that it takes to read one change and to look up its key.
/// Tiny in tests, so that their short histories take both ways.
const KEYS_PER_CHANGE: i64 = if cfg!(test) { 1 } else { 32 };

/// It passes one more in the time that it takes to verify this much of the change's record.
const RECORD_BYTES_PER_KEY: u64 = 128;

/// Number of keys in an interval at a readable revision.
///
/// The index has the count at the newest revision. For an older one, as in a paginated list during writes,
/// that count is adjusted by the changes since. The interval is scanned instead if that takes less time.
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
    let record_bytes =
        view.sizes.in_use_bytes.saturating_sub(STORE_BASE_BYTES) / view.index.totals.changes.max(1);
    let keys_per_change = KEYS_PER_CHANGE + (record_bytes / RECORD_BYTES_PER_KEY) as i64;
    let changes = view.log.count_records_above_revision(revision);
    if changes.saturating_mul(keys_per_change) < view.index.count_including_deleted(interval) {
        return count_by_undoing_changes(view, interval, revision);
    }
    Ok(view.index.count_live_at(interval, revision))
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
            count += i64::from(history.is_live_at(revision));
            count -= i64::from(!change.is_tombstone());
        }
    }
    Ok(count)
}
