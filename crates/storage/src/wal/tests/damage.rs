//! Tests with torn and corrupt WAL files.

use std::path::Path;

use proptest::prelude::*;

use super::harness::{METADATA, OPTIONS, WalHarness, test_entry};
use crate::vfs::crash_disk::CrashDisk;
use crate::vfs::{SECTOR_BYTES, Vfs};
use crate::wal::frame::WalEncoder;
use crate::wal::{
    HardState, RecoveredRaftState, Snapshot, WalDamage, WalError, WalFileName, open, read,
};

const DIRECTORY: &str = "/wal";

fn wal_file_path(name: WalFileName) -> std::path::PathBuf {
    Path::new(DIRECTORY).join(name.to_string())
}

fn disk_with_wal_file(bytes: &[u8]) -> CrashDisk {
    let disk = CrashDisk::new();
    disk.create_directory(Path::new(DIRECTORY), 0o700).unwrap();
    disk.replace_file_durably(&wal_file_path(WalFileName::FIRST), bytes);
    disk
}

fn encoder_with_etcd_header() -> WalEncoder {
    let mut log = WalEncoder::new(0);
    log.write_crc_record();
    log.write_metadata(&METADATA);
    log.write_snapshot(&Snapshot::default());
    log
}

fn encoder_with_kvorum_header() -> WalEncoder {
    let mut log = encoder_with_etcd_header();
    log.write_crc_record();
    log
}

fn hard_state_with_commit(index: u64) -> HardState {
    HardState {
        term: Some(1),
        vote: Some(METADATA.node.0),
        commit: Some(index),
    }
}

fn open_expecting_damage(disk: &CrashDisk) -> (u64, WalDamage) {
    match open(disk, Path::new(DIRECTORY), OPTIONS).err() {
        Some(WalError::Damaged { offset, damage, .. }) => (offset, damage),
        Some(other) => panic!("unexpected error: {other}"),
        None => panic!("opening a corrupt WAL succeeded"),
    }
}

#[test]
fn every_flipped_wal_bit_is_detected_or_harmless() {
    let disk = CrashDisk::new();
    let mut wal = WalHarness::create(&disk, 3).unwrap();
    while wal.counters().rotations == 0 {
        wal.append_entries(2, 180);
        wal.commit_all();
        wal.run_all_jobs().unwrap();
    }
    for _ in 0..3 {
        wal.append_entries(1, 0);
        wal.append_entries(2, 270);
        wal.commit_all();
        wal.run_all_jobs().unwrap();
    }
    wal.flush();
    wal.run_all_jobs().unwrap();
    drop(wal);
    let whole = read(&disk, Path::new(DIRECTORY)).unwrap();
    for name in super::list_wal_files(&disk, Path::new(DIRECTORY)).unwrap() {
        let bytes = disk.read_file(&wal_file_path(name));
        for at in 0..bytes.len() * 8 {
            let mut flipped = bytes.clone();
            flipped[at / 8] ^= 1 << (at % 8);
            disk.replace_file_durably(&wal_file_path(name), &flipped);
            match read(&disk, Path::new(DIRECTORY)) {
                Ok(recovered) => assert!(
                    recovered == whole,
                    "{name}: bit {at} changed the recovered state"
                ),
                Err(WalError::Damaged { .. }) => {}
                Err(other) => panic!("{name}: bit {at}: {other}"),
            }
        }
        disk.replace_file_durably(&wal_file_path(name), &bytes);
    }
}

#[test]
fn torn_tail_is_backed_up_and_truncated() {
    let mut log = encoder_with_kvorum_header();
    log.write_crc_record();
    log.write_entry(&test_entry(1, 1, 20));
    let good = log.buffered_bytes();
    log.write_entry(&test_entry(1, 2, 2000));
    let mut bytes = log.take_bytes();
    bytes[SECTOR_BYTES..2 * SECTOR_BYTES].fill(0);
    let disk = disk_with_wal_file(&bytes);

    let opened = open(&disk, Path::new(DIRECTORY), OPTIONS).unwrap();
    let repair = opened.repair.unwrap();
    assert_eq!(opened.recovered.entries, [test_entry(1, 1, 20)]);
    assert_eq!(repair.offset, good as u64);
    assert!(repair.bytes_cut > 1500);
    assert_eq!(disk.read_file(&repair.copy), bytes);
    assert_eq!(disk.read_file(&repair.file).len(), good);
}

