//! The content of a disk whose write cache does not survive a power cut.
//!
//! A disk promises only that a flush makes the writes durable that it has completed before. Of each block that has been
//! written since, a power cut may leave any version, whatever it leaves of the others.

use std::collections::BTreeMap;
use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt as _;

use kvorum_e2e::rng::TestRng;

/// The disk writes a block completely or not at all.
const BLOCK_BYTES: u64 = 4096;

pub(super) struct CachedImage {
    /// Has the newest version of each block, as reads see it.
    file: File,
    /// By offset, the versions that have been overwritten since the last flush. The first one is durable.
    overwritten: BTreeMap<u64, Vec<Vec<u8>>>,
}

impl CachedImage {
    pub(super) fn new(file: File) -> Self {
        let overwritten = BTreeMap::new();
        Self { file, overwritten }
    }

    pub(super) fn read(&self, offset: u64, bytes: usize) -> io::Result<Vec<u8>> {
        let mut data = vec![0; bytes];
        self.file.read_exact_at(&mut data, offset)?;
        Ok(data)
    }

    pub(super) fn write(&mut self, offset: u64, data: &[u8]) -> io::Result<()> {
        let blocks = offset - offset % BLOCK_BYTES..offset + data.len() as u64;
        for block in blocks.step_by(BLOCK_BYTES as usize) {
            let old = self.read(block, BLOCK_BYTES as usize)?;
            self.overwritten.entry(block).or_default().push(old);
        }
        self.file.write_all_at(data, offset)
    }

    pub(super) fn flush(&mut self) {
        self.overwritten.clear();
    }

    /// Sets each unflushed block to one of its versions. Returns how many have lost their newest.
    pub(super) fn lose_power(&mut self, rng: &mut TestRng) -> io::Result<usize> {
        let mut lost = 0;
        for (offset, versions) in std::mem::take(&mut self.overwritten) {
            let choice = rng.random_below(versions.len() as u64 + 1);
            if let Some(older) = versions.get(choice as usize) {
                self.file.write_all_at(older, offset)?;
                lost += 1;
            }
        }
        Ok(lost)
    }
}

#[test]
fn power_cut_keeps_flushed_blocks_and_a_seeded_choice_of_the_others() -> io::Result<()> {
    const BLOCK: usize = BLOCK_BYTES as usize;
    let versions_after_cut = |seed| -> io::Result<Vec<u8>> {
        let file = tempfile::tempfile()?;
        file.set_len(64 * BLOCK_BYTES)?;
        let mut image = CachedImage::new(file);
        image.write(0, &[1; 64 * BLOCK])?;
        image.flush();
        for version in [2, 3] {
            image.write(8 * BLOCK_BYTES, &[version; 56 * BLOCK])?;
        }
        assert_eq!(image.read(8 * BLOCK_BYTES, 56 * BLOCK)?, [3; 56 * BLOCK]);
        image.lose_power(&mut TestRng::new(seed))?;
        let content = image.read(0, 64 * BLOCK)?;
        Ok(content.into_iter().step_by(BLOCK).collect())
    };
    let versions = versions_after_cut(1)?;
    assert_eq!(versions[..8], [1; 8]);
    let unflushed = std::collections::BTreeSet::from_iter(&versions[8..]);
    assert_eq!(Vec::from_iter(unflushed), [&1, &2, &3]);
    assert_eq!(versions, versions_after_cut(1)?);
    assert_ne!(versions, versions_after_cut(2)?);
    Ok(())
}
