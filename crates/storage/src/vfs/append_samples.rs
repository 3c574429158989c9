//! Proves that another program has overwritten a log in place, as `cp` and `rsync --inplace` do.
//!
//! The file keeps its name and its inode, so only its bytes show the change. An older copy lacks the latest appends, so it
//! is enough to read back the first bytes of a few of them. The writer makes no system call for that.
//!
//! A copy from before the last check is always noticed. A younger one can slip between the samples of a busy log, and then
//! leaves a hole that the next start refuses as damage.

use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt as _;
use std::sync::{Mutex, MutexGuard, PoisonError};

/// The most reads per check. They may go to the disk, because a busy log leaves the page cache quickly.
const SAMPLES_MAX: usize = 16;
/// A WAL record begins with its length and its checksum.
const SAMPLE_BYTES: usize = 16;

#[derive(Clone, Copy, Debug)]
struct Sample {
    offset: u64,
    bytes: [u8; SAMPLE_BYTES],
}

impl Sample {
    fn is_gone_from(&self, file: &File) -> bool {
        let mut found = [0; SAMPLE_BYTES];
        match file.read_exact_at(&mut found, self.offset) {
            Ok(()) => found != self.bytes,
            // A failing disk proves nothing, nor does a read that the writer's direct I/O has got in the way of.
            Err(error) => error.kind() == io::ErrorKind::UnexpectedEof,
        }
    }
}

/// Samples of the appends to one file since the last check.
#[derive(Debug, Default)]
pub(super) struct AppendSamples(Mutex<State>);

#[derive(Debug, Default)]
struct State {
    /// Evenly spread over the appends. The first is the latest append before the last check.
    spread: Vec<Sample>,
    /// How often `spread` has been thinned out by half.
    halvings: u32,
    appends: u64,
    latest: Option<Sample>,
    /// A sample that a check has missed in the file.
    missed: Option<Sample>,
}

impl AppendSamples {
    /// Call it once `bytes` have been written at `offset`.
    pub(super) fn record(&self, offset: u64, bytes: &[u8]) {
        let Some(&bytes) = bytes.first_chunk() else {
            return;
        };
        let (sample, mut state) = (Sample { offset, bytes }, self.lock());
        state.latest = Some(sample);
        state.appends += 1;
        if state.appends.trailing_zeros() >= state.halvings {
            state.spread.push(sample);
        }
        if state.spread.len() == SAMPLES_MAX {
            let mut is_kept = false;
            state.spread.retain(|_| {
                is_kept = !is_kept;
                is_kept
            });
            state.halvings += 1;
        }
    }

    /// Whether `file` lacks bytes that were appended to it. The writer never waits for these reads.
    pub(super) fn check(&self, file: &File) -> bool {
        let mut state = self.lock();
        let (missed, latest) = (state.missed, state.latest);
        let mut samples = Vec::from_iter(missed);
        samples.append(&mut state.spread);
        samples.extend(latest);
        state.spread.extend(latest);
        (state.halvings, state.appends) = (0, 0);
        drop(state);
        let missed = samples.into_iter().find(|it| it.is_gone_from(file));
        self.lock().missed = missed;
        missed.is_some()
    }

    /// The result of the last check.
    pub(super) fn has_missed_any(&self) -> bool {
        self.lock().missed.is_some()
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Makes `before` appends, copies the file, makes `lost` appends, overwrites the file with the copy, and makes `after` more.
    fn is_noticed([before, lost, after]: [u64; 3], checks_before_overwrite: bool) -> bool {
        let (file, samples) = (tempfile::tempfile().unwrap(), AppendSamples::default());
        let append = |numbers: std::ops::Range<u64>| {
            for offset in numbers.map(|it| 32 * it) {
                file.write_all_at(&[7; 32], offset).unwrap();
                samples.record(offset, &[7; 32]);
            }
        };
        append(0..before + lost);
        if checks_before_overwrite {
            assert!(!samples.check(&file));
        }
        file.set_len(32 * before).unwrap();
        append(before + lost..before + lost + after);
        assert!(samples.lock().spread.len() < SAMPLES_MAX);
        let is_noticed = samples.check(&file);
        assert_eq!(samples.check(&file), is_noticed, "the verdict lasts");
        is_noticed
    }

    #[test]
    fn older_copy_is_noticed_also_after_further_appends() {
        for counts in [[0, 1, 0], [5, 1, 5], [1_000, 1, 0], [500, 200, 500]] {
            assert!(is_noticed(counts, false), "{counts:?}");
        }
        assert!(is_noticed([1_000, 1, 1_000], true));
    }

    #[test]
    fn current_copy_loses_nothing() {
        assert!(!is_noticed([100, 0, 100], false));
        assert!(!is_noticed([100, 0, 0], true));
    }
}
