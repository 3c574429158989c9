//! Tests of the whole WAL. `crash` runs random workloads on a crashing disk, and `damage` corrupts files.

mod crash;
mod damage;
mod harness;

use std::path::Path;

use kvorum_proto::ids::{LogIndex, Term};

use super::*;
use crate::vfs::crash_disk::CrashDisk;
use harness::{METADATA, OPTIONS, WalHarness, test_entry};

#[test]
fn new_wal_reopens_empty() {
    let disk = CrashDisk::new();
    drop(create(&disk, Path::new("/wal"), METADATA, OPTIONS).unwrap());
    let opened = open(&disk, Path::new("/wal"), OPTIONS).unwrap();
    assert_eq!(opened.recovered.metadata, METADATA);
    assert_eq!(opened.recovered.entries, []);
    assert_eq!(opened.repair, None);
}

#[test]
fn create_fails_if_wal_exists() {
    let disk = CrashDisk::new();
    drop(create(&disk, Path::new("/wal"), METADATA, OPTIONS).unwrap());
    let again = create(&disk, Path::new("/wal"), METADATA, OPTIONS);
    assert!(matches!(again.err(), Some(WalError::Exists { .. })));
}

#[test]
fn opening_absent_wal_reports_missing() {
    let disk = CrashDisk::new();
    assert!(!exists(&disk, Path::new("/wal")).unwrap());
    let opened = open(&disk, Path::new("/wal"), OPTIONS);
    assert!(matches!(opened.err(), Some(WalError::Missing { .. })));
}

#[test]
fn second_wal_open_fails_while_locked() {
    let disk = CrashDisk::new();
    let owner = create(&disk, Path::new("/wal"), METADATA, OPTIONS).unwrap();
    let second = open(&disk, Path::new("/wal"), OPTIONS);
    assert!(matches!(second.err(), Some(WalError::Locked { .. })));
    drop(owner);
    assert!(open(&disk, Path::new("/wal"), OPTIONS).is_ok());
}

#[test]
fn wal_stays_locked_after_rotation() {
    let disk = CrashDisk::new();
    let mut wal = WalHarness::create(&disk, 7).unwrap();
    while wal.counters().rotations == 0 {
        wal.append_entries(1, 300);
        wal.run_all_jobs().unwrap();
    }
    let second = open(&disk, Path::new("/wal"), OPTIONS);
    assert!(matches!(second.err(), Some(WalError::Locked { .. })));
}

#[test]
fn missing_wal_file_error_names_neighbouring_files() {
    let disk = CrashDisk::new();
    let mut wal = WalHarness::create(&disk, 7).unwrap();
    while wal.counters().rotations < 2 {
        wal.append_entries(1, 300);
        wal.run_all_jobs().unwrap();
    }
    drop(wal);
    let files = list_wal_files(&disk, Path::new("/wal")).unwrap();
    disk.remove(&Path::new("/wal").join(files[1].to_string()))
        .unwrap();
    let error = open(&disk, Path::new("/wal"), OPTIONS).err().unwrap();
    assert!(matches!(&error, WalError::SequenceGap { before, after, .. }
        if *before == files[0].to_string() && *after == files[2].to_string()));
}

/// Records span the parts in which a file is read, and most entries refer to the mapped files.
#[test]
fn long_log_is_recovered_whatever_part_of_it_is_copied() {
    let (disk, path) = (CrashDisk::new(), Path::new("/wal"));
    let options = WalOptions {
        file_bytes: 5 << 20,
        ..OPTIONS
    };
    let mut wal = create(&disk, path, METADATA, options).unwrap();
    let sizes = [0, 1, 700_001, 90, 1_500_003, 4096].into_iter().cycle();
    let entries = (1..=24)
        .zip(sizes)
        .map(|(index, bytes)| test_entry(1, index, bytes));
    let entries = Vec::from_iter(entries);
    for (ticket, group) in (1..).zip(entries.chunks(8)) {
        wal.log.append(WalAppend {
            ticket: AppendTicket(ticket),
            entries: group.to_vec(),
            ..WalAppend::default()
        });
        while let Some(output) = wal.log.take_output() {
            if let WalOutput::Job(job) = output {
                match job.lane() {
                    WalJobLane::Foreground => wal.executor.run(&job).unwrap(),
                    WalJobLane::Background => wal.background.run(&job).unwrap(),
                }
                wal.log.on_job_done(job.id);
            }
        }
    }
    drop(wal);
    for copied_bytes_max in [0, 1 << 20, u64::MAX] {
        let opened = open_copying(&disk, path, options, copied_bytes_max).unwrap();
        assert!(opened.recovered.entries == entries, "{copied_bytes_max}");
        // A copy has a buffer of its own.
        let last = opened.recovered.entries.last().unwrap();
        let is_copy = last.data.as_ref().unwrap().is_unique();
        assert_eq!(is_copy, copied_bytes_max == u64::MAX);
    }
}

