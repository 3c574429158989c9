//! Lists every write in a continuous backup, whatever the cluster has compacted since.
//!
//! A log entry does not say what it has changed: a transaction may fail, and a lease may delete keys. So the log is
//! replayed, and the changes are taken from the states on the way. Each base begins one part, and the newest part is
//! replayed first, so a question about the last hour does not read the last week.

use std::error::Error;
use std::time::Duration;

use kvorum_backup::format::Record;
use kvorum_backup::{Catalog, Position, ReplayObserver, Target, WallTime};
use kvorum_cli::{CommandError, ParsedArgs};
use kvorum_member::apply::Apply;
use kvorum_mvcc::{Interval, Revision, View};

use super::changes::{ChangeQuery, ChangeSink, SavedReach, list_state, with_previous};
use super::wall_time;
use crate::run::{open_and_list, read_identities, replay, select_history};
use crate::scratch::temporary_scratch;

/// A member that was down or cut off stamps an entry late. Beyond this doubt, we show no time rather than a wrong one.
const LATENESS_MAX: Duration = Duration::from_secs(2);

pub(super) fn list(
    url: &[u8],
    query: &ChangeQuery<'_>,
    line: &ParsedArgs,
    sink: &mut dyn ChangeSink,
) -> Result<SavedReach, CommandError> {
    let mut target = match query.up_to {
        0 => Target::Latest,
        revision => Target::Revision(revision),
    };
    let (reader, mut catalog) = open_and_list(url, read_identities(line)?)?;
    select_history(&mut catalog, &reader, target, line)?;
    let scratch = temporary_scratch()?;
    let since = query.since.map(wall_time);
    let mut observer = Observer {
        query,
        interval: query.interval(),
        since,
        sink,
        base: None,
        seen: 0,
    };
    let mut reach = SavedReach::default();
    loop {
        let base = replay(&catalog, &reader, target, &scratch, Some(&mut observer))?.base;
        if !observer.sink.finish_part() || since.is_some_and(|since| base.time <= since) {
            return Ok(reach);
        }
        let Some(earlier) = newest_state_from_older_base(&catalog, base) else {
            return finish_with_oldest_base(observer, base, reach);
        };
        if earlier.revision < base.revision {
            reach.gaps.push(format!(
                "The backup lacks the writes after revision {} ({}), up to revision {} ({}).",
                earlier.revision, earlier.time, base.revision, base.time
            ));
        }
        target = Target::Revision(earlier.revision.min(base.revision));
    }
}

/// The end of the longest log that continues a base from before `base`.
fn newest_state_from_older_base(catalog: &Catalog, base: Position) -> Option<Position> {
    let spans = catalog.values().flat_map(|chain| chain.spans());
    let older = spans.filter(|span| span.from.revision < base.revision);
    older.map(|span| span.to).max_by_key(|end| end.revision)
}

/// The oldest base still has the history that the cluster had not compacted, but no times for it.
fn finish_with_oldest_base(
    observer: Observer<'_>,
    base: Position,
    mut reach: SavedReach,
) -> Result<SavedReach, CommandError> {
    let Some(view) = observer.base.filter(|_| base.revision > 1) else {
        return Ok(reach);
    };
    if observer.since.is_some() {
        reach.gaps.push(format!(
            "The backup begins at {}. For older changes, use --rev {} without --since.",
            base.time, base.revision
        ));
        return Ok(reach);
    }
    let listed = list_state(&view, observer.query, base.revision, observer.sink);
    listed.map_err(|damage| CommandError::error(damage.to_string()))?;
    observer.sink.finish_part();
    reach.compacted = view.compact_revision().max(0);
    Ok(reach)
}

struct Observer<'a> {
    query: &'a ChangeQuery<'a>,
    interval: Interval,
    since: Option<WallTime>,
    sink: &'a mut dyn ChangeSink,
    /// The state that the current replay has begun with.
    base: Option<View>,
    /// The newest revision whose changes were taken.
    seen: i64,
}

impl ReplayObserver for Observer<'_> {
    fn begin(&mut self, base: &Apply) {
        self.sink.discard_part();
        let view = base.read_view().keys;
        (self.seen, self.base) = (view.current_revision(), Some(view));
    }

    fn applied(&mut self, state: &Apply, records: &[Record]) -> Result<(), Box<dyn Error>> {
        let view = state.read_view().keys;
        let first = std::mem::replace(&mut self.seen, view.current_revision()) + 1;
        for kept in view.kept_changes_from(Revision::start_of(first)) {
            let (record, change) = kept?;
            let (key, revision) = (record.key(), change.mod_revision().main);
            if !self.interval.contains(key) || !(self.query.accepts)(key, change.is_tombstone()) {
                continue;
            }
            let entry = records.get(records.partition_point(|it| it.applied.revision < revision));
            let stamp = entry.ok_or("a revision has no log entry")?.stamp;
            // A stamp is never early, so this misses no change from after that time.
            if self.since.is_none_or(|since| stamp.time >= since) {
                let is_exact = stamp.time.since(stamp.earliest) <= LATENESS_MAX;
                let time = is_exact.then_some((stamp.time.0 / 1000) as i64);
                self.sink
                    .add(with_previous(&view, record.to_key_value(), time)?);
            }
        }
        Ok(())
    }
}