/// A power loss can leave the file's length inside the last record's padding. The record looks complete, but
/// this is a torn tail and must not be rejected as corruption.
#[test]
fn file_ending_inside_padding_is_a_torn_tail() {
    let mut log = encoder_with_kvorum_header();
    log.write_crc_record();
    log.write_entry(&test_entry(1, 1, 20));
    let good = log.buffered_bytes();
    let padded = (0..8)
        .map(|data| (data, WalEncoder::new(log.crc())))
        .find_map(|(data, mut last)| {
            last.write_entry(&test_entry(1, 2, data));
            let bytes = last.take_bytes();
            bytes.ends_with(&[0, 0]).then_some(bytes)
        });
    let mut bytes = log.take_bytes();
    bytes.extend_from_slice(&padded.unwrap());
    bytes.pop();
    let opened = open(&disk_with_wal_file(&bytes), Path::new(DIRECTORY), OPTIONS).unwrap();
    assert_eq!(opened.recovered.entries, [test_entry(1, 1, 20)]);
    assert_eq!(opened.repair.unwrap().offset, good as u64);
}

#[test]
fn torn_write_missing_its_first_sector_is_truncated() {
    let mut log = encoder_with_kvorum_header();
    log.write_crc_record();
    log.write_entry(&test_entry(1, 1, 400));
    let good = log.buffered_bytes().next_multiple_of(SECTOR_BYTES);
    // Start the second WAL write on a sector boundary, so that the first stays intact.
    let mut bytes = log.take_bytes();
    assert!(bytes.len() < good);
    bytes.resize(good, 0);
    let mut torn = WalEncoder::new(log.crc());
    torn.write_crc_record();
    (2..9).for_each(|index| torn.write_entry(&test_entry(1, index, 200)));
    let mut torn = torn.take_bytes();
    torn[..SECTOR_BYTES].fill(0);
    bytes.extend_from_slice(&torn);

    let opened = open(&disk_with_wal_file(&bytes), Path::new(DIRECTORY), OPTIONS).unwrap();
    assert_eq!(opened.recovered.entries, [test_entry(1, 1, 400)]);
    assert!(opened.repair.is_some());
}

/// Builds a WAL file with one sector zeroed. Returns it and the damaged record's offset. With
/// `separate_groups`, each entry is its own write.
fn wal_with_zeroed_sector(mut log: WalEncoder, separate_groups: bool) -> (Vec<u8>, u64) {
    let mut at = 0;
    for index in 1..5 {
        if separate_groups {
            log.write_crc_record();
        }
        if index == 2 {
            at = log.buffered_bytes();
        }
        log.write_entry(&test_entry(1, index, 900));
    }
    let mut bytes = log.take_bytes();
    let sector = at.next_multiple_of(SECTOR_BYTES);
    bytes[sector..sector + SECTOR_BYTES].fill(0);
    (bytes, at as u64)
}

#[test]
fn zeroed_sector_before_later_writes_is_rejected() {
    let (bytes, at) = wal_with_zeroed_sector(encoder_with_kvorum_header(), true);
    let disk = disk_with_wal_file(&bytes);
    let (offset, found) = open_expecting_damage(&disk);
    assert_eq!(offset, at);
    assert!(
        matches!(found, WalDamage::FollowedByRecords { .. }),
        "{found}"
    );
    assert_eq!(
        disk.read_file(&wal_file_path(WalFileName::FIRST)),
        bytes,
        "the file must not be modified"
    );
}

#[test]
fn zeroed_sector_in_acknowledged_write_is_rejected() {
    let disk = CrashDisk::new();
    let mut wal = WalHarness::create(&disk, 3).unwrap();
    for _ in 0..2 {
        wal.append_entries(1, 1200);
        wal.run_all_jobs().unwrap();
    }
    drop(wal);
    let mut bytes = disk.read_file(&wal_file_path(WalFileName::FIRST));
    bytes[SECTOR_BYTES..2 * SECTOR_BYTES].fill(0);
    disk.replace_file_durably(&wal_file_path(WalFileName::FIRST), &bytes);
    let (_, found) = open_expecting_damage(&disk);
    assert!(
        matches!(found, WalDamage::FollowedByRecords { .. }),
        "{found}"
    );
}

