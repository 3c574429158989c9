//! Lists the changes that the store keeps: key by key from the index, or in order from the log.

use kvorum_storage::segment::SegmentDamage;

use crate::{ChangeMeta, Interval, KeyRef, KvRecord, Revision, View};

impl View {
    /// The keys of an interval, deleted ones included, each with its changes up to a revision, newest first.
    ///
    /// Changes that a running compaction has yet to remove are left out, so a key may have none. So are the
    /// tombstones at the compacted revision, which only the log has; see [`View::deletes_at_compaction`].
    pub fn kept_changes<'a>(
        &'a self,
        interval: &'a Interval,
        up_to: i64,
    ) -> impl Iterator<Item = (KeyRef<'a>, impl Iterator<Item = ChangeMeta>)> {
        let (newest, compacted) = (Revision::end_of(up_to.min(self.current)), self.compacted);
        let keys = self.index.iter_ascending(interval);
        keys.map(move |(key, history)| {
            let older = move |change: &ChangeMeta| {
                let Revision { main, sub } = change.mod_revision();
                history.floor(match sub {
                    0 => Revision::end_of(main - 1),
                    _ => Revision { main, sub: sub - 1 },
                })
            };
            let is_kept = move |change: &ChangeMeta| {
                let at = change.mod_revision();
                at.main > compacted
                    || (!change.is_tombstone() && history.survives_compaction(at, false, compacted))
            };
            let changes = std::iter::successors(history.floor(newest), older);
            (key, changes.take_while(is_kept))
        })
    }

    /// The changes of [`View::kept_changes`] and [`View::deletes_at_compaction`], of all keys, from `start` on and oldest
    /// first.
    pub fn kept_changes_from(
        &self,
        start: Revision,
    ) -> impl Iterator<Item = Result<(KvRecord, ChangeMeta), SegmentDamage>> {
        let with_change = |record: KvRecord| {
            let change = record.change_meta();
            (!record.key().is_empty()).then_some((record, change))
        };
        self.records_from(start)
            .filter_map(move |record| record.map(with_change).transpose())
    }

    /// The tombstones at the compacted revision, from the position `sub` in it on. A watch from there gets them too.
    pub fn deletes_at_compaction(
        &self,
        sub: i64,
    ) -> impl Iterator<Item = Result<(KvRecord, ChangeMeta), SegmentDamage>> {
        let main = self.compacted;
        let changes = self.kept_changes_from(Revision { main, sub });
        changes
            .take_while(
                move |it| !matches!(it, Ok((_, change)) if change.mod_revision().main > main),
            )
            .filter(|it| !matches!(it, Ok((_, change)) if !change.is_tombstone()))
    }

    /// Reads the record of a change that [`View::kept_changes`] returned for this view.
    ///
    /// # Errors
    ///
    /// [`SegmentDamage`] if its segment is corrupt.
    pub fn read_change(&self, change: &ChangeMeta) -> Result<KvRecord, SegmentDamage> {
        self.log.read(change)
    }
}
