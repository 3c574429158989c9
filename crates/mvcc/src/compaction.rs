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
//! Before removing anything, the pass hashes the history up to C. To avoid reading every file, segment hashes
//! are cached between compactions, and a first scan invalidates those of segments that are about to lose
//! records. Passes run one at a time, in order.
//!
//! Source: etcd v3.7.1, `server/storage/mvcc/key_index.go` (`compact`) and
//! `server/storage/mvcc/kvstore_compaction.go`.

use kvorum_storage::segment::Damage;

use crate::compaction_pass::{Pass, Stage};
use crate::hash::Hasher;
use crate::store::Store;
use crate::{Change, CompactError, HashKv, Record, Revision, View};

/// Records per batch when compacting synchronously.
const FORGET_STEP: usize = 1024;

/// The result of [`Store::compact_step`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct CompactStep {
    /// Records that this step removed.
    pub removed: u64,
    /// The compaction that this step completed, if any.
    pub finished: Option<CompactFinished>,
    /// Whether there is more to do.
    pub pending: bool,
}

/// A compaction whose records have all been removed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct CompactFinished {
    /// The compacted revision.
    pub revision: i64,
    /// Records removed in all its steps.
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
    /// [`CompactError::Compacted`] at or below the last compaction, [`CompactError::Future`] above
    /// the current revision, and [`CompactError::Damaged`].
    pub fn compact(&mut self, revision: i64) -> Result<(), CompactError> {
        let (compacted, current) = (self.view.compacted, self.view.current);
        if revision <= compacted {
            return Err(CompactError::Compacted {
                asked: revision,
                compacted,
            });
        }
        if revision > current {
            return Err(CompactError::Future {
                asked: revision,
                current,
            });
        }
        self.free_bytes(revision)?;
        self.view
            .hashes
            .begin(Hasher::new(revision, compacted, true));
        self.view.compacted = revision;
        tracing::debug!(revision, "starting compaction");
        self.passes.push_back(Pass {
            previous: compacted,
            compacted: revision,
            stage: Stage::Mark {
                next: Revision::start_of(compacted + 1),
            },
            removed: 0,
        });
        Ok(())
    }

    /// Advances the oldest pending compaction by at most `budget` records (at least one).
    ///
    /// # Errors
    ///
    /// [`Damage`] if a segment is corrupt. The process must stop.
    pub fn compact_step(&mut self, budget: usize) -> Result<CompactStep, Damage> {
        let Some(mut pass) = self.passes.pop_front() else {
            return Ok(CompactStep::default());
        };
        let budget = budget.max(1);
        let removed_before = pass.removed;
        let (mut left, mut done) = (budget, None);
        while left > 0 && done.is_none() {
            left -= match pass.stage {
                Stage::Mark { .. } => self.mark_step(&mut pass, left)?,
                Stage::Hash { .. } => self.hash_step(&mut pass, left)?,
                Stage::Remove { .. } => self.remove_step(&mut pass, left, &mut done)?,
            };
        }
        let removed = pass.removed - removed_before;
        let finished = done.map(|hash| CompactFinished {
            revision: pass.compacted,
            removed: pass.removed,
            hash,
        });
        if finished.is_none() {
            self.passes.push_front(pass);
        }
        self.counts.compacted_records += removed;
        Ok(CompactStep {
            removed,
            finished,
            pending: !self.passes.is_empty(),
        })
    }

    /// Compacts synchronously, to drop compacted records that an imported database still contained.
    pub(crate) fn forget_through(&mut self, revision: i64) -> Result<(), Damage> {
        self.free_bytes(revision)?;
        self.view.compacted = revision;
        let mut next = Revision::default();
        loop {
            let visited = visited(&self.view, next, revision, FORGET_STEP)?;
            for record in &visited {
                self.remove_by(record, -1, revision);
            }
            let Some(resume) = resume_after(&visited, FORGET_STEP) else {
                return Ok(());
            };
            next = resume;
        }
    }

    /// Resets the reported database size to the size in use.
    pub fn defragment(&mut self) {
        self.view.sizes.defragment();
    }

    /// Invalidates the cached hashes of segments that will lose records. Returns the number of records
    /// visited.
    fn mark_step(&mut self, pass: &mut Pass, budget: usize) -> Result<usize, Damage> {
        let Stage::Mark { next } = &mut pass.stage else {
            return Ok(0);
        };
        let visited = if self.segments.has_sections() {
            visited(&self.view, *next, pass.compacted, budget)?
        } else {
            Vec::new()
        };
        for record in &visited {
            let at = record.mod_revision();
            let before = Revision {
                sub: at.sub - 1,
                ..at
            };
            let history = self.view.index.history(record.key());
            let superseded = history.and_then(|history| history.floor(before));
            let run = superseded.and_then(|superseded| self.view.log.segment_of(superseded.mod_revision()));
            run.into_iter()
                .for_each(|id| self.segments.forget_section(id));
        }
        match resume_after(&visited, budget) {
            Some(resume) => *next = resume,
            None => {
                pass.stage = Stage::Hash {
                    hasher: Hasher::new(pass.compacted, pass.previous, true),
                    next: Revision::default(),
                    section_of: None,
                }
            }
        }
        Ok(visited.len())
    }

    /// Hashes records of one run, or a whole segment if its hash is cached. Returns the number of records
    /// visited; a cached hash counts as one.
    fn hash_step(&mut self, pass: &mut Pass, budget: usize) -> Result<usize, Damage> {
        let Stage::Hash {
            hasher,
            next,
            section_of,
        } = &mut pass.stage
        else {
            return Ok(0);
        };
        // Only segments below the previous compaction can have the same hash next time.
        let old = Revision::end_of(hasher.compacted());
        let run = self.view.log.segment_from(*next);
        let run = run.filter(|segment| Revision::from(segment.last()) <= old);
        let Some((id, first, last)) = run.map(|s| (s.id(), s.first().into(), s.last().into()))
        else {
            return self.hash_the_rest(pass, budget);
        };
        let past_end = resume_behind(last);
        if *next <= first {
            if let Some(section) = self.segments.section(id) {
                hasher.take_section(section);
                *next = past_end;
                return Ok(1);
            }
            hasher.begin_section();
            *section_of = Some(id);
        }
        let records = self.view.log.from(*next);
        let inside = |record: &Result<Record, Damage>| {
            let at = record.as_ref().map(Record::mod_revision);
            at.is_ok_and(|at| at <= last) || record.is_err()
        };
        let records = records.take_while(inside).take(budget);
        let records: Vec<Record> = records.collect::<Result<_, _>>()?;
        for record in &records {
            hasher.offer(record, &self.view.index);
        }
        *next = match records.last() {
            Some(record) if record.mod_revision() < last => resume_behind(record.mod_revision()),
            _ => past_end,
        };
        if *next == past_end
            && let Some(section) = hasher.end_section()
            && *section_of == Some(id)
        {
            self.segments.keep_section(id, section);
        }
        self.view.hashes.advance(hasher, *next);
        Ok(records.len())
    }

    /// Hashes the records after the last cacheable segment.
    fn hash_the_rest(&mut self, pass: &mut Pass, budget: usize) -> Result<usize, Damage> {
        let Stage::Hash { hasher, next, .. } = &mut pass.stage else {
            return Ok(0);
        };
        let visited = visited(&self.view, *next, pass.compacted, budget)?;
        for record in &visited {
            hasher.offer(record, &self.view.index);
        }
        if let Some(resume) = resume_after(&visited, budget) {
            *next = resume;
            self.view.hashes.advance(hasher, resume);
            return Ok(visited.len());
        }
        let hash = hasher.clone().finish();
        self.view.hashes.finish(hash);
        pass.stage = Stage::Remove {
            hash,
            next: Revision::start_of(pass.previous.max(0)),
        };
        Ok(visited.len())
    }

    /// Removes the changes that the next records supersede, and sets `done` at the end of the pass. Returns
    /// the number of records visited.
    fn remove_step(
        &mut self,
        pass: &mut Pass,
        budget: usize,
        done: &mut Option<HashKv>,
    ) -> Result<usize, Damage> {
        let Stage::Remove { hash, next } = &mut pass.stage else {
            return Ok(0);
        };
        let visited = visited(&self.view, *next, pass.compacted, budget)?;
        for record in &visited {
            pass.removed += self.remove_by(record, pass.previous, pass.compacted);
        }
        match resume_after(&visited, budget) {
            Some(resume) => *next = resume,
            None => *done = Some(*hash),
        }
        Ok(visited.len())
    }

    /// Removes the key's changes before `record`, and `record` itself if it is a tombstone below `compacted`.
    /// Returns their number.
    fn remove_by(&mut self, record: &Record, previous: i64, compacted: i64) -> u64 {
        let at = record.mod_revision();
        if at.main == previous && !record.is_tombstone() {
            return 0;
        }
        let inclusive = record.is_tombstone() && at.main < compacted;
        let mut dead: Vec<Change> = Vec::new();
        self.view
            .index
            .forget(record.key(), at, inclusive, |change| dead.push(*change));
        dead.iter().for_each(|change| self.note_dead(change));
        dead.len() as u64
    }

    /// Subtracts the bytes that a compaction at `revision` frees from the size in use.
    ///
    /// A put is freed when the compaction reaches the key's next change, a tombstone when the compaction
    /// passes it. The log sums both by revision. Tombstones exactly at `revision` survive until the next
    /// compaction.
    fn free_bytes(&mut self, revision: i64) -> Result<(), Damage> {
        let view = &mut self.view;
        let passed = view.log.frees_bytes(view.compacted + 1..=revision)?;
        let lingering = lingering_tombstone_bytes(view, revision)?;
        view.sizes
            .shrink(passed + self.lingering_tombstone_bytes - lingering);
        self.lingering_tombstone_bytes = lingering;
        Ok(())
    }
}