#[test]
fn large_groups_are_aligned_for_direct_io() {
    let disk = CrashDisk::new();
    let options = WalOptions {
        file_bytes: 250_000,
        ..OPTIONS
    };
    let mut log = create(&disk, Path::new("/wal"), METADATA, options)
        .unwrap()
        .log;
    let mut writes = 0;
    for index in 1..=8 {
        log.append(WalAppend {
            ticket: AppendTicket(index),
            entries: vec![test_entry(1, index, 100_000)],
            ..WalAppend::default()
        });
        while let Some(output) = log.take_output() {
            let WalOutput::Job(job) = output else {
                continue;
            };
            if let WalDiskOp::Write { offset, bytes, .. } = &job.work {
                assert_eq!(bytes.as_ptr().addr() as u64 % 4096, offset % 4096);
                writes += 1;
            }
            log.on_job_done(job.id);
            log.recycle_buffer(job);
        }
    }
    assert_eq!(writes, 8);
}

#[test]
fn wal_appends_during_a_write_are_batched() {
    let disk = CrashDisk::new();
    let opened = create(&disk, Path::new("/wal"), METADATA, OPTIONS).unwrap();
    let OpenWal {
        mut log,
        mut executor,
        mut background,
        ..
    } = opened;
    for index in 1..=10 {
        log.append(WalAppend {
            ticket: AppendTicket(index),
            entries: vec![test_entry(1, index, 10)],
            ..WalAppend::default()
        });
    }
    let mut reported = Vec::new();
    while let Some(output) = log.take_output() {
        match output {
            WalOutput::Job(job) => {
                match job.lane() {
                    WalJobLane::Foreground => executor.run(&job).unwrap(),
                    WalJobLane::Background => background.run(&job).unwrap(),
                }
                log.on_job_done(job.id);
            }
            WalOutput::Persisted(ticket) => reported.push(ticket),
        }
    }
    assert_eq!(reported, [AppendTicket(1), AppendTicket(10)]);
    assert_eq!(executor.counters().groups, 2);
}

#[test]
fn wal_write_buffers_are_reused() {
    let disk = CrashDisk::new();
    let OpenWal { mut log, .. } = create(&disk, Path::new("/wal"), METADATA, OPTIONS).unwrap();
    let mut addresses = Vec::new();
    for index in 1..=6 {
        log.append(WalAppend {
            ticket: AppendTicket(index),
            entries: vec![test_entry(1, index, 100)],
            ..WalAppend::default()
        });
        while let Some(output) = log.take_output() {
            let WalOutput::Job(job) = output else {
                continue;
            };
            log.on_job_done(job.id);
            if let WalDiskOp::Write { bytes, .. } = &job.work {
                addresses.push(bytes.as_ptr());
            }
            log.recycle_buffer(job);
        }
    }
    // Two buffers alternate: one is being written while the other fills.
    assert_eq!(addresses[2..4], addresses[4..6]);
}

