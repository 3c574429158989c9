//! The records of a run that is not in a segment yet.

use std::ops::{Bound, Range, RangeInclusive};
use std::sync::Arc;

use kvorum_storage::segment::SegmentEntry;

use super::entry::RecordLogEntry;
use super::packed::{PackedRecord, PackedRecords};
use crate::btree::{CowBTree, Iter};
use crate::record::RecordSummary;
use crate::{KvRecord, Revision};

/// A full run packs its records whenever this many have been added. Tiny in tests, so that they pack often.
const UNPACKED_RECORDS_MAX: i64 = if cfg!(test) { 2 } else { 2048 };

/// Packing copies the records, so long keys are packed sooner.
const UNPACKED_KEY_BYTES_MAX: usize = 512 << 10;

/// Records in memory, ascending by revision. A clone costs a few reference counts.
#[derive(Clone, Debug, Default)]
pub(crate) struct InMemoryRecords {
    /// The older records of a run that a large revision has overfilled.
    packed: Option<Arc<PackedRecords>>,
    tree: CowBTree<Vec<Revision>, RecordLogEntry>,
}

impl InMemoryRecords {
    pub(super) fn append(&mut self, entry: RecordLogEntry) {
        self.tree.insert(&entry.record.mod_revision(), entry);
    }

    /// Shrinks the records if the revision of `next` has many, for keys of its length. Afterwards, none may be removed.
    pub(super) fn pack_if_worthwhile(&mut self, next: &KvRecord) {
        // Such a run is slow to sort, so an ordinary transaction at the end of a run must not cause one.
        if are_many(
            self.tree.totals().entries.min(next.mod_revision().sub),
            next,
        ) {
            self.pack().has_large_revision = true;
        }
    }

    /// Makes the run uniform, for [`InMemoryRecords::packed`].
    pub(super) fn finish_packing(&mut self) {
        if self.packed.is_some() {
            self.pack();
        }
    }

    fn pack(&mut self) -> &mut PackedRecords {
        let tree = std::mem::take(&mut self.tree);
        let entries = tree
            .iter_ascending(Bound::Unbounded)
            .map(|(_, entry)| entry);
        let packed = Arc::make_mut(self.packed.get_or_insert_default());
        packed.extend(&Vec::from_iter(entries));
        packed
    }

    /// All records of a sealed run, if they are packed.
    pub(crate) fn packed(&self) -> Option<&Arc<PackedRecords>> {
        assert!(
            self.packed.is_none() || self.tree.is_empty(),
            "a sealed run must not be partly packed"
        );
        self.packed.as_ref()
    }

    pub(super) fn remove(&mut self, at: Revision) -> Option<KvRecord> {
        assert!(
            self.packed.is_none(),
            "a packed run must be sealed before it is compacted"
        );
        self.tree.remove(&at).map(|entry| entry.record)
    }

    pub(crate) fn len(&self) -> usize {
        self.packed.as_ref().map_or(0, |it| it.len()) + self.tree.totals().entries as usize
    }

    pub(super) fn is_empty(&self) -> bool {
        self.packed.is_none() && self.tree.is_empty()
    }

    pub(super) fn first_revision(&self) -> Option<Revision> {
        let first = self.iter_from(Revision::default()).next_summary();
        first.map(|(at, _)| at)
    }

    pub(super) fn last_revision(&self) -> Option<Revision> {
        let packed = || self.packed.as_ref().map(|it| it.get(it.len() - 1).revision);
        self.tree.last().map(|(at, _)| *at).or_else(packed)
    }

    /// Returns the record at `at`, which must be a revision from the key index.
    #[inline]
    pub(super) fn read(&self, at: Revision) -> KvRecord {
        match self.tree.get(&at) {
            Some(entry) => entry.record.clone(),
            None => self.find_packed(at).to_entry().record,
        }
    }

    /// Like [`InMemoryRecords::read`], but borrows the encoded record.
    #[inline]
    pub(super) fn borrow_encoded(&self, at: Revision) -> &[u8] {
        match self.tree.get(&at) {
            Some(entry) => entry.record.encoded(),
            None => self.find_packed(at).encoded,
        }
    }