/// Reads at most `budget` records from `next` up to and including revision `through`.
fn visited(
    view: &View,
    next: Revision,
    through: i64,
    budget: usize,
) -> Result<Vec<Record>, Damage> {
    let end = Revision::end_of(through);
    let inside = |record: &Result<Record, Damage>| {
        let at = record.as_ref().map(Record::mod_revision);
        at.is_ok_and(|at| at <= end) || record.is_err()
    };
    view.log
        .from(next)
        .take_while(inside)
        .take(budget)
        .collect()
}

/// Returns where the next batch starts, or `None` if this one was short and therefore the last.
fn resume_after(visited: &[Record], budget: usize) -> Option<Revision> {
    let last = visited.last().filter(|_| visited.len() == budget)?;
    Some(resume_behind(last.mod_revision()))
}

fn resume_behind(at: Revision) -> Revision {
    Revision {
        sub: at.sub + 1,
        ..at
    }
}

/// Bytes of the tombstones exactly at `revision`, which survive a compaction there.
fn lingering_tombstone_bytes(view: &View, revision: i64) -> Result<u64, Damage> {
    let mut bytes = 0;
    for record in view.log.from(Revision::start_of(revision)) {
        let record = record?;
        if record.mod_revision().main != revision {
            break;
        }
        if record.is_tombstone() && view.index.keeps(&record, revision) {
            bytes += record.change().counted_bytes();
        }
    }
    Ok(bytes)
}