/// A leader's snapshot discards the local entries after its index. The next file must not be named after
/// those discarded entries.
#[test]
fn received_snapshot_resets_last_index_of_wal() {
    let disk = CrashDisk::new();
    let mut opened = create(&disk, Path::new("/wal"), METADATA, OPTIONS).unwrap();
    let filling = OPTIONS.file_bytes as usize;
    for (ticket, entries) in [(1, vec![1]), (2, vec![2, 3, 4])] {
        let entries = entries.iter().map(|index| test_entry(1, *index, filling));
        opened.log.append(WalAppend {
            ticket: AppendTicket(ticket),
            entries: entries.collect(),
            ..WalAppend::default()
        });
    }
    let snapshot = Snapshot {
        index: Some(2),
        term: Some(3),
        conf_state: None,
    };
    let reached = HardState {
        term: Some(3),
        vote: Some(0),
        commit: Some(2),
    };
    opened
        .log
        .append_received_snapshot(AppendTicket(3), &snapshot, reached);
    assert_eq!(opened.log.last_index(), LogIndex(2));
    run_jobs_until_idle(&mut opened);
    let files = list_wal_files(&disk, Path::new("/wal")).unwrap();
    let first: Vec<_> = files.iter().map(|file| file.first_index.0).collect();
    assert_eq!(first, [0, 2, 3]);
}

#[test]
fn replay_skips_files_before_latest_snapshot() {
    for with_snapshot in [false, true] {
        let disk = CrashDisk::new();
        let mut wal = WalHarness::create(&disk, 7).unwrap();
        while wal.counters().rotations < 4 {
            wal.append_entries(1, 300);
            wal.commit_all();
            wal.run_all_jobs().unwrap();
        }
        if with_snapshot {
            wal.append_snapshot();
        }
        wal.append_entries(3, 10);
        wal.run_all_jobs().unwrap();
        drop(wal);
        let directory = Path::new("/wal");
        let whole = read(&disk, directory).unwrap();
        let start = LogIndex(whole.snapshot.index.unwrap_or(0));
        let files = list_wal_files(&disk, directory).unwrap();
        assert_eq!(start >= files[1].first_index, with_snapshot);
        disk.replace_file_durably(&directory.join(files[0].to_string()), b"rubbish");
        let found = read(&disk, directory);
        if with_snapshot {
            assert_eq!(found.unwrap(), whole);
        } else {
            assert!(matches!(found, Err(WalError::Damaged { .. })));
        }
    }
}

fn run_jobs_until_idle(opened: &mut OpenWal<CrashDisk>) {
    while let Some(output) = opened.log.take_output() {
        if let WalOutput::Job(job) = output {
            match job.lane() {
                WalJobLane::Foreground => opened.executor.run(&job).unwrap(),
                WalJobLane::Background => opened.background.run(&job).unwrap(),
            }
            opened.log.on_job_done(job.id);
        }
    }
}

/// Total bytes zero-filled while appending 64 entries one at a time.
fn zero_filled_bytes_for_entry_size(bytes: usize) -> u64 {
    const ENTRIES: u64 = 64;
    let options = WalOptions {
        zero_fill_bytes: 64 << 10,
        file_bytes: 1 << 20,
        ..WalOptions::default()
    };
    let disk = CrashDisk::new();
    let opened = create(&disk, Path::new("/wal"), METADATA, options).unwrap();
    let (mut log, mut zeros) = (opened.log, 0);
    let mut append = 1..=ENTRIES;
    loop {
        while let Some(output) = log.take_output() {
            if let WalOutput::Job(job) = output {
                if let WalDiskOp::ZeroFill { length, .. }
                | WalDiskOp::PrepareNextFile { zeros: length, .. } = job.work
                {
                    zeros += length;
                }
                log.on_job_done(job.id);
            }
        }
        let Some(index) = append.next() else {
            return zeros;
        };
        log.append(WalAppend {
            ticket: AppendTicket(index),
            entries: vec![test_entry(1, index, bytes)],
            ..WalAppend::default()
        });
    }
}

#[test]
fn zero_fill_is_skipped_for_large_writes() {
    let small = zero_filled_bytes_for_entry_size(32 << 10);
    assert!(small >= 64 * (32 << 10), "{small}");
    // Some zero-filling happens before the average group size has adapted.
    let large = zero_filled_bytes_for_entry_size(512 << 10);
    assert!(large <= 512 << 10, "{large}");
}