#[test]
fn zeroed_sector_inside_etcd_written_wal_is_rejected() {
    let (bytes, at) = wal_with_zeroed_sector(encoder_with_etcd_header(), false);
    let (offset, found) = open_expecting_damage(&disk_with_wal_file(&bytes));
    assert_eq!(offset, at);
    assert!(
        matches!(found, WalDamage::FollowedByRecords { .. }),
        "{found}"
    );
}

#[test]
fn zeroed_sector_in_last_write_is_torn_tail() {
    let (bytes, _) = wal_with_zeroed_sector(encoder_with_kvorum_header(), false);
    let opened = open(&disk_with_wal_file(&bytes), Path::new(DIRECTORY), OPTIONS).unwrap();
    assert_eq!(opened.recovered.entries, [test_entry(1, 1, 900)]);
}

#[test]
fn opening_etcd_wal_appends_checksum_record_only_once() {
    let mut log = encoder_with_etcd_header();
    log.write_entry(&test_entry(1, 1, 20));
    let bytes = log.take_bytes();
    let disk = disk_with_wal_file(&bytes);
    for _ in 0..2 {
        drop(open(&disk, Path::new(DIRECTORY), OPTIONS).unwrap());
        assert_eq!(
            disk.read_file(&wal_file_path(WalFileName::FIRST)).len(),
            bytes.len() + 16
        );
    }
}

/// Replays a WAL that consists of the file head and `records`.
fn assert_replay_result(
    records: impl FnOnce(&mut WalEncoder),
    expected: Result<RecoveredRaftState, WalDamage>,
) {
    let mut log = encoder_with_etcd_header();
    records(&mut log);
    match (
        read(&disk_with_wal_file(&log.take_bytes()), Path::new(DIRECTORY)),
        expected,
    ) {
        (Ok(found), Ok(expected)) => assert_eq!(found, expected),
        (Err(WalError::Damaged { damage, .. }), Err(expected)) => assert_eq!(damage, expected),
        (found, expected) => panic!("found {found:?}, expected {expected:?}"),
    }
}

fn expected_state(
    hard_state: HardState,
    snapshot: (u64, u64),
    entries: Vec<u64>,
) -> RecoveredRaftState {
    RecoveredRaftState {
        metadata: METADATA,
        hard_state,
        snapshot: Snapshot {
            index: Some(snapshot.0),
            term: Some(snapshot.1),
            conf_state: None,
        },
        entries: entries
            .into_iter()
            .map(|index| test_entry(1, index, 9))
            .collect(),
    }
}

fn snapshot_at(index: u64) -> Snapshot {
    Snapshot {
        index: Some(index),
        term: Some(1),
        conf_state: None,
    }
}

#[test]
fn replay_starts_at_the_newest_committed_snapshot() {
    assert_replay_result(
        |log| {
            (1..=4).for_each(|index| log.write_entry(&test_entry(1, index, 9)));
            log.write_hard_state(&hard_state_with_commit(3));
            log.write_snapshot(&snapshot_at(2));
            log.write_snapshot(&snapshot_at(4));
        },
        Ok(expected_state(
            hard_state_with_commit(3),
            (2, 1),
            vec![3, 4],
        )),
    );
}

#[test]
fn replay_accepts_leader_snapshot_beyond_last_entry() {
    assert_replay_result(
        |log| {
            log.write_entry(&test_entry(1, 1, 9));
            log.write_snapshot(&snapshot_at(50));
            log.write_hard_state(&hard_state_with_commit(50));
            log.write_entry(&test_entry(1, 51, 9));
        },
        Ok(expected_state(
            hard_state_with_commit(50),
            (50, 1),
            vec![51],
        )),
    );
    // Crash before the hard state: the snapshot is not committed and is ignored.
    assert_replay_result(
        |log| {
            log.write_entry(&test_entry(1, 1, 9));
            log.write_snapshot(&snapshot_at(50));
        },
        Ok(expected_state(HardState::default(), (0, 0), vec![1])),
    );
}

