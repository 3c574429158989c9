//! Memory-mapped files.
//!
//! Point lookups are random, so kernel read-ahead is disabled. A miss then reads one page instead of 128 KiB,
//! which would evict useful pages. Scans prefetch explicitly ([`MappedFile::prefetch`]).

#![allow(unsafe_code)]

use std::fs::File;
use std::io;
use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;
use memmap2::{Advice, Mmap};

use super::recent_prefetches::RecentPrefetches;

/// The unit in which large lists read a mapped file ahead.
const BLOCK_BYTES: usize = 256 << 10;

/// Linux cuts a hint to the disk's read-ahead or largest request, which can be this small, and reports no error.
const HINT_BYTES_MAX: usize = 128 << 10;

/// A hint waits once the disk's queue is full.
const PREFETCH_BYTES_MAX: usize = 16 << 20;

/// The bytes of an immutable file. Clones share them.
#[derive(Clone, Debug)]
pub struct MappedFile {
    bytes: Bytes,
    /// The memory mapping; `None` if the bytes are on the heap.
    map: Option<(Arc<Mmap>, Arc<RecentPrefetches>)>,
}

impl MappedFile {
    /// The file's contents.
    #[must_use]
    pub fn bytes(&self) -> &Bytes {
        &self.bytes
    }

    /// Returns the contents for a reader that goes through them in order, so the kernel reads ahead.
    #[must_use]
    pub fn into_sequential_bytes(self) -> Bytes {
        if let Some((map, _)) = &self.map {
            // If the hint fails, pages are read one by one.
            let _ = map.advise(Advice::Sequential);
        }
        self.bytes
    }

    /// Prefetches the blocks that overlap `range`, and returns their size. It skips those prefetched in the last
    /// few seconds: they are probably still cached, and a system call per value would slow down every list.
    #[must_use]
    pub fn prefetch_blocks_unless_recent(&self, range: Range<usize>) -> usize {
        let Some((_, recent)) = &self.map else {
            return 0;
        };
        let mut requested = 0;
        for block in range.start / BLOCK_BYTES..range.end.div_ceil(BLOCK_BYTES) {
            if recent.record_if_due(block) {
                self.prefetch(block * BLOCK_BYTES..(block + 1) * BLOCK_BYTES);
                requested += BLOCK_BYTES;
            }
        }
        requested
    }

    /// Asks the kernel to read a range in the background. Only a hint; the range is clamped to the file.
    pub fn prefetch(&self, range: Range<usize>) {
        let Some((map, _)) = &self.map else { return };
        let end = (range.end.min(map.len())).min(range.start + PREFETCH_BYTES_MAX);
        for start in (range.start..end).step_by(HINT_BYTES_MAX) {
            // If the prefetch hint fails, pages are simply read on first access.
            let _ = map.advise_range(Advice::WillNeed, start, HINT_BYTES_MAX.min(end - start));
        }
    }
}

impl From<Bytes> for MappedFile {
    fn from(bytes: Bytes) -> Self {
        MappedFile { bytes, map: None }
    }
}

/// Maps a file into memory. The file must no longer change.
pub(super) fn map_file(file: &File) -> io::Result<MappedFile> {
    if file.metadata()?.len() == 0 {
        // An empty mapping is an error on some systems.
        return Ok(Bytes::new().into());
    }
    // SAFETY: the mapped bytes must not change. `VfsFile::map` is only for complete files, which this process
    // never writes or truncates again, and a removed file lives until it is unmapped. The data directory's
    // lock and owner-only permissions keep other processes out. If the owner edits a file anyway, the
    // per-read checksums detect it; truncating it kills the process with SIGBUS.
    // The last WAL file still grows. Only its complete records are read, which stay as they are.
    let map = Arc::new(unsafe { Mmap::map(file) }?);
    // If `madvise` fails, the kernel merely reads ahead more than necessary.
    let _ = map.advise(Advice::Random);
    let recent = RecentPrefetches::new(map.len().div_ceil(BLOCK_BYTES));
    Ok(MappedFile {
        bytes: Bytes::from_owner(SharedMmap(Arc::clone(&map))),
        map: Some((map, Arc::new(recent))),
    })
}

/// Lets `Bytes` co-own a mapping.
struct SharedMmap(Arc<Mmap>);

impl AsRef<[u8]> for SharedMmap {
    fn as_ref(&self) -> &[u8] {
        &self.0
    }
}