#[test]
fn zero_fill_jobs_end_at_whole_mebibytes() {
    let opened = create(
        &CrashDisk::new(),
        Path::new("/wal"),
        METADATA,
        WalOptions::default(),
    );
    let (mut log, mut ends) = (opened.unwrap().log, Vec::new());
    while let Some(WalOutput::Job(job)) = log.take_output() {
        if let WalDiskOp::ZeroFill { offset, length, .. } = job.work {
            ends.push(offset + length);
        }
        log.on_job_done(job.id);
    }
    assert_eq!(ends, [1 << 20, 2 << 20, 3 << 20]);
}

/// A direct write and a buffered one to the same block could undo each other.
#[test]
fn zero_fill_does_not_overlap_write_padding() {
    let options = WalOptions {
        zero_fill_bytes: 100_000,
        ..WalOptions::default()
    };
    for bytes in (98_000..102_000).step_by(104) {
        let disk = CrashDisk::new();
        let mut log = create(&disk, Path::new("/wal"), METADATA, options)
            .unwrap()
            .log;
        let mut running = std::collections::VecDeque::new();
        for index in 1..=3 {
            log.append(WalAppend {
                ticket: AppendTicket(index),
                entries: vec![test_entry(1, index, bytes)],
                ..WalAppend::default()
            });
            // The oldest job finishes, so writes and zero-fills start while one of the other kind is running.
            for _ in 0..2 {
                while let Some(output) = log.take_output() {
                    if let WalOutput::Job(job) = output {
                        running.push_back(job);
                    }
                }
                assert_write_and_zero_fill_share_no_block(running.iter());
                running.pop_front().inspect(|job| log.on_job_done(job.id));
            }
        }
    }
}

#[test]
fn padded_write_waits_for_overlapping_zero_fill() {
    let options = WalOptions {
        zero_fill_bytes: 200_000,
        ..WalOptions::default()
    };
    // The first write starts a zero-fill at about 200,000 bytes, and the second ends near that offset.
    for second_bytes in (86_000..92_000).step_by(104) {
        let disk = CrashDisk::new();
        let opened = create(&disk, Path::new("/wal"), METADATA, options).unwrap();
        let (mut log, mut running) = (opened.log, Vec::new());
        while let Some(WalOutput::Job(job)) = log.take_output() {
            log.on_job_done(job.id);
        }
        for (index, bytes) in [(1, 110_000), (2, second_bytes)] {
            log.append(WalAppend {
                ticket: AppendTicket(index),
                entries: vec![test_entry(1, index, bytes)],
                ..WalAppend::default()
            });
            while let Some(output) = log.take_output() {
                match output {
                    WalOutput::Job(job)
                        if index == 1 && matches!(job.work, WalDiskOp::Write { .. }) =>
                    {
                        log.on_job_done(job.id);
                    }
                    WalOutput::Job(job) => running.push(job),
                    WalOutput::Persisted(_) => {}
                }
            }
        }
        assert!(matches!(running[0].work, WalDiskOp::ZeroFill { .. }));
        assert_write_and_zero_fill_share_no_block(running.iter());
    }
}

fn assert_write_and_zero_fill_share_no_block<'a>(running: impl Iterator<Item = &'a WalJob>) {
    let (mut write_end, mut zeros_from) = (0, u64::MAX);
    for job in running {
        match &job.work {
            WalDiskOp::Write { offset, bytes, .. } => write_end = offset + bytes.len() as u64,
            WalDiskOp::ZeroFill { offset, .. } => zeros_from = *offset,
            _ => {}
        }
    }
    assert!(
        write_end.next_multiple_of(4096) <= zeros_from,
        "{write_end} {zeros_from}"
    );
}

#[test]
fn commit_index_update_is_acknowledged_without_a_write() {
    let disk = CrashDisk::new();
    let mut wal = WalHarness::create(&disk, 7).unwrap();
    wal.append_entries(1, 10);
    wal.run_all_jobs().unwrap();
    let groups = wal.counters().groups;
    wal.commit_all();
    wal.run_all_jobs().unwrap();
    assert!(wal.all_appends_acknowledged());
    assert_eq!(wal.counters().groups, groups);
}

