//! History compaction.
//!
//! A compaction at C takes effect immediately. Reads below C fail, and a change at or below C exists only if
//! it is its key's newest there and is not a tombstone below C (`KeyHistory::survives_compaction`). All
//! readers apply this rule, so responses do not depend on when changes are physically removed.
//!
//! Removal is a *pass* of bounded steps over the changes since the previous compaction. Each of them
//! identifies, through the index, the older change that it supersedes. The only other changes that can die
//! are tombstones exactly at the previous compaction, so unchanged keys cost nothing.
//!
//! The tombstones at C *linger*: watchers and snapshots need them until the next compaction. The index lets go of
//! them, and only the log keeps them. Otherwise a store that was emptied by one delete would keep all its memory until
//! another write and another compaction.
//!
//! Before removing anything, the pass hashes the history up to C. To avoid reading every file, segment hashes
//! are cached between compactions, and a first scan marks the records that are about to die, so that only
//! their blocks are read. Passes run one at a time, in order.
//!
//! Source: etcd v3.7.1, `server/storage/mvcc/key_index.go` (`compact`) and
//! `server/storage/mvcc/kvstore_compaction.go`.

use std::ops::Range;

use kvorum_storage::segment::{Segment, SegmentDamage};

use crate::block_hashes::{BLOCK_BYTES_MAX, Block, BlockHashes};
use crate::change_scan::{ChangeBatch, ChangeScan, READ_BYTES_PER_COST};
use crate::compaction_pass::{CompactionPass, CompactionStage};
use crate::hash::{HashKvBuilder, SegmentHash, revision_key};
use crate::index::KeyHistory;
use crate::record_log::decode_record;
use crate::store::Store;
use crate::{ChangeMeta, HashKv, KeyPath, PREFETCH_KEYS_MAX, Revision, StoreReadError, View};

/// The cost of a record of a step's budget. A cached block costs 1, and so does a small row that needs no index lookup.
const RECORD_COST: usize = 8;

/// A rehashed block costs 1 more for each multiple of this size, because it may have to come from the disk.
const BYTES_PER_COST: u64 = 512;

/// The visit of a record removes at most this many later versions of its key too.
const LATER_VERSIONS_MAX: u64 = 32;

/// The result of [`Store::compact_step`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct CompactionStepResult {
    /// Number of records that this compaction step removed.
    pub removed: u64,
    /// The compaction that this step completed, if any.
    pub finished: Option<FinishedCompaction>,
    /// Whether more compaction steps are needed.
    pub pending: bool,
}

/// A compaction whose records have all been removed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct FinishedCompaction {
    /// The compacted revision.
    pub revision: i64,
    /// Total records removed by the compaction.
    pub removed: u64,
    /// Hash of the history at `revision`, computed with the previous compacted revision.
    pub hash: HashKv,
}

impl Store {
    /// Discards the history below `revision`. This is visible in the next view; [`Store::compact_step`]
    /// removes the index entries later.
    ///
    /// # Errors
    ///
    /// [`StoreReadError::Compacted`] at or below the last compaction, [`StoreReadError::Future`] above
    /// the current revision, and [`StoreReadError::Damaged`].
    pub fn compact(&mut self, revision: i64) -> Result<(), StoreReadError> {
        let (compacted, current) = (self.view.compacted, self.view.current);
        if revision <= compacted {
            return Err(StoreReadError::Compacted {
                requested: revision,
                compacted,
            });
        }
        if revision > current {
            return Err(StoreReadError::Future {
                requested: revision,
                current,
            });
        }
        self.subtract_compacted_bytes(revision)?;
        self.view
            .compaction_hashes
            .add_pending(HashKvBuilder::new(revision, compacted, true));
        self.view.compacted = revision;
        tracing::debug!(revision, "starting compaction of the key history");
        self.passes.push_back(CompactionPass {
            previous: compacted,
            compacted: revision,
            stage: CompactionStage::InvalidateHashes {
                scan: ChangeScan::new(compacted + 1..=revision),
            },
            removed: 0,
        });
        Ok(())
    }

