//! Lists the puts and deletes that saved data holds.

use std::collections::BTreeSet;

use bytes::Bytes;
use chrono::{DateTime, FixedOffset};
use kvorum_cli::{CommandError, ParsedArgs};
use kvorum_mvcc::{ChangeMeta, Interval, Revision, SegmentDamage, View};
use kvorum_proto::mvccpb::KeyValue;

use super::database::DatabaseKeys;
use super::source::Source;
use super::{Keys, SavedKeys, SavedMoment, backup_changes};

/// The changes to list.
pub struct ChangeQuery<'a> {
    /// The key and the range end of all wanted keys.
    pub range: (Bytes, Bytes),
    /// Takes a key in that range, and whether it was deleted.
    pub accepts: &'a dyn Fn(&[u8], bool) -> bool,
    /// The newest revision to list, or 0 for all.
    pub up_to: i64,
    /// The oldest time to list. Only a continuous backup has times.
    pub since: Option<DateTime<FixedOffset>>,
    /// Older revisions than this many are not needed.
    pub revisions_max: usize,
}

/// A put or delete.
pub struct SavedChange {
    /// As in a watch event: the version of a deleted key is 0.
    pub pair: KeyValue,
    /// The version that a put has replaced, if the source still has it.
    pub previous: Option<KeyValue>,
    /// In seconds since 1970, if the source can vouch for it.
    pub time: Option<i64>,
}

/// Receives changes in parts. The newest part comes first, but within a part the oldest change does.
pub trait ChangeSink {
    /// Takes the next change of the current part.
    fn add(&mut self, change: SavedChange);

    /// Forgets the current part, which will be read again from other objects of a backup.
    fn discard_part(&mut self);

    /// Ends the current part. Returns whether older changes are needed.
    fn finish_part(&mut self) -> bool;
}

/// What a source could not tell.
#[derive(Debug, Default)]
pub struct SavedReach {
    /// Before this revision, only the versions that were still current at it were listed; 0 if that does not apply.
    pub compacted: i64,
    /// A sentence for each stretch of revisions or time that a backup lacks.
    pub gaps: Vec<String>,
}

/// Gives the wanted changes in a snapshot, data directory or continuous backup to `sink`.
///
/// # Errors
/// The source is unusable, or does not have the revision or times.
pub fn list_saved_changes(
    source: &[u8],
    query: &ChangeQuery<'_>,
    line: &ParsedArgs,
    sink: &mut dyn ChangeSink,
) -> Result<SavedReach, CommandError> {
    if matches!(Source::find(source)?, Source::Backup) {
        return backup_changes::list(source, query, line, sink);
    }
    let moment = query.since.map_or(SavedMoment::Latest, SavedMoment::Time);
    let keys = SavedKeys::load(source, query.range.clone(), moment, line, None)?;
    let (compacted, newest) = keys.revisions();
    if query.up_to > newest {
        let text = format!("the saved state ends with revision {newest}");
        return Err(CommandError::error(text));
    }
    let up_to = if query.up_to > 0 { query.up_to } else { newest };
    let listed = match &keys.0 {
        Keys::Database(keys) => list_database(keys, query, up_to, sink),
        Keys::State(view) => list_state(view, query, up_to, sink).map_err(|it| it.to_string()),
    };
    listed.map_err(CommandError::error)?;
    sink.finish_part();
    Ok(SavedReach {
        compacted: compacted.max(0),
        gaps: Vec::new(),
    })
}

impl ChangeQuery<'_> {
    pub(super) fn interval(&self) -> Interval {
        Interval::from_wire(self.range.0.clone(), self.range.1.clone())
    }

    /// The oldest of the wanted `revisions` that is needed, so that no older value has to be read.
    fn oldest_needed(&self, revisions: impl Iterator<Item = i64>) -> i64 {
        let mut newest = BTreeSet::new();
        for revision in revisions {
            newest.insert(revision);
            if newest.len() > self.revisions_max {
                newest.pop_first();
            }
        }
        newest.first().copied().unwrap_or(i64::MAX)
    }
}

fn list_database(
    keys: &DatabaseKeys,
    query: &ChangeQuery<'_>,
    up_to: i64,
    sink: &mut dyn ChangeSink,
) -> Result<(), String> {
    let (interval, mut wanted) = (query.interval(), Vec::new());
    for history in keys.histories(&interval) {
        // The file may still have the records that a running compaction was about to remove.
        let compacted = history.partition_point(|it| it.revision <= keys.compacted);
        let has_survivor = history[..compacted]
            .last()
            .is_some_and(|it| !it.is_delete() || it.revision == keys.compacted);
        let kept = &history[compacted - usize::from(has_survivor)..];
        let with_previous = (0..kept.len()).map(|at| (&kept[at], kept[..at].last()));
        wanted.extend(with_previous.filter(|(record, _)| {
            record.revision <= up_to && (query.accepts)(&record.key, record.is_delete())
        }));
    }
    let oldest = query.oldest_needed(wanted.iter().map(|(record, _)| record.revision));
    wanted.retain(|(record, _)| record.revision >= oldest);
    wanted.sort_by_key(|(record, _)| record.revision);
    for (record, previous) in wanted {
        let previous = previous.filter(|it| !it.is_delete() && !record.is_delete());
        sink.add(SavedChange {
            pair: keys.read(record)?,
            previous: previous.map(|it| keys.read(it)).transpose()?,
            time: None,
        });
    }
    keys.check_unchanged()
}

/// Lists the history that a state has kept, as one part.
pub(super) fn list_state(
    view: &View,
    query: &ChangeQuery<'_>,
    up_to: i64,
    sink: &mut dyn ChangeSink,
) -> Result<(), SegmentDamage> {
    let (interval, mut wanted) = (query.interval(), Vec::new());
    for (key, changes) in view.kept_changes(&interval, up_to) {
        let key = key.to_bytes();
        wanted.extend(changes.filter(|it| (query.accepts)(&key, it.is_tombstone())));
    }
    for kept in view.deletes_at_compaction(0) {
        let (record, change) = kept?;
        let is_wanted = interval.contains(record.key()) && (query.accepts)(record.key(), true);
        wanted.extend((is_wanted && view.compact_revision() <= up_to).then_some(change));
    }
    let oldest = query.oldest_needed(wanted.iter().map(|it| it.mod_revision().main));
    wanted.retain(|it| it.mod_revision() >= Revision::start_of(oldest));
    wanted.sort_by_key(ChangeMeta::mod_revision);
    for change in wanted {
        let pair = view.read_change(&change)?.to_key_value();
        sink.add(with_previous(view, pair, None)?);
    }
    Ok(())
}

pub(super) fn with_previous(
    view: &View,
    pair: KeyValue,
    time: Option<i64>,
) -> Result<SavedChange, SegmentDamage> {
    let mut previous = None;
    if pair.version > 1 {
        let key = Interval::single(pair.key.clone());
        let mut histories = view.kept_changes(&key, pair.mod_revision - 1);
        if let Some(change) = histories.next().and_then(|(_, mut changes)| changes.next()) {
            previous = Some(view.read_change(&change)?.to_key_value());
        }
    }
    Ok(SavedChange {
        pair,
        previous,
        time,
    })
}