#[test]
fn flush_persists_buffered_commit_index() {
    let disk = CrashDisk::new();
    let mut wal = WalHarness::create(&disk, 7).unwrap();
    wal.append_entries(3, 10);
    wal.commit_all();
    wal.flush();
    wal.run_all_jobs().unwrap();
    drop(wal);
    assert_eq!(
        read(&disk, Path::new("/wal")).unwrap().hard_state.commit,
        Some(3)
    );
}

#[test]
fn obsolete_wal_files_are_removed_down_to_retention_limit() {
    let disk = CrashDisk::new();
    let mut wal = WalHarness::create(&disk, 7).unwrap();
    while wal.counters().rotations < 6 {
        wal.append_entries(1, 300);
        wal.run_all_jobs().unwrap();
    }
    wal.commit_all();
    wal.append_snapshot();
    wal.run_all_jobs().unwrap();
    wal.release_entries_through_snapshot();
    wal.run_all_jobs().unwrap();
    let files = list_wal_files(&disk, Path::new("/wal")).unwrap();
    assert_eq!(files.len(), OPTIONS.max_wals);
    wal.set_disk_space_low();
    wal.run_all_jobs().unwrap();
    drop(wal);
    let files = list_wal_files(&disk, Path::new("/wal")).unwrap();
    assert_eq!(
        files.len(),
        2,
        "only required files are kept when disk space is low"
    );
    assert!(open(&disk, Path::new("/wal"), OPTIONS).is_ok());
}

#[test]
fn file_grows_beyond_its_size_while_inodes_are_lacking() {
    let (disk, directory) = (CrashDisk::new(), Path::new("/wal"));
    let mut wal = WalHarness::create(&disk, 7).unwrap();
    let first = directory.join(WalFileName::FIRST.to_string());
    wal.log.set_lacks_inodes(true);
    while (disk.read_file(&first).len() as u64) < 3 * OPTIONS.file_bytes {
        wal.append_entries(1, 300);
        wal.run_all_jobs().unwrap();
        assert_eq!(wal.counters().rotations, 0);
    }
    wal.log.set_lacks_inodes(false);
    wal.append_entries(1, 300);
    wal.run_all_jobs().unwrap();
    assert_eq!(wal.counters().rotations, 1);
    let entries = read(&disk, directory).unwrap().entries;
    assert_eq!(entries.len() as u64, wal.log.last_index().0);
}

#[test]
fn wal_rotation_truncates_old_file_to_used_length() {
    let disk = CrashDisk::new();
    let mut wal = WalHarness::create(&disk, 7).unwrap();
    while wal.counters().rotations == 0 {
        wal.append_entries(1, 300);
        wal.run_all_jobs().unwrap();
    }
    let first = disk.read_file(&Path::new("/wal").join(WalFileName::FIRST.to_string()));
    assert!(first.len() as u64 >= OPTIONS.file_bytes);
    let used = first.iter().rposition(|byte| *byte != 0).unwrap() + 1;
    // The last record ends with commit index 0 and seven bytes of padding.
    assert_eq!(first.len() - used, 8);
}

#[test]
fn wal_keeps_working_when_preallocation_fails() {
    let disk = CrashDisk::new();
    let mut wal = WalHarness::create(&disk, 7).unwrap();
    disk.set_full();
    while wal.counters().rotations < 2 {
        wal.append_entries(1, 300);
        wal.run_all_jobs().unwrap();
    }
    // An exceeded quota counts as a full disk.
    use std::io::ErrorKind::{QuotaExceeded, StorageFull};
    for full in [StorageFull, QuotaExceeded] {
        let error = WalError::from_io(Path::new("/wal/0.tmp"), "writing", full.into()).to_string();
        assert!(error.contains("/wal/0.tmp: no space left"), "{error}");
    }
}

#[test]
fn creating_wal_in_existing_directory_keeps_other_files() {
    let disk = CrashDisk::new();
    let directory = Path::new("/volume/wal");
    disk.create_directory(Path::new("/volume"), DIRECTORY_MODE)
        .unwrap();
    disk.create_directory(directory, DIRECTORY_MODE).unwrap();
    disk.create_directory(&directory.join("lost+found"), DIRECTORY_MODE)
        .unwrap();
    disk.replace_file_durably(&directory.join("0.tmp"), b"an unfinished first file");
    drop(create(&disk, directory, METADATA, OPTIONS).unwrap());
    assert!(disk.exists(&directory.join("lost+found")).unwrap());
    assert!(open(&disk, directory, OPTIONS).is_ok());
}