    /// Advances the oldest pending compaction by about `budget` records (at least one).
    ///
    /// # Errors
    ///
    /// [`SegmentDamage`] if a segment is corrupt. The process must stop.
    pub fn compact_step(&mut self, budget: usize) -> Result<CompactionStepResult, SegmentDamage> {
        let Some(mut pass) = self.passes.pop_front() else {
            return Ok(CompactionStepResult::default());
        };
        let budget = budget.max(1);
        let removed_before = pass.removed;
        let (mut left, mut done) = (budget, None);
        while left > 0 && done.is_none() {
            let visited = match pass.stage {
                CompactionStage::InvalidateHashes { .. } => {
                    self.invalidate_hashes_step(&mut pass, left)?
                }
                CompactionStage::Hash { .. } => self.hash_step(&mut pass, left)?,
                CompactionStage::Remove { .. } => {
                    self.remove_compacted_changes_step(&mut pass, left, &mut done)?
                }
            };
            left = left.saturating_sub(visited);
        }
        self.view.index.likely_path = None;
        let removed = pass.removed - removed_before;
        let finished = done.map(|hash| FinishedCompaction {
            revision: pass.compacted,
            removed: pass.removed,
            hash,
        });
        if finished.is_none() {
            self.passes.push_front(pass);
        } else {
            self.view.index.free_outdated_leaves();
        }
        self.counts.compacted_records += removed;
        Ok(CompactionStepResult {
            removed,
            finished,
            pending: !self.passes.is_empty(),
        })
    }

    /// Resets the reported database size to the size in use.
    pub fn defragment(&mut self) {
        self.view.sizes.defragment();
    }

    /// Invalidates the cached hashes of segments that will lose records. Returns the number of records
    /// visited.
    fn invalidate_hashes_step(
        &mut self,
        pass: &mut CompactionPass,
        budget: usize,
    ) -> Result<usize, SegmentDamage> {
        let CompactionStage::InvalidateHashes { scan } = &mut pass.stage else {
            return Ok(0);
        };
        let batch = scan.next_batch(&self.view.log, budget)?;
        for (key, change, path) in superseding_changes(&batch, &self.view, pass.compacted) {
            self.view.index.likely_path = path;
            let before = change.mod_revision().previous_sub();
            let superseded = self.view.index.floor(key, before);
            let Some(dying) = superseded.map(|it| it.mod_revision()) else {
                continue;
            };
            if let Some(segment) = self.view.log.first_segment_from(dying) {
                self.segments.invalidate_hash(segment.id());
                if let Some(blocks) = self.segments.block_hashes.get_mut(&segment.id()) {
                    blocks.mark_dead(segment.lower_bound(dying));
                }
            }
        }
        if batch.is_last || !self.segments.has_cached_hashes() {
            pass.stage = CompactionStage::Hash {
                hasher: HashKvBuilder::new(pass.compacted, pass.previous, true),
                next: Revision::default(),
                current_segment: None,
            };
        }
        Ok(batch.cost)
    }

    /// Hashes records of one run, or a whole segment if its hash is cached. Returns the number of records
    /// visited; a cached hash counts as one.
    fn hash_step(
        &mut self,
        pass: &mut CompactionPass,
        budget: usize,
    ) -> Result<usize, SegmentDamage> {
        let CompactionStage::Hash {
            hasher,
            next,
            current_segment: section_of,
        } = &mut pass.stage
        else {
            return Ok(0);
        };
        // Only the hashes of segments at or below the previous compaction are cached: others can differ at
        // the next compaction.
        let old = Revision::end_of(hasher.compact_revision());
        let run = self.view.log.first_segment_from(*next);
        let run = run.filter(|segment| segment.last_revision() <= old);
        let Some(segment) = run else {
            return self.hash_records_without_caching(pass, budget);
        };
        let (id, first, last) = (
            segment.id(),
            segment.first_revision(),
            segment.last_revision(),
        );
        let past_end = last.next_sub();
        if *next <= first {
            if let Some(section) = self.segments.cached_hash(id) {
                hasher.add_cached_segment(section);
                *next = past_end;
                return Ok(1);
            }
            hasher.begin_segment();
            *section_of = Some(id);
        }
        let rows = segment.change_count();
        let blocks = self
            .segments
            .block_hashes
            .entry(id)
            .or_insert_with(|| BlockHashes::for_segment(segment, false));
        let (mut row, mut cost) = (segment.lower_bound(*next), 0);
        while row < rows && cost / RECORD_COST < budget {
            for ahead in blocks.rows_to_prefetch(row) {
                segment.prefetch_rows(ahead);
            }
            let (block, Range { start, end }) = blocks.block_of(row);
            // A merge may have replaced the segment during the pass, which then goes on in the middle of a block.
            let block = (start == row).then_some(block);
            let (block_cost, bytes) = hash_block(&self.view, (segment, row..end), block, hasher)?;
            cost += block_cost;
            self.segments.unsaved_hashed_bytes += bytes;
            row = end;
        }
        *next = if row < rows {
            segment.revision_at(row)
        } else {
            past_end
        };
        if *next == past_end
            && let Some(section) = hasher.end_segment()
            && *section_of == Some(id)
        {
            self.segments.cache_hash(id, section);
        }
        self.view.compaction_hashes.record_progress(hasher, *next);
        Ok(cost.div_ceil(RECORD_COST))
    }

