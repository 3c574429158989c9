//! The single writer of the key-value state.
//!
//! The state is a [`View`] that only the store can change; [`Store::view`] returns a cheap immutable copy.
//! Each request is applied in a [`crate::WriteTxn`]. There is no rollback, so all checks must happen before
//! the first write.
//!
//! The modules `write_txn`, `import`, `compaction`, `segments` and `image` add operations to [`Store`].
//!
//! Invariants, checked by [`Store::check_invariants`]:
//! - no record is above the current revision, and the compacted revision is not either;
//! - every change in the index has its record in the log, and every change above the compacted
//!   revision that the log holds is in the index;
//! - when no compaction is running, the index has no compacted changes;
//! - the size in use equals the size of the surviving changes;
//! - each run's live size matches the index.

use std::collections::{BTreeMap, VecDeque};

use kvorum_storage::segment::SegmentId;

use crate::compaction_pass::{CompactionPass, CompactionStage};
use crate::index::AppendedChange;
use crate::record_arena::RecordArena;
use crate::segment_tracker::{LiveDataSize, SegmentTracker};
use crate::size::{STORE_BASE_BYTES, bytes_freed_past};
use crate::{ChangeMeta, KeyEvent, KvRecord, StoreCounters, View};

/// The multi-version store of one member.
#[derive(Debug, Default)]
pub struct Store {
    /// The store's current state. Shares its tree nodes with the published views.
    pub(crate) view: View,
    /// Compactions whose records are not all removed yet, oldest first.
    pub(crate) passes: VecDeque<CompactionPass>,
    pub(crate) counts: StoreCounters,
    /// Empty buffer for the events of the next transaction.
    pub(crate) event_buffer: Vec<KeyEvent>,
    /// The arena from which new records are allocated.
    pub(crate) record_arena: RecordArena,
    pub(crate) segments: SegmentTracker,
}

impl Store {
    /// An empty store at revision 1.
    pub fn new() -> Self {
        Store::default()
    }

    /// Returns an immutable view of the current state.
    pub fn view(&self) -> View {
        self.view.clone()
    }

    /// Like [`Store::view`], without counting references.
    pub fn borrow_view(&self) -> &View {
        &self.view
    }

    /// The store revision of the newest change; 1 while there is none.
    pub fn current_revision(&self) -> i64 {
        self.view.current_revision()
    }

    /// The revision of the last compaction; -1 while there is none.
    pub fn compact_revision(&self) -> i64 {
        self.view.compact_revision()
    }

    /// Whether compacted history is still to be removed.
    pub fn is_compacting(&self) -> bool {
        !self.passes.is_empty()
    }

    /// Whether a pending compaction has yet to find out which records it removes.
    pub(crate) fn is_invalidating_hashes(&self) -> bool {
        let mut stages = self.passes.iter().map(|it| &it.stage);
        stages.any(|it| matches!(it, CompactionStage::InvalidateHashes { .. }))
    }

    /// Returns the operation counters.
    pub fn counters(&self) -> StoreCounters {
        self.counts
    }

    /// Takes over the counters of the store that this one replaces.
    pub fn inherit_counters(&mut self, before: StoreCounters) {
        self.counts = before;
    }

    /// Appends a record to the index and the log, and returns it. `make_record` gets the key's previous change,
    /// which may be a tombstone.
    pub(crate) fn append_record(
        &mut self,
        key: &[u8],
        make_record: impl FnOnce(Option<ChangeMeta>, &mut RecordArena) -> KvRecord,
    ) -> KvRecord {
        let (view, arena) = (&mut self.view, &mut self.record_arena);
        let AppendedChange {
            record,
            change,
            previous,
        } = view
            .index
            .append_change(key, |previous| make_record(previous, arena));
        let size = |it: ChangeMeta| (it.quota_bytes(), it.is_tombstone());
        let frees_bytes = bytes_freed_past(size(change), previous.map(size));
        view.sizes.grow(change.quota_bytes());
        // A run is sealed only between revisions, so a large one overfills it.
        if self.segments.is_active_run_full() {
            self.view.log.pack_active_run(&record);
        }
        self.segments
            .add_record_to_active_run_size(&change, record.encoded().len());
        self.view.log.append(record.clone(), frees_bytes);
        record
    }

    /// Panics if an invariant is violated or a segment is corrupt. Reads everything, so it is meant for tests
    /// and the simulator.
    pub fn check_invariants(&self) {
        self.view.index.check_invariants();
        self.view.log.check_invariants();
        self.check_nothing_exceeds_current_revision();
        self.check_index_entries_have_records();
        self.check_log_is_indexed();
        self.check_compacted_changes_removed();
        self.check_db_size_matches_index();
        self.check_run_live_sizes_match_index();
    }

    fn check_nothing_exceeds_current_revision(&self) {
        let View {
            current, compacted, ..
        } = &self.view;
        assert!(
            compacted <= current,
            "compacted revision must not exceed the current one"
        );
        let last = self.view.log.last_revision().map_or(0, |last| last.main);
        assert!(
            last <= *current,
            "no record may be newer than the store's current revision"
        );
    }

