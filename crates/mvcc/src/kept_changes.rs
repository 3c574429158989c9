//! Lists the changes that the store keeps, key by key, from the index alone.

use kvorum_storage::segment::SegmentDamage;

use crate::{ChangeMeta, Interval, KeyRef, KvRecord, Revision, View};

impl View {
    /// The keys of an interval, deleted ones included, each with its changes up to a revision, newest first.
    ///
    /// Changes that a running compaction has yet to remove are left out, so a key may have none.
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
                history.survives_compaction(change.mod_revision(), change.is_tombstone(), compacted)
            };
            let changes = std::iter::successors(history.floor(newest), older);
            (key, changes.take_while(is_kept))
        })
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