    /// Adds the records after the last cacheable segment to the compaction's HashKV.
    fn hash_records_without_caching(
        &mut self,
        pass: &mut CompactionPass,
        budget: usize,
    ) -> Result<usize, SegmentDamage> {
        let CompactionStage::Hash { hasher, next, .. } = &mut pass.stage else {
            return Ok(0);
        };
        let mut visited = 0;
        for record in self.view.log.iter_from(*next) {
            let record = record?;
            if record.mod_revision().main > pass.compacted {
                break;
            }
            hasher.add_record(&record, &self.view.index);
            visited += 1 + record.encoded().len() / READ_BYTES_PER_COST;
            if visited >= budget {
                *next = record.mod_revision().next_sub();
                self.view.compaction_hashes.record_progress(hasher, *next);
                return Ok(visited);
            }
        }
        let hash = hasher.clone().finish();
        self.view.compaction_hashes.record_finished(hash);
        pass.stage = CompactionStage::Remove {
            hash,
            scan: ChangeScan::new(pass.previous.max(0)..=pass.compacted),
        };
        Ok(visited)
    }

    /// Runs one step of a compaction's removal stage: drops superseded changes from the index, and sets
    /// `done` at the end. Returns the number of records visited.
    fn remove_compacted_changes_step(
        &mut self,
        pass: &mut CompactionPass,
        budget: usize,
        done: &mut Option<HashKv>,
    ) -> Result<usize, SegmentDamage> {
        let CompactionStage::Remove { hash, scan } = &mut pass.stage else {
            return Ok(0);
        };
        let (previous, compacted) = (pass.previous, pass.compacted);
        let batch = scan.next_batch(&self.view.log, budget)?;
        for (key, change, path) in superseding_changes(&batch, &self.view, compacted) {
            self.view.index.likely_path = path;
            pass.removed += self.remove_superseded_changes(key, change, previous, compacted);
        }
        *done = batch.is_last.then_some(*hash);
        Ok(batch.cost)
    }

    /// Removes the key's changes before `change`, and `change` itself if it is a tombstone.
    /// Returns their number, without a tombstone that lingers.
    fn remove_superseded_changes(
        &mut self,
        key: &[u8],
        change: &ChangeMeta,
        previous: i64,
        compacted: i64,
    ) -> u64 {
        let (index, at) = (&mut self.view.index, change.mod_revision());
        let mut dead: Vec<ChangeMeta> = Vec::new();
        if !change.is_tombstone() {
            let history = (at.main != previous).then(|| index.history(key)).flatten();
            if let Some(limit) = history.and_then(|it| removal_limit(it, change, compacted)) {
                index.remove_changes_before(key, limit, false, |it| dead.push(*it));
            }
        } else if at.main == previous && index.floor(key, Revision::end_of(previous)).is_none() {
            // It has lingered in the log alone.
            dead.push(*change);
        } else {
            // If the key changed twice in this revision, only the index can tell which change is the last.
            let has_changed_twice = || {
                let [earlier, last] =
                    [at.previous_sub(), Revision::end_of(at.main)].map(|it| index.floor(key, it));
                earlier.is_some_and(|it| it.mod_revision().main == at.main)
                    || last.is_some_and(|it| it.mod_revision() != at)
            };
            let inclusive = at.main < compacted || !has_changed_twice();
            index.remove_changes_before(key, at, inclusive, |change| {
                if change.mod_revision() != at || at.main < compacted {
                    dead.push(*change);
                }
            });
        }
        dead.iter().for_each(|change| self.mark_record_dead(change));
        dead.len() as u64
    }

    /// Subtracts the bytes that a compaction at `revision` frees from the size in use.
    ///
    /// A put is freed when the compaction reaches the key's next change, a tombstone when the compaction
    /// passes it. The log sums both by revision. Tombstones exactly at `revision` survive until the next
    /// compaction.
    fn subtract_compacted_bytes(&mut self, revision: i64) -> Result<(), SegmentDamage> {
        let view = &mut self.view;
        let passed = view
            .log
            .bytes_freed_by_compacting(view.compacted + 1..=revision)?;
        let lingering = tombstone_bytes_at_revision(view, revision)?;
        view.sizes.shrink(passed + view.lingering_bytes - lingering);
        view.lingering_bytes = lingering;
        Ok(())
    }
}

