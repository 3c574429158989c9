//! Carries block hashes over a restart, and to the receiver of a snapshot. `docs/formats/checkpoint.md` has the format.
//!
//! A block's hash names the rows that it leaves out, and segments never change. So a saved hash is true however old it is,
//! and need not agree with any checkpoint. Whatever is missing or damaged is hashed again when a compaction needs it.

use std::collections::BTreeMap;

use bytes::{Buf as _, BufMut as _};
use kvorum_storage::segment::{HISTORY_SEGMENT_BYTES, SegmentId};

use crate::block_hashes::SavedHashes;
use crate::store::Store;

const HEADER: &[u8] = b"kvorum-hashes 1\n";

/// The hashes are saved once compactions have read the store's size divided by this. A save then writes much less than
/// they have read, and a restart loses little of their work.
const UNSAVED_DIVISOR: u64 = 16;

impl SavedHashes {
    /// Encodes them in one part per segment. For a snapshot, `first` is the ID that its first segment gets.
    pub fn encode(&self, first: Option<SegmentId>) -> impl Iterator<Item = Vec<u8>> {
        let segments = self.segments.iter();
        let records = segments.map(move |(position, segment, blocks)| {
            let id = first.map_or(segment.id(), |it| SegmentId(it.0 + position));
            let mut body = id.0.to_le_bytes().to_vec();
            body.put_u32_le(segment.checksum_with_id(id));
            blocks.encode(&mut body);
            let head = [body.len() as u32, crc32c::crc32c(&body)].map(u32::to_le_bytes);
            [head.as_flattened(), &body].concat()
        });
        std::iter::once(HEADER.to_vec()).chain(records)
    }
}

impl Store {
    /// Captures the block hashes, which belong to the segments of the current view.
    pub fn block_hashes(&self) -> SavedHashes {
        let segments = (0..).zip(self.view.log.segments());
        let hashed = segments.filter_map(|(position, (id, segment))| {
            let blocks = self.segments.block_hashes.get(&id)?;
            Some((position, segment?.clone(), blocks.clone()))
        });
        SavedHashes {
            segments: hashed.collect(),
            are_deaths_marked: !self.is_invalidating_hashes(),
        }
    }

    /// Returns the hashes if they are worth saving. `listed` are the segments of the newest durable checkpoint.
    pub fn take_hashes_to_save(&mut self, listed: &[SegmentId]) -> Option<SavedHashes> {
        let run_bytes = self.segments.seal_bytes.unwrap_or(HISTORY_SEGMENT_BYTES);
        let due_bytes = run_bytes.max(self.view.sizes.in_use_bytes / UNSAVED_DIVISOR);
        if self.segments.unsaved_hashed_bytes < due_bytes {
            return None;
        }
        self.segments.unsaved_hashed_bytes = 0;
        // After a crash, another segment may get the ID of one that no checkpoint has covered.
        let (mut hashes, newest) = (self.block_hashes(), *listed.iter().max()?);
        hashes.segments.retain(|it| it.1.id() <= newest);
        Some(hashes)
    }

    /// Gives a store that was just restored the hashes of [`SavedHashes::encode`], up to the first damage.
    pub fn load_hashes(&mut self, file: &[u8]) {
        let mut rest = file.strip_prefix(HEADER).unwrap_or_default();
        let saved = BTreeMap::from_iter(std::iter::from_fn(|| take_record(&mut rest)));
        for segment in self.view.log.segments().filter_map(|it| it.1) {
            if let Some(encoded) = saved.get(&(segment.id(), segment.checksum()))
                && let Some(blocks) = self.segments.block_hashes.get_mut(&segment.id())
            {
                blocks.load(encoded);
            }
        }
    }
}

/// Returns a segment's ID and table checksum, and its encoded blocks.
fn take_record<'a>(rest: &mut &'a [u8]) -> Option<((SegmentId, u32), &'a [u8])> {
    let (length, checksum) = (rest.try_get_u32_le().ok()?, rest.try_get_u32_le().ok()?);
    let mut body = rest.split_off(..length as usize)?;
    let is_intact = crc32c::crc32c(body) == checksum;
    let id = SegmentId(body.try_get_u64_le().ok()?);
    is_intact.then_some(((id, body.try_get_u32_le().ok()?), body))
}
