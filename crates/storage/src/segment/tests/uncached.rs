//! Long reads of a segment that is not in the page cache must not wait for the disk once per page.

use std::fs::{self, File};
use std::io::Write;

use rustix::fs::{Advice, fadvise};

use super::{ChangeRevision, Segment, TestChange, build_and_open};
use crate::vfs::{OpenMode, OsVfs, Vfs, VfsFile};

/// More than the kernel reads for one hint on any usual disk.
const READ_BYTES: usize = 12 << 20;

/// A segment with [`READ_BYTES`] of keys, or of values, whose file is only on the disk.
fn uncached_segment(key_bytes: usize, value_bytes: usize) -> Segment {
    let changes = (1..=READ_BYTES / (key_bytes + value_bytes)).map(|number| {
        let (main, key) = (number as i64, format!("{number:x<key_bytes$}"));
        let revision = ChangeRevision { main, sub: 0 };
        TestChange::new(revision, key.as_bytes(), 1, &vec![7; value_bytes], 1)
    });
    let mut segment = build_and_open(1, &Vec::from_iter(changes));
    let thread = rustix::thread::gettid().as_raw_nonzero();
    let path = std::env::temp_dir().join(format!("kvorum-uncached-{thread}"));
    let mut file = File::create(&path).unwrap();
    file.write_all(segment.bytes()).unwrap();
    file.sync_all().unwrap();
    fadvise(&file, 0, None, Advice::DontNeed).unwrap();
    let file = OsVfs::default().open(&path, OpenMode::Read).unwrap();
    segment.replace_file(file.map().unwrap());
    fs::remove_file(path).unwrap();
    segment
}

fn major_faults() -> usize {
    let stat = fs::read_to_string("/proc/thread-self/stat").unwrap();
    let (_, after_name) = stat.rsplit_once(") ").unwrap();
    after_name.split(' ').nth(9).unwrap().parse().unwrap()
}

#[track_caller]
fn assert_reads_ahead(read: impl FnOnce()) {
    let before = major_faults();
    read();
    let (faults, pages) = (major_faults() - before, READ_BYTES / 4096);
    assert!(faults < pages / 4, "{faults} waits for {pages} pages");
}

#[test]
fn tables_are_verified_with_read_ahead() {
    let segment = uncached_segment(1000, 0);
    assert_reads_ahead(|| segment.verify_table_checksum().unwrap());
}

#[test]
fn key_table_is_listed_with_read_ahead() {
    let segment = uncached_segment(1000, 0);
    assert_reads_ahead(|| {
        let mut rows = segment.key_table();
        while rows.advance().unwrap().is_some() {}
    });
}

#[test]
fn large_value_is_read_ahead() {
    let segment = uncached_segment(10, READ_BYTES - 10);
    assert_reads_ahead(|| drop(segment.read_row(0).unwrap()));
}

#[test]
fn freed_bytes_are_summed_with_read_ahead() {
    let segment = uncached_segment(10, 200_000);
    assert_reads_ahead(|| assert_eq!(segment.bytes_freed_by_compacting(1..=60), Ok(60)));
}