    #[cold]
    fn find_packed(&self, at: Revision) -> PackedRecord<'_> {
        let row = self.packed_rows_from(at).next();
        let found = self
            .packed
            .as_ref()
            .zip(row)
            .map(|(packed, row)| packed.get(row));
        (found.filter(|it| it.revision == at))
            .expect("every change in the key index must have a stored record")
    }

    fn packed_rows_from(&self, start: Revision) -> Range<usize> {
        (self.packed.as_ref()).map_or(0..0, |it| it.lower_bound(start)..it.len())
    }

    pub(super) fn count_from(&self, start: Revision) -> i64 {
        let before = self.tree.totals_before(Bound::Excluded(&start)).entries;
        self.packed_rows_from(start).len() as i64 + self.tree.totals().entries - before
    }

    pub(super) fn bytes_freed_by_compacting(&self, revisions: RangeInclusive<i64>) -> u64 {
        let (first, last) = revisions.into_inner();
        let (start, end) = (Revision::start_of(first), Revision::end_of(last));
        let mut sum = self.tree.totals_before(Bound::Included(&end));
        sum -= self.tree.totals_before(Bound::Excluded(&start));
        let packed = self.packed.iter().flat_map(|packed| {
            let rows = packed.lower_bound(start)..packed.lower_bound(end);
            rows.map(|row| packed.get(row).frees_bytes)
        });
        sum.weight as u64 + packed.sum::<u64>()
    }

    pub(super) fn iter_from(&self, start: Revision) -> InMemoryIter<'_> {
        InMemoryIter {
            packed: self.packed.as_deref(),
            rows: self.packed_rows_from(start),
            tree: self.tree.iter_ascending(Bound::Included(&start)),
        }
    }

    /// The records from `start` on, as a segment takes them.
    pub(crate) fn segment_entries_from(
        &self,
        start: Revision,
    ) -> impl Iterator<Item = SegmentEntry<'_>> {
        let packed = self.packed.iter();
        let packed = packed.flat_map(move |it| it.iter_from(it.lower_bound(start)));
        let unpacked = self.tree.iter_ascending(Bound::Included(&start));
        (packed.map(PackedRecord::to_segment_entry))
            .chain(unpacked.map(|(_, it)| it.to_segment_entry()))
    }

    pub(super) fn check_invariants(&self) {
        self.tree.check_invariants();
        let mut records = self.iter_from(Revision::default());
        let revisions = std::iter::from_fn(|| records.next_summary().map(|(at, _)| at));
        assert!(
            revisions.is_sorted_by(|one, next| one < next),
            "the records of a run must be in revision order"
        );
    }
}

/// Whether this many records, with keys as long as that of `like`, make a large revision.
fn are_many(records: i64, like: &KvRecord) -> bool {
    records >= UNPACKED_RECORDS_MAX || records as usize * like.key().len() >= UNPACKED_KEY_BYTES_MAX
}

/// A position in [`InMemoryRecords`].
#[derive(Debug)]
pub(super) struct InMemoryIter<'a> {
    packed: Option<&'a PackedRecords>,
    rows: Range<usize>,
    tree: Iter<'a, Vec<Revision>, RecordLogEntry>,
}

impl<'a> InMemoryIter<'a> {
    pub(super) fn next_record(&mut self) -> Option<KvRecord> {
        match self.packed.zip(self.rows.next()) {
            Some((packed, row)) => Some(packed.get(row).to_entry().record),
            None => self.tree.next().map(|(_, entry)| entry.record.clone()),
        }
    }

    pub(super) fn next_summary(&mut self) -> Option<(Revision, RecordSummary<'a>)> {
        match self.packed.zip(self.rows.next()) {
            Some((packed, row)) => Some(packed.get(row)).map(|it| (it.revision, it.summary())),
            None => self
                .tree
                .next()
                .map(|(at, entry)| (*at, entry.record.summary())),
        }
    }
}
