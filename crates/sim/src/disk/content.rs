//! File contents, both as the process sees them and as they are guaranteed to survive a crash.

use std::collections::{BTreeMap, BTreeSet};

use kvorum_storage::vfs::SECTOR_BYTES;

use super::FaultCounts;
use crate::random::SimRng;

/// All files of the simulated disk, including unlinked ones.
#[derive(Clone, Default)]
pub(super) struct InodeTable {
    inodes: BTreeMap<u64, Inode>,
    next: u64,
}

#[derive(Clone, Default)]
pub(super) struct Inode {
    /// Contents in the page cache.
    pub(super) current: Vec<u8>,
    /// Contents guaranteed to be on disk.
    durable: Vec<u8>,
    /// Sectors in which `current` may differ from `durable`.
    dirty: BTreeSet<usize>,
    /// Sectors whose sync failed. The page cache treats them as clean, so later syncs skip them until they
    /// are rewritten. They may or may not be on disk.
    failed_sync_sectors: BTreeSet<usize>,
    reserved_bytes: u64,
    /// The number of open handles to this file.
    pub(super) handles: u64,
    /// The handle that holds the exclusive lock.
    pub(super) locked_by: Option<u64>,
}

impl InodeTable {
    pub(super) fn create_inode(&mut self) -> u64 {
        self.next += 1;
        self.inodes.insert(self.next, Inode::default());
        self.next
    }

    #[cfg(test)]
    pub(super) fn inode_count(&self) -> usize {
        self.inodes.len()
    }

    pub(super) fn inode(&self, inode: u64) -> &Inode {
        self.inodes
            .get(&inode)
            .expect("a linked or open file on the simulated disk must have an inode")
    }

    pub(super) fn inode_mut(&mut self, inode: u64) -> &mut Inode {
        self.inodes
            .get_mut(&inode)
            .expect("a linked or open file on the simulated disk must have an inode")
    }

    /// Drops all handles and locks, as when the process exits.
    pub(super) fn close_all(&mut self) {
        for inode in self.inodes.values_mut() {
            inode.locked_by = None;
            inode.handles = 0;
        }
    }

    /// Frees files that are neither open nor linked from a directory.
    pub(super) fn free_unreferenced(&mut self, linked_inodes: &BTreeSet<u64>) {
        self.inodes
            .retain(|id, inode| inode.handles > 0 || linked_inodes.contains(id));
    }

    pub(super) fn flip_bit(&mut self, inode: u64, byte: usize, bit: u8) {
        let inode = self.inode_mut(inode);
        inode.current[byte] ^= 1 << (bit % 8);
        if let Some(durable) = inode.durable.get_mut(byte) {
            *durable ^= 1 << (bit % 8);
        }
    }

    /// Simulates a power loss. Files that are not in `alive` are dropped.
    pub(super) fn crash(&mut self, alive: &[u64], random: &mut SimRng, counts: &mut FaultCounts) {
        self.inodes.retain(|inode, _| alive.contains(inode));
        for inode in self.inodes.values_mut() {
            inode.crash(random, counts);
        }
    }
}

impl Inode {
    pub(super) fn allocated_bytes(&self) -> u64 {
        self.reserved_bytes.max(self.current.len() as u64)
    }

    pub(super) fn reserve(&mut self, length: u64) {
        self.reserved_bytes = self.reserved_bytes.max(length);
    }

    pub(super) fn write(&mut self, offset: usize, bytes: &[u8]) {
        if self.current.len() < offset + bytes.len() {
            self.set_length(offset + bytes.len());
        }
        self.current[offset..offset + bytes.len()].copy_from_slice(bytes);
        self.mark_dirty(offset, offset + bytes.len());
    }

    pub(super) fn set_length(&mut self, length: usize) {
        let old = self.current.len();
        self.current.resize(length, 0);
        self.mark_dirty(old.min(length), old.max(length));
        self.reserved_bytes = self.reserved_bytes.min(length as u64);
    }

    pub(super) fn sync(&mut self) {
        let before = std::mem::replace(&mut self.durable, self.current.clone());
        for sector in &self.failed_sync_sectors {
            let start = sector * SECTOR_BYTES;
            let end = (start + SECTOR_BYTES).min(self.durable.len());
            for (at, byte) in self.durable[..end].iter_mut().enumerate().skip(start) {
                *byte = before.get(at).copied().unwrap_or(0);
            }
        }
        self.dirty.clear();
    }

    /// Like Linux, marks the dirty sectors clean although they were not written.
    pub(super) fn mark_sync_failed(&mut self) {
        self.failed_sync_sectors.append(&mut self.dirty);
    }

    /// Makes a byte range durable, extending the durable length if needed.
    pub(super) fn sync_range(&mut self, start: usize, end: usize) {
        if self.durable.len() < end {
            self.durable.resize(end, 0);
        }
        self.durable[start..end].copy_from_slice(&self.current[start..end]);
    }

    fn mark_dirty(&mut self, start: usize, end: usize) {
        if start < end {
            for sector in start / SECTOR_BYTES..=(end - 1) / SECTOR_BYTES {
                self.failed_sync_sectors.remove(&sector);
                self.dirty.insert(sector);
            }
        }
    }

    /// Keeps or loses each unsynced sector, and picks a length between the durable and the current one.
    fn crash(&mut self, random: &mut SimRng, counts: &mut FaultCounts) {
        let (low, high) = {
            let (durable, current) = (self.durable.len() as u64, self.current.len() as u64);
            (durable.min(current), durable.max(current))
        };
        let length = match random.below(3) {
            0 => self.durable.len() as u64,
            1 => self.current.len() as u64,
            _ => random.between(low, high),
        };
        let mut survivor = self.durable.clone();
        survivor.resize(length as usize, 0);
        let mut unsure = std::mem::take(&mut self.dirty);
        unsure.append(&mut self.failed_sync_sectors);
        // The share of unsynced sectors to keep, in quarters. Includes 0 and 4, so that writes are also lost
        // or kept entirely.
        let kept_of_four = random.below(5);
        let (mut kept, mut lost) = (0, 0);
        for sector in unsure {
            let start = sector * SECTOR_BYTES;
            let end = (start + SECTOR_BYTES)
                .min(self.current.len())
                .min(survivor.len());
            if start >= end {
                continue;
            }
            if random.chance(kept_of_four, 4) {
                survivor[start..end].copy_from_slice(&self.current[start..end]);
                kept += 1;
            } else {
                lost += 1;
            }
        }
        counts.sectors_kept += kept;
        counts.sectors_lost += lost;
        counts.files_torn += u64::from(kept > 0 && lost > 0);
        self.durable.clone_from(&survivor);
        self.current = survivor;
        self.reserved_bytes = 0;
        self.locked_by = None;
    }
}