    fn check_index_entries_have_records(&self) {
        for (key, history) in self.view.index.iter() {
            for change in history.changes() {
                let record = self.view.log.read(&change);
                let record =
                    record.expect("cannot check store invariants: a segment file is damaged");
                assert_eq!(
                    record.key(),
                    &*key.to_slice(),
                    "a record must be indexed under its own key"
                );
                assert_eq!(
                    record.change_meta(),
                    change,
                    "index entry must match its record"
                );
            }
        }
    }

    fn check_log_is_indexed(&self) {
        let above = crate::Revision::start_of(self.view.compacted + 1);
        for record in self.view.log.iter_from(above) {
            let record = record.expect("cannot check store invariants: a segment file is damaged");
            assert!(
                self.view
                    .index
                    .contains(record.key(), record.mod_revision()),
                "uncompacted records must be in the index"
            );
        }
    }

    /// All changes that are not removed yet, each with whether it survives the last compaction.
    fn changes_with_compaction_survival(&self) -> impl Iterator<Item = (ChangeMeta, bool)> {
        let compacted = self.view.compacted;
        let lingering = self.unindexed_tombstones();
        let lingering = lingering.map(move |it| (it, it.mod_revision().main == compacted));
        lingering.chain(self.view.index.iter().flat_map(move |(_, history)| {
            let changes = history.changes().into_iter();
            changes.map(move |change| {
                let (at, is_tombstone) = (change.mod_revision(), change.is_tombstone());
                (
                    change,
                    history.survives_compaction(at, is_tombstone, compacted),
                )
            })
        }))
    }

    /// The tombstones that linger in the log alone, or did until a compaction that has yet to reach them.
    fn unindexed_tombstones(&self) -> impl Iterator<Item = ChangeMeta> {
        let pass = self.passes.front();
        let revisions = pass.map_or(vec![self.view.compacted], |it| {
            vec![it.previous, it.compacted]
        });
        let records = revisions.into_iter().flat_map(|revision| {
            let records = self.view.log.iter_from(crate::Revision::start_of(revision));
            let records = records
                .map(|it| it.expect("cannot check store invariants: a segment file is damaged"));
            records.take_while(move |it| it.mod_revision().main == revision)
        });
        let is_unindexed = move |record: &KvRecord| {
            let at = record.mod_revision();
            let is_gone = pass.is_some_and(|it| at.main == it.previous && it.has_passed(at));
            let newest = self
                .view
                .index
                .floor(record.key(), crate::Revision::end_of(at.main));
            record.is_tombstone() && !is_gone && newest.is_none()
        };
        records.filter(is_unindexed).map(|it| it.change_meta())
    }

    fn check_compacted_changes_removed(&self) {
        assert!(
            !self.passes.is_empty()
                || self
                    .changes_with_compaction_survival()
                    .all(|(_, exists)| exists),
            "no compacted change may remain in the index once compaction has finished"
        );
    }

    fn check_db_size_matches_index(&self) {
        let sizes = self.view.sizes();
        let existing = self
            .changes_with_compaction_survival()
            .filter(|(_, exists)| *exists);
        let existing: Vec<ChangeMeta> = existing.map(|(change, _)| change).collect();
        let kept: u64 = existing.iter().map(|change| change.quota_bytes()).sum();
        assert_eq!(
            sizes.in_use_bytes,
            STORE_BASE_BYTES + kept,
            "the store's size in use must match the changes that survive compaction"
        );
        assert!(
            sizes.total_bytes >= sizes.in_use_bytes,
            "the store's size in use must not exceed its total size"
        );
        let compacted = self.view.compacted;
        let lingering = existing
            .iter()
            .filter(|change| change.is_tombstone() && change.mod_revision().main == compacted);
        let lingering: u64 = lingering.map(|change| change.quota_bytes()).sum();
        assert_eq!(
            self.view.lingering_bytes, lingering,
            "the tracked size of the tombstones at the compacted revision is wrong"
        );
    }

    fn check_run_live_sizes_match_index(&self) {
        let mut live: BTreeMap<Option<SegmentId>, LiveDataSize> = BTreeMap::new();
        live.insert(None, LiveDataSize::default());
        for (id, _) in self.view.log.segments() {
            live.insert(Some(id), LiveDataSize::default());
        }
        for (change, _) in self.changes_with_compaction_survival() {
            let run = self.view.log.segment_containing(change.mod_revision());
            live.entry(run).or_default().add(&change);
        }
        let tracked = self
            .segments
            .live
            .iter()
            .map(|(id, live)| (Some(*id), *live));
        let tracked: BTreeMap<_, _> = tracked.chain([(None, self.segments.active_live)]).collect();
        assert_eq!(
            tracked, live,
            "each segment's tracked size of live data must match the key index"
        );
    }
}