/// Looks up the keys in groups, so that the cache misses of a large index overlap.
fn superseding_changes<'a>(
    batch: &'a ChangeBatch,
    view: &View,
    compacted: i64,
) -> Vec<(&'a [u8], &'a ChangeMeta, Option<KeyPath>)> {
    let changes = batch.iter().filter(|it| may_supersede(it.1, compacted));
    let (keys, changes): (Vec<_>, Vec<_>) = changes.unzip();
    let groups = keys.chunks(PREFETCH_KEYS_MAX);
    let paths = groups.flat_map(|it| view.index.prefetch(it).map(|found| found?.1));
    let located = keys.iter().zip(changes).zip(paths);
    Vec::from_iter(located.map(|((key, change), path)| (*key, change, path)))
}

/// Saves the index lookups for new keys. Only a tombstone can precede the put that creates a key. It is in no hash, and
/// the pass removes it on its own, except at `compacted`.
fn may_supersede(change: &ChangeMeta, compacted: i64) -> bool {
    change.is_tombstone() || change.version() != 1 || change.mod_revision().main == compacted
}

/// The revision before which the visit of `put` removes the changes of its key, or `None` if none is left before it.
fn removal_limit(history: &KeyHistory, put: &ChangeMeta, compacted: i64) -> Option<Revision> {
    let at = put.mod_revision();
    history.floor(at.previous_sub())?;
    // Each removal copies the key's history, so a key that is overwritten often loses its versions together.
    let survivor = history.live_at(compacted).filter(|it| {
        it.create_revision() < at.main && it.version().abs_diff(put.version()) <= LATER_VERSIONS_MAX
    });
    Some(survivor.map_or(at, |it| it.mod_revision()))
}

/// Adds the rows of one block to the hash; `block` is `None` for a part of one. Returns its cost, and the
/// length of its hash if that is new.
fn hash_block(
    view: &View,
    (segment, rows): (&Segment, Range<usize>),
    block: Option<&mut Block>,
    hasher: &mut HashKvBuilder,
) -> Result<(usize, u64), SegmentDamage> {
    let read = |row| decode_record(segment, segment.read_row(row)?);
    let row_bytes = segment.stored_bytes() as usize / segment.change_count();
    let read_cost = rows.len() * RECORD_COST * (1 + row_bytes / READ_BYTES_PER_COST);
    let Some(block) = block.filter(|_| !hasher.needs_every_record()) else {
        for row in rows.clone() {
            hasher.add_record(&read(row)?, &view.index);
        }
        return Ok((read_cost, 0));
    };
    if let Some(hash) = block.hash() {
        hasher.add_block(hash);
        return Ok((1, 0));
    }
    let known = block.dead_rows();
    let mut dead = known.unwrap_or(0);
    // The CRC runs three streams in parallel, but only on long inputs.
    let mut hashed = Vec::with_capacity(BLOCK_BYTES_MAX as usize);
    let mut add = |at, encoded: &[u8]| {
        let (key, length) = revision_key(at, false).encode_to_array();
        hashed.extend_from_slice(&key[..length]);
        hashed.extend_from_slice(encoded);
    };
    for (position, row) in rows.clone().enumerate() {
        if dead >> position & 1 == 1 {
            continue;
        }
        if block.are_the_other_rows_live() {
            let (at, encoded) = segment.borrow_row(row)?;
            add(at, encoded);
            continue;
        }
        let record = read(row)?;
        let is_visible = known.is_some() || hasher.is_still_visible(&record, &view.index);
        match is_visible && !record.is_tombstone() {
            true => add(record.mod_revision(), record.encoded()),
            false => dead |= 1 << position,
        }
    }
    let bytes = hashed.len() as u64;
    let hash = SegmentHash::new(crc32c::crc32c(&hashed), bytes);
    *block = Block::hashed(hash, dead);
    hasher.add_block(hash);
    Ok(match known {
        None => (read_cost, bytes),
        Some(_) => (rows.len() + (bytes / BYTES_PER_COST) as usize, bytes),
    })
}

/// Bytes of the tombstones exactly at `revision`, which survive a compaction there.
fn tombstone_bytes_at_revision(view: &View, revision: i64) -> Result<u64, SegmentDamage> {
    let mut bytes = 0;
    for record in view.log.iter_from(Revision::start_of(revision)) {
        let record = record?;
        if record.mod_revision().main != revision {
            break;
        }
        if record.is_tombstone() && view.index.survives_compaction(&record, revision) {
            bytes += record.change_meta().quota_bytes();
        }
    }
    Ok(bytes)
}