#[test]
fn creating_wal_makes_missing_parent_directories() {
    let disk = CrashDisk::new();
    let directory = Path::new("/volumes/fast/wal/");
    drop(create(&disk, directory, METADATA, OPTIONS).unwrap());
    let disk = disk.after_crash(crate::vfs::crash_disk::UnsyncedWrites::Lost);
    assert!(open(&disk, directory, OPTIONS).is_ok());
}

#[test]
fn second_wal_creator_fails_and_keeps_locked_temp_file() {
    let disk = CrashDisk::new();
    let directory = Path::new("/wal");
    disk.create_directory(directory, DIRECTORY_MODE).unwrap();
    let new = directory.join(WalTempName::Zero.name());
    let mut owner = disk
        .open(&new, OpenMode::CreateNew { mode: 0o600 })
        .unwrap();
    assert!(owner.try_lock().unwrap());
    let second = create(&disk, directory, METADATA, OPTIONS);
    assert!(matches!(second.err(), Some(WalError::Locked { .. })));
    assert!(disk.exists(&new).unwrap());
}

#[test]
fn creating_wal_removes_temp_directory_left_by_etcd() {
    let disk = CrashDisk::new();
    let abandoned = Path::new("/wal.tmp");
    disk.create_directory(abandoned, DIRECTORY_MODE).unwrap();
    disk.replace_file_durably(&abandoned.join(WalFileName::FIRST.to_string()), b"half");
    drop(create(&disk, Path::new("/wal"), METADATA, OPTIONS).unwrap());
    assert!(!disk.exists(abandoned).unwrap());
}

#[test]
fn held_entries_are_read_back_without_the_overwritten_ones() {
    let disk = CrashDisk::new();
    let mut wal = create(&disk, Path::new("/wal"), METADATA, OPTIONS).unwrap();
    // The second leader overwrites entries that are in earlier files.
    let written = (1..=40)
        .map(|index| (1, index))
        .chain((15..=70).map(|index| (2, index)));
    for (ticket, (term, index)) in (1..).zip(written) {
        let entries = vec![test_entry(term, index, 300)];
        wal.log.append(WalAppend {
            ticket: AppendTicket(ticket),
            entries,
            ..WalAppend::default()
        });
        run_jobs_until_idle(&mut wal);
    }
    let read_from = |wal: &OpenWal<CrashDisk>, first: u64, bytes_max| {
        let terms = [(14, 1), (70, 2)]
            .map(|(last, term)| (LogIndex(last), Term(term)))
            .to_vec();
        let mut request = WalRead {
            first: LogIndex(first),
            terms,
            bytes_max,
            resume: None,
        };
        let mut entries = Vec::new();
        while request.first.0 <= 70 {
            let batch = wal.background.reader().read(&request)?;
            (request.first, request.resume) = (batch.bounds[1].next, Some(batch.bounds[1]));
            entries.extend(batch.entries);
        }
        Ok::<_, WalError>(entries)
    };
    wal.log.hold_entries_after(Some(LogIndex(4)));
    wal.log.release_entries_through(LogIndex(70));
    run_jobs_until_idle(&mut wal);
    for (first, bytes_max) in (5..=70).flat_map(|first| [(first, 1), (first, 5000)]) {
        let expected = (first..=70).map(|index| test_entry(1 + u64::from(index >= 15), index, 300));
        assert_eq!(
            read_from(&wal, first, bytes_max).unwrap(),
            Vec::from_iter(expected)
        );
    }
    wal.log.set_disk_space_low(true);
    run_jobs_until_idle(&mut wal);
    assert!(read_from(&wal, 5, 1).is_err());
    let first = wal.log.first_index().0;
    assert!(read_from(&wal, first - 1, 1).is_err());
    assert!(read_from(&wal, first, 1).is_ok());
}