/// A crash tore the write of a snapshot record, so the member discarded the snapshot and caught up through
/// the log. Its next start must not need that snapshot.
#[test]
fn snapshot_record_from_torn_write_is_ignored() {
    assert_replay_result(
        |log| {
            log.write_snapshot(&snapshot_at(2));
            log.write_crc_record();
            (1..=3).for_each(|index| log.write_entry(&test_entry(1, index, 9)));
            log.write_hard_state(&hard_state_with_commit(3));
        },
        Ok(expected_state(
            hard_state_with_commit(3),
            (0, 0),
            vec![1, 2, 3],
        )),
    );
}

#[test]
fn replay_drops_entries_conflicting_with_leader_snapshot() {
    // The WAL still holds uncommitted entries of an old term past the snapshot's index. They must not
    // reappear after a restart as if they followed the snapshot.
    let snapshot = Snapshot {
        index: Some(2),
        term: Some(3),
        conf_state: None,
    };
    let state = HardState {
        term: Some(3),
        vote: Some(0),
        commit: Some(2),
    };
    let expected = RecoveredRaftState {
        snapshot: snapshot.clone(),
        ..expected_state(state, (2, 3), vec![])
    };
    assert_replay_result(
        |log| {
            (1..=4).for_each(|index| log.write_entry(&test_entry(1, index, 9)));
            log.write_snapshot(&snapshot);
            log.write_hard_state(&state);
        },
        Ok(expected),
    );
}

#[test]
fn wal_with_gap_in_entry_indexes_is_rejected() {
    assert_replay_result(
        |log| {
            for index in [1, 2, 4] {
                log.write_entry(&test_entry(1, index, 9));
            }
        },
        Err(WalDamage::IndexGap {
            expected_after: kvorum_proto::ids::LogIndex(2),
            found: kvorum_proto::ids::LogIndex(4),
        }),
    );
}

#[test]
fn wal_with_conflicting_metadata_records_is_rejected() {
    let other = crate::wal::WalMetadata {
        node: kvorum_proto::ids::MemberId(1),
        ..METADATA
    };
    assert_replay_result(|log| log.write_metadata(&other), Err(WalDamage::Metadata));
}

#[test]
fn records_violating_raft_invariants_are_rejected() {
    let contradiction = |text| Err(WalDamage::Contradiction(text));
    assert_replay_result(
        |log| log.write_hard_state(&hard_state_with_commit(1)),
        contradiction("commit index is beyond the last entry in the WAL"),
    );
    assert_replay_result(
        |log| {
            log.write_entry(&test_entry(1, 1, 9));
            log.write_hard_state(&hard_state_with_commit(1));
            log.write_entry(&test_entry(1, 1, 9));
        },
        contradiction("WAL entry overwrites a committed index"),
    );
    assert_replay_result(
        |log| {
            log.write_hard_state(&HardState {
                term: Some(2),
                ..HardState::default()
            });
            log.write_hard_state(&HardState {
                term: Some(1),
                ..HardState::default()
            });
        },
        contradiction("Raft term decreased between two WAL records"),
    );
}

#[test]
fn empty_wal_file_is_rejected() {
    for bytes in [vec![], vec![0; 4096]] {
        assert_eq!(
            open_expecting_damage(&disk_with_wal_file(&bytes)),
            (0, WalDamage::Head)
        );
    }
}

proptest! {
    #![proptest_config(ProptestConfig { failure_persistence: None, ..ProptestConfig::default() })]

    #[test]
    fn opening_wal_of_arbitrary_bytes_never_panics(
        bytes in proptest::collection::vec(any::<u8>(), 0..600),
        at in 0_usize..2000,
        from in 0_usize..2000,
        length in 0_usize..64,
    ) {
        let _ = open(&disk_with_wal_file(&bytes), Path::new(DIRECTORY), OPTIONS);
        // Also splice the bytes, and a misplaced part of a valid WAL, into a valid WAL.
        let mut log = encoder_with_kvorum_header();
        (1..8).for_each(|index| log.write_entry(&test_entry(1, index, 150)));
        let mut mixed = log.take_bytes();
        let (at, from) = (at.min(mixed.len()), from.min(mixed.len()));
        let piece = mixed[from..(from + length).min(mixed.len())].to_vec();
        mixed.splice(at..at, piece.into_iter().chain(bytes));
        let _ = open(&disk_with_wal_file(&mixed), Path::new(DIRECTORY), OPTIONS);
    }
}
