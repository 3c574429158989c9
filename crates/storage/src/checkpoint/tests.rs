//! Tests of corrupt manifests, and of checkpoints that crash at each disk call.

use std::path::PathBuf;

use bytes::Bytes;
use kvorum_proto::ids::{LogIndex, Term};
use proptest::prelude::*;

use super::*;
use crate::segment::{ChangeRevision, Segment, SegmentBuilder, SegmentEntry, SegmentId};
use crate::vfs::crash_disk::{CrashDisk, UnsyncedWrites};
use crate::vfs::{DIRECTORY_MODE, FILE_MODE, OpenMode, Vfs, VfsFile as _};

fn listed_segment(id: u64, first: i64, last: i64) -> ListedSegment {
    let revision = |main| ChangeRevision { main, sub: 3 };
    ListedSegment {
        id: SegmentId(id),
        file_bytes: 4096 + id,
        checksum: 0xdead_beef,
        first: revision(first),
        last: revision(last),
    }
}

fn sample_manifest() -> Manifest {
    Manifest {
        index: LogIndex(1234),
        term: Term(7),
        next_segment: SegmentId(9),
        segments: vec![
            listed_segment(5, 2, 10),
            listed_segment(3, 11, 11),
            listed_segment(8, 15, 900),
        ],
        body: Bytes::from_static(b"leases, alarms, members"),
    }
}

#[test]
fn manifest_with_any_flipped_bit_is_rejected() {
    let file = sample_manifest().encode();
    assert_eq!(
        Manifest::decode(&file.clone().into()),
        Ok(sample_manifest())
    );
    for at in 0..file.len() {
        for bit in 0..8 {
            let mut damaged = file.clone();
            damaged[at] ^= 1 << bit;
            let refused = Manifest::decode(&damaged.into());
            let (offset, _) = refused.expect_err("a flipped bit must be detected");
            assert!(offset <= file.len() as u64, "bit {bit} of byte {at}");
        }
    }
}

#[test]
fn truncated_or_extended_manifest_is_rejected() {
    let file = Bytes::from(sample_manifest().encode());
    for length in 0..file.len() {
        Manifest::decode(&file.slice(..length)).expect_err("a truncated manifest must be rejected");
    }
    let mut longer = file.to_vec();
    longer.push(0);
    Manifest::decode(&longer.into()).expect_err("trailing bytes must be rejected");
}

#[test]
fn manifest_with_unordered_segments_is_rejected() {
    for segments in [
        vec![listed_segment(1, 5, 9), listed_segment(2, 9, 12)],
        vec![listed_segment(1, 5, 4)],
    ] {
        let manifest = Manifest {
            segments,
            ..sample_manifest()
        };
        let refused = Manifest::decode(&manifest.encode().into());
        assert_eq!(refused, Err((48, ManifestDamage::Order)));
    }
}

proptest! {
    #[test]
    fn reading_corrupt_manifest_never_panics(
        edits in proptest::collection::vec((any::<prop::sample::Index>(), any::<u8>()), 0..6),
        length in any::<prop::sample::Index>(),
    ) {
        let mut file = sample_manifest().encode();
        file.truncate(length.index(file.len() + 1));
        for (at, byte) in edits {
            if !file.is_empty() {
                let at = at.index(file.len());
                file[at] = byte;
            }
        }
        let decoded = Manifest::decode(&file.clone().into());
        if let Ok(manifest) = decoded {
            prop_assert_eq!(manifest.encode(), file);
        }
    }
}

fn state_dir() -> PathBuf {
    PathBuf::from("/state")
}

fn one_record_segment(id: u64, revision: i64) -> Bytes {
    let mut builder = SegmentBuilder::new(SegmentId(id));
    builder.push(&SegmentEntry {
        revision: ChangeRevision {
            main: revision,
            sub: 0,
        },
        key: b"key",
        create_revision: 1,
        version: revision,
        lease: 0,
        stored_bytes: 700,
        frees_bytes: 0,
        encoded: &[&b"\x0a\x03key"[..], &[id as u8; 700]].concat(),
    });
    builder.finish()
}

/// Writes a checkpoint that adds one segment. Every third checkpoint also replaces all earlier segments.
fn write_checkpoint(
    directory: &CheckpointDir<CrashDisk>,
    number: u64,
    open: &mut Vec<Segment>,
) -> Result<(), CheckpointFileError> {
    let write = |id, revision| {
        let image = one_record_segment(id, revision);
        let (front, back) = image.split_at(300);
        directory.write_segment_chunk(SegmentId(id), 0, front)?;
        directory.write_segment_chunk(SegmentId(id), 300, back)?;
        directory.sync_and_open_segment(SegmentId(id))
    };
    let mut old = Vec::new();
    if number.is_multiple_of(3) {
        old = std::mem::take(open);
        open.push(write(2 * number + 1, number as i64 - 1)?);
    }
    open.push(write(2 * number, number as i64)?);
    directory.sync_directory()?;
    directory.replace_manifest(&Manifest {
        index: LogIndex(number),
        term: Term(1),
        next_segment: SegmentId(2 * number + 2),
        segments: open.iter().map(ListedSegment::from_segment).collect(),
        body: Bytes::from(vec![number as u8; 600]),
    })?;
    for segment in old {
        directory.remove_segment(segment.id())?;
    }
    Ok(())
}

