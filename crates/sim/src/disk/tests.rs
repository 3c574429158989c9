use std::io::ErrorKind;
use std::path::Path;

use kvorum_storage::vfs::{OpenMode, Vfs, VfsFile};

use super::{Disk, DiskFault, DiskFile};
use crate::random::SimRng;

const NEW: OpenMode = OpenMode::CreateNew { mode: 0o600 };

fn disk(seed: u64) -> Disk {
    Disk::new(SimRng::new(seed))
}

fn read_all(file: &DiskFile) -> Vec<u8> {
    let mut bytes = vec![0; file.length().unwrap() as usize];
    file.read_at(0, &mut bytes).unwrap();
    bytes
}

/// Returns, for each of many seeds, the contents of `/f` after `act` and a crash.
fn contents_after_crash(act: impl Fn(&Disk, &mut DiskFile)) -> Vec<Option<Vec<u8>>> {
    (0..200)
        .map(|seed| {
            let disk = disk(seed);
            let mut file = disk.open(Path::new("/f"), NEW).unwrap();
            act(&disk, &mut file);
            disk.crash();
            disk.restart();
            let file = disk.open(Path::new("/f"), OpenMode::Read).ok()?;
            Some(read_all(&file))
        })
        .collect()
}

#[test]
fn synced_data_and_directory_entries_survive_crash() {
    let outcomes = contents_after_crash(|disk, file| {
        file.write_at(0, b"abc").unwrap();
        file.sync().unwrap();
        disk.sync_directory(Path::new("/")).unwrap();
    });
    assert!(
        outcomes
            .iter()
            .all(|bytes| bytes.as_deref() == Some(b"abc"))
    );
}

#[test]
fn write_through_makes_bytes_and_length_durable() {
    let outcomes = contents_after_crash(|disk, file| {
        disk.sync_directory(Path::new("/")).unwrap();
        file.write_through(2, b"abc").unwrap();
    });
    assert!(
        outcomes
            .iter()
            .all(|bytes| bytes.as_deref() == Some(b"\0\0abc"))
    );
}

#[test]
fn crash_loses_keeps_or_tears_unsynced_writes() {
    let outcomes = contents_after_crash(|disk, file| {
        disk.sync_directory(Path::new("/")).unwrap();
        file.write_at(0, &[7; 1500]).unwrap();
    });
    let files: Vec<&Vec<u8>> = outcomes.iter().flatten().collect();
    assert_eq!(files.len(), outcomes.len());
    assert!(files.iter().any(|bytes| bytes.is_empty()));
    assert!(
        files
            .iter()
            .any(|bytes| bytes.iter().filter(|byte| **byte == 7).count() == 1500)
    );
    assert!(
        files
            .iter()
            .any(|bytes| bytes.contains(&7) && bytes.contains(&0))
    );
}

#[test]
fn file_may_be_lost_without_directory_sync() {
    let outcomes = contents_after_crash(|_, file| file.write_through(0, b"abc").unwrap());
    assert!(outcomes.iter().any(Option::is_none));
    assert!(
        outcomes
            .iter()
            .any(|bytes| bytes.as_deref() == Some(b"abc"))
    );
}

#[test]
fn rename_is_atomic_across_crash() {
    for seed in 0..100 {
        let disk = disk(seed);
        let mut file = disk.open(Path::new("/f"), NEW).unwrap();
        file.write_through(0, b"abc").unwrap();
        disk.sync_directory(Path::new("/")).unwrap();
        disk.rename(Path::new("/f"), Path::new("/g")).unwrap();
        disk.crash();
        disk.restart();
        let names = disk.list(Path::new("/")).unwrap();
        assert!(names == ["f"] || names == ["g"], "{names:?}");
    }
}

#[test]
fn disk_calls_fail_after_crash_until_restart() {
    for fault in [DiskFault::CrashBefore, DiskFault::CrashAfter] {
        let disk = disk(1);
        let mut file = disk.open(Path::new("/f"), NEW).unwrap();
        disk.schedule_fault(disk.call_count(), fault);
        assert!(file.write_at(0, b"abc").is_err());
        assert!(disk.is_crashed());
        assert!(disk.list(Path::new("/")).is_err());
        disk.restart();
        assert!(file.length().is_err(), "handles must not survive a restart");
        assert!(disk.list(Path::new("/")).is_ok());
        assert_eq!(disk.fault_counts().crashes, 1);
    }
}

