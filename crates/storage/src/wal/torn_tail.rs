//! Distinguishes a torn tail from corruption.
//!
//! A crash during a write leaves each sector with either the new bytes or the old zeros. Such a torn write
//! was never reported durable and can be truncated. Truncating anything else could lose acknowledged data.
//!
//! A tail is torn if both of these hold:
//!
//! 1. *A crash can explain the bytes.* The sector with the length field is either zero from there on, or
//!    valid with a later sector of the record zero or missing.
//! 2. *No later write follows.* Each group starts with a checksum record and is written only after the
//!    previous one is durable, so a later checksum record proves that the damaged bytes were durable. Other
//!    records may belong to the same torn group, since disks reorder sectors. Files written by etcd have no
//!    such markers, so there any later record counts.

use crate::vfs::SECTOR_BYTES;

use super::error::WalDamage;
use super::frame::{self, ALIGNMENT_BYTES, FrameReadResult, LENGTH_BYTES, WalRecordType};

/// Returns `Ok(damage)` if the damage at `offset` is a torn tail, so that the WAL file may be truncated
/// there. `file` is the rest of the file from `start`, a sector boundary at or before `offset`.
///
/// # Errors
///
/// The damage to report if it is corruption.
pub(super) fn check_is_torn_tail(
    (start, file): (usize, &[u8]),
    offset: usize,
    has_group_markers: bool,
    damage: WalDamage,
) -> Result<WalDamage, WalDamage> {
    let offset = offset - start;
    // A running member may have truncated the file since the damage was found.
    if offset > file.len() || !looks_like_torn_write(file, offset) {
        return Err(damage);
    }
    match find_later_write_after_damage(file, offset, has_group_markers) {
        Some(behind) => Err(WalDamage::FollowedByRecords {
            cause: Box::new(damage),
            behind: (start + behind) as u64,
        }),
        None => Ok(damage),
    }
}

fn looks_like_torn_write(file: &[u8], offset: usize) -> bool {
    let sector_end = file.len().min(next_sector_boundary(offset));
    let Some((field, body)) = file[offset..].split_first_chunk::<LENGTH_BYTES>() else {
        // The file ends within the length field, so the write was cut short.
        return true;
    };
    let field = u64::from_le_bytes(*field);
    if field == 0 {
        // A sector is written whole or not at all. If the length is still zero, the rest of its sector must be too.
        return file[offset..sector_end].iter().all(|byte| *byte == 0);
    }
    let Some(size) = frame::decode_length_field(field) else {
        // The length field lies within one sector, so a crash cannot leave half of it.
        return false;
    };
    let in_sector = (sector_end - offset - LENGTH_BYTES).min(size);
    if let Err(Some(_)) = frame::parse_possibly_partial_record(&body[..in_sector], size) {
        return false;
    }
    let record_end = offset.saturating_add(LENGTH_BYTES).saturating_add(size);
    // The file may also end within the record's padding.
    let frame_end = offset.saturating_add(frame::frame_len_for_record(size));
    // The first sector has arrived, so the write is torn only if a later one has not.
    frame_end > file.len() || contains_zeroed_sector(file, sector_end, record_end)
}

/// Whether any sector in the range is all zeros. `start` must be sector-aligned; the last sector may be
/// partial.
fn contains_zeroed_sector(file: &[u8], start: usize, end: usize) -> bool {
    start < end
        && file[start..end]
            .chunks(SECTOR_BYTES)
            .any(|part| part.iter().all(|byte| *byte == 0))
}

fn next_sector_boundary(offset: usize) -> usize {
    (offset / SECTOR_BYTES + 1) * SECTOR_BYTES
}

/// Returns the offset of a record that proves that the one at `offset` was durable.
fn find_later_write_after_damage(
    file: &[u8],
    offset: usize,
    has_group_markers: bool,
) -> Option<usize> {
    (offset + ALIGNMENT_BYTES..file.len())
        .step_by(ALIGNMENT_BYTES)
        .find(|at| {
            let FrameReadResult::Record { record, .. } = frame::read_frame(file, *at) else {
                return false;
            };
            match record.kind {
                WalRecordType::Crc => true,
                _ if has_group_markers => false,
                WalRecordType::Metadata => frame::decode_metadata(record.data).is_ok(),
                WalRecordType::Entry => frame::decode_entry(record.data).is_ok(),
                WalRecordType::State => frame::decode_hard_state(record.data).is_ok(),
                WalRecordType::Snapshot => frame::decode_snapshot(record.data).is_ok(),
            }
        })
}