/// Writes up to seven checkpoints, until the disk crashes. Returns the number completed.
fn write_checkpoints_until_crash(disk: &CrashDisk) -> u64 {
    let created = disk
        .create_directory(&state_dir(), DIRECTORY_MODE)
        .and_then(|()| disk.sync_directory(&PathBuf::from("/")));
    if created.is_err() {
        return 0;
    }
    let directory = CheckpointDir::new(disk.clone(), state_dir());
    let mut open = Vec::new();
    let numbers = 1..=7;
    let completed =
        numbers.take_while(|number| write_checkpoint(&directory, *number, &mut open).is_ok());
    completed.last().unwrap_or(0)
}

/// Asserts that after a crash the disk holds the last completed checkpoint or the next one.
fn assert_checkpoint_recovers(disk: &CrashDisk, completed: u64, context: &str) {
    let directory = CheckpointDir::new(disk.clone(), state_dir());
    let manifest = directory
        .load_manifest()
        .unwrap_or_else(|e| panic!("{context}: {e}"));
    let Some(manifest) = manifest else {
        return assert_eq!(completed, 0, "{context}: the manifest is lost");
    };
    let index = manifest.index.0;
    assert!(
        (completed..=completed + 1).contains(&index),
        "{context}: manifest of {index}"
    );
    for listed in &manifest.segments {
        let opened = directory.open_segment(listed);
        let segment = opened.unwrap_or_else(|e| panic!("{context}: {e}"));
        segment
            .read_row(0)
            .unwrap_or_else(|e| panic!("{context}: {e}"));
    }
    directory.remove_leftover_files(&manifest.segments).unwrap();
    let left = disk.list(&state_dir()).unwrap().len();
    assert_eq!(
        left,
        manifest.segments.len() + 1,
        "{context}: unlisted files remain"
    );
}

#[test]
fn crash_anywhere_leaves_old_or_new_checkpoint() {
    let disk = CrashDisk::new();
    assert_eq!(write_checkpoints_until_crash(&disk), 7);
    assert_checkpoint_recovers(&disk, 7, "without a crash");
    let calls = disk.mutating_call_count();
    assert!(calls > 60, "too few disk calls for a meaningful test");
    for at in 1..=calls {
        let disk = CrashDisk::new();
        disk.crash_on_nth_call(at);
        let completed = write_checkpoints_until_crash(&disk);
        let torn = [1, 2, 3].map(|seed| UnsyncedWrites::Torn {
            seed: at << 8 ^ seed,
        });
        for mode in [UnsyncedWrites::Lost, UnsyncedWrites::Kept]
            .into_iter()
            .chain(torn)
        {
            let recovered = disk.after_crash(mode);
            if recovered.exists(&state_dir()).unwrap() {
                assert_checkpoint_recovers(
                    &recovered,
                    completed,
                    &format!("crash at call {at}, {mode:?}"),
                );
            }
        }
    }
}

#[test]
fn missing_or_swapped_segment_error_names_the_file() {
    let disk = CrashDisk::new();
    assert_eq!(write_checkpoints_until_crash(&disk), 7);
    let directory = CheckpointDir::new(disk.clone(), state_dir());
    let manifest = directory.load_manifest().unwrap().unwrap();
    let listed = manifest.segments[0];
    directory.remove_segment(listed.id).unwrap();
    let error = directory.open_segment(&listed).unwrap_err().to_string();
    assert_eq!(error, "/state/000000000000000d.seg: opening failed");
    let replacement = one_record_segment(listed.id.0, 77);
    directory
        .write_segment_chunk(listed.id, 0, &replacement)
        .unwrap();
    let error = directory.open_segment(&listed).unwrap_err().to_string();
    assert!(
        error.starts_with("/state/000000000000000d.seg: this file is not the segment that the checkpoint manifest lists")
    );
}

/// A checkpoint and a received snapshot are written by different threads. With a shared temporary name, one
/// could install the other's half-written manifest.
#[test]
fn concurrent_manifest_writers_use_separate_temp_files() {
    let disk = CrashDisk::new();
    assert_eq!(write_checkpoints_until_crash(&disk), 7);
    let directory = CheckpointDir::new(disk.clone(), state_dir());
    let begin = |name: &str| {
        let create = OpenMode::CreateNew { mode: FILE_MODE };
        let mut file = disk.open(&state_dir().join(name), create).unwrap();
        file.write_at(0, b"half").unwrap();
    };
    let is_there = |name: &str| disk.exists(&state_dir().join(name)).unwrap();
    begin(NEXT_MANIFEST_NAME);
    directory
        .write_received_manifest(&sample_manifest())
        .unwrap();
    assert!(is_there(NEXT_MANIFEST_NAME));
    begin(NEXT_RECEIVED_MANIFEST_NAME);
    directory.replace_manifest(&sample_manifest()).unwrap();
    assert!(is_there(NEXT_RECEIVED_MANIFEST_NAME));
    assert_eq!(directory.load_manifest().unwrap(), Some(sample_manifest()));
    // The next start removes both temporary files.
    begin(NEXT_MANIFEST_NAME);
    directory.remove_leftover_files(&[]).unwrap();
    assert!(!is_there(NEXT_MANIFEST_NAME) && !is_there(NEXT_RECEIVED_MANIFEST_NAME));
}