#[test]
fn crash_may_lose_write_whose_sync_failed() {
    let outcomes = contents_after_crash(|disk, file| {
        disk.sync_directory(Path::new("/")).unwrap();
        file.write_at(0, b"abc").unwrap();
        disk.schedule_fault(disk.call_count(), DiskFault::IoError);
        assert!(file.sync().is_err());
    });
    assert!(outcomes.iter().any(|bytes| bytes.as_deref() == Some(b"")));
}

#[test]
fn sync_after_failed_sync_persists_only_rewritten_sectors() {
    let outcomes = contents_after_crash(|disk, file| {
        file.write_at(0, &[0; 1024]).unwrap();
        file.sync().unwrap();
        disk.sync_directory(Path::new("/")).unwrap();
        file.write_at(0, &[7; 1024]).unwrap();
        disk.schedule_fault(disk.call_count(), DiskFault::IoError);
        assert!(file.sync().is_err());
        file.write_at(512, &[7; 512]).unwrap();
        file.sync().unwrap();
    });
    let first = |bytes: &Option<Vec<u8>>| bytes.as_ref().unwrap()[0];
    assert!(outcomes.iter().any(|bytes| first(bytes) == 0));
    assert!(outcomes.iter().any(|bytes| first(bytes) == 7));
    let rewritten = |bytes: &Option<Vec<u8>>| bytes.as_ref().unwrap()[512..] == [7; 512];
    assert!(outcomes.iter().all(rewritten));
}

#[test]
fn full_disk_rejects_only_writes_that_grow_files() {
    let disk = disk(1);
    let mut file = disk.open(Path::new("/f"), NEW).unwrap();
    file.write_at(0, b"abc").unwrap();
    disk.set_capacity(4);
    assert_eq!(
        file.write_at(3, b"de").unwrap_err().kind(),
        ErrorKind::StorageFull
    );
    file.write_at(0, b"xyz").unwrap();
    assert_eq!(disk.fault_counts().full, 1);
}

#[test]
fn file_lock_is_exclusive_until_dropped() {
    let disk = disk(1);
    let mut first = disk.open(Path::new("/f"), NEW).unwrap();
    let mut second = disk.open(Path::new("/f"), OpenMode::ReadWrite).unwrap();
    assert!(first.try_lock().unwrap());
    assert!(!second.try_lock().unwrap());
    drop(first);
    assert!(second.try_lock().unwrap());
}

#[test]
fn same_seed_gives_same_disk_contents_after_crash() {
    let run = |seed| {
        let disk = disk(seed);
        let mut file = disk.open(Path::new("/f"), NEW).unwrap();
        disk.sync_directory(Path::new("/")).unwrap();
        file.write_at(0, &[7; 5000]).unwrap();
        disk.crash();
        disk.restart();
        let file = disk.open(Path::new("/f"), OpenMode::Read).unwrap();
        (read_all(&file), disk.take_trace())
    };
    assert_eq!(run(3), run(3));
}

#[test]
fn removed_file_is_freed_after_close_and_directory_sync() {
    let disk = disk(1);
    let held = || disk.lock().content.inode_count();
    let root = Path::new("/");
    let mut file = disk.open(Path::new("/f"), NEW).unwrap();
    file.write_at(0, b"abc").unwrap();
    disk.sync_directory(root).unwrap();
    disk.remove(Path::new("/f")).unwrap();
    assert_eq!(held(), 1, "a crash may undo the unsynced removal");
    disk.sync_directory(root).unwrap();
    assert_eq!(read_all(&file), b"abc");
    drop(file);
    drop(disk.open(Path::new("/g"), NEW).unwrap());
    disk.rename(Path::new("/g"), Path::new("/h")).unwrap();
    disk.sync_directory(root).unwrap();
    assert_eq!(held(), 1, "only the renamed file remains");
}

/// Guards against the unsynced removals in a directory hitting its successor.
#[test]
fn synced_entries_of_a_recreated_directory_survive_crash() {
    let (root, outer, inner) = (Path::new("/"), Path::new("/d"), Path::new("/d/e"));
    for seed in 0..50 {
        let disk = disk(seed);
        for is_last in [false, true] {
            disk.create_directory(outer, 0o700).unwrap();
            disk.create_directory(inner, 0o700).unwrap();
            disk.sync_directory(outer).unwrap();
            disk.sync_directory(root).unwrap();
            if !is_last {
                disk.remove_directory(inner).unwrap();
                disk.remove_directory(outer).unwrap();
            }
        }
        disk.crash();
        disk.restart();
        assert!(disk.exists(inner).unwrap(), "seed {seed}");
    }
}
