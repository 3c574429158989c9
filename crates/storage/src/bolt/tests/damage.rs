//! Tests with corrupt bbolt files.

use std::cell::Cell;
use std::io;

use proptest::collection::vec;
use proptest::prelude::{ProptestConfig, any, proptest};
use proptest::sample::Index;

use super::{
    BucketContents, PAGE_BYTES, bucket_with_sizes, pairs_with_sizes, read_file, write_file,
};
use crate::bolt::meta::{META_PAGE_BYTES, MetaPage, NO_FREELIST};
use crate::bolt::page::{PageHeader, PageKind};
use crate::bolt::{BoltReader, KEY_BYTES_MAX, PageId, ReadAt};

/// Pages 2 to 4 are the leaves of "bucket" and 5 is their branch. Page 6 is the root leaf, which also has an
/// inline bucket.
fn sample_file() -> Vec<u8> {
    let mut content: BucketContents = bucket_with_sizes(vec![(8, 1500); 6]);
    content.push((b"inline".to_vec(), pairs_with_sizes([(8, 1), (8, 1)])));
    write_file(&content)
}

fn assert_error_after_overwrite(page: usize, at: usize, bytes: &[u8], expected: &str) {
    let mut file = sample_file();
    assert_eq!(file.len(), 7 * PAGE_BYTES);
    let at = page * PAGE_BYTES + at;
    file[at..at + bytes.len()].copy_from_slice(bytes);
    let text = read_file(&file).map_or_else(|error| error.to_string(), |_| "no error".to_owned());
    assert_eq!(text, expected);
}

#[test]
fn corrupt_leaf_errors_report_page_and_offset() {
    assert_error_after_overwrite(
        2,
        0,
        &[3],
        "corrupt database page 2 at offset 8192: bbolt page header has wrong page ID 3",
    );
    let kind = "corrupt database page 2 at offset 8192: unexpected bbolt page type, flags 0x10";
    assert_error_after_overwrite(2, 8, &[0x10], kind);
    let count =
        "corrupt database page 2 at offset 8192: invalid element count 0 in the page header";
    assert_error_after_overwrite(2, 10, &[0, 0], count);
    let count =
        "corrupt database page 2 at offset 8192: invalid element count 65535 in the page header";
    assert_error_after_overwrite(2, 10, &[255, 255], count);
    let overflow =
        "corrupt database page 2 at offset 8192: 5 overflow pages extend past the end of the file";
    assert_error_after_overwrite(2, 12, &[5], overflow);
    let long = "corrupt database page 2 at offset 8192: 4294967295 overflow pages extend past the end of the file";
    assert_error_after_overwrite(2, 12, &[255; 4], long);
    // Offset, key length and value length of the first pair.
    let element = "corrupt database page 2 at offset 8192: bbolt page element 0 extends past the page or overlaps another element";
    assert_error_after_overwrite(2, 16 + 4, &[255; 4], element);
    assert_error_after_overwrite(2, 16 + 4, &[31], element);
    assert_error_after_overwrite(2, 16 + 8, &[255; 4], element);
    assert_error_after_overwrite(2, 16 + 12, &[255; 4], element);
    let overlap = "corrupt database page 2 at offset 8192: bbolt page element 1 extends past the page or overlaps another element";
    assert_error_after_overwrite(2, 16 + 12, &[0xdd, 5], overlap);
    assert_error_after_overwrite(
        2,
        16 + 8,
        &[0],
        "corrupt database page 2 at offset 8192: key of bbolt page element 0 is 0 bytes long, must be 1 to 32768",
    );
    assert_error_after_overwrite(
        2,
        48,
        &[1],
        "corrupt database page 2 at offset 8192: key of bbolt page element 1 is out of order",
    );
    let twice =
        "corrupt database page 2 at offset 8192: key of bbolt page element 1 is out of order";
    assert_error_after_overwrite(2, 48 + 1508 + 7, &[0], twice);
    let nested = "corrupt database page 2 at offset 8192: bbolt page element 0 is an unexpected nested bucket";
    assert_error_after_overwrite(2, 16, &[1], nested);
}

#[test]
fn bolt_reader_reports_bad_child_pointers_in_branch_pages() {
    let at = 16 + 16 + 8;
    let outside = "corrupt database page 5 at offset 20480: bbolt child pointer refers to page 7, which is outside of the file's data pages";
    assert_error_after_overwrite(5, at, &[7], outside);
    let meta = "corrupt database page 5 at offset 20480: bbolt child pointer refers to page 1, which is outside of the file's data pages";
    assert_error_after_overwrite(5, at, &[1], meta);
    let cycle = "corrupt database page 5 at offset 20480: bbolt child pointer refers to page 5, which forms a cycle";
    assert_error_after_overwrite(5, at, &[5], cycle);
    // The branch page points to the same child twice, so the child's keys are below the second element's key.
    assert_error_after_overwrite(
        5,
        at,
        &[2],
        "corrupt database page 2 at offset 8192: key of bbolt page element 0 is out of order",
    );
    // The branch page points to a later leaf too early, so the leaf's keys are not below the next element's
    // key.
    assert_error_after_overwrite(
        5,
        at - 16,
        &[3],
        "corrupt database page 3 at offset 12288: key of bbolt page element 1 is out of order",
    );
    assert_error_after_overwrite(
        5,
        10,
        &[0],
        "corrupt database page 5 at offset 20480: invalid element count 0 in the page header",
    );
    // A leaf whose overflow pages would include its parent.
    let into = "corrupt database page 5 at offset 20480: bbolt child pointer refers to page 4, which forms a cycle";
    assert_error_after_overwrite(4, 12, &[2], into);
}

#[test]
fn corrupt_bucket_entries_are_reported() {
    assert_error_after_overwrite(
        6,
        16,
        &[0],
        "corrupt database page 6 at offset 24576: bbolt page element 0 is a key outside any bucket",
    );
    assert_error_after_overwrite(
        6,
        16 + 12,
        &[15],
        "corrupt database page 6 at offset 24576: element 0 is not a valid bbolt bucket",
    );
    let root = 16 + 2 * 16 + 6;
    let outside = "corrupt database page 6 at offset 24576: bbolt child pointer refers to page 7, which is outside of the file's data pages";
    assert_error_after_overwrite(6, root, &[7], outside);
    let inline = root + 16 + 6 + 16;
    let kind = "corrupt database page 6 at offset 24576: unexpected bbolt page type, flags 0x1";
    assert_error_after_overwrite(6, inline + 8, &[1, 0, 0, 0], kind);
    let element = "corrupt database page 6 at offset 24576: bbolt page element 1 extends past the page or overlaps another element";
    assert_error_after_overwrite(6, inline + 16 + 16 + 12, &[2], element);
}

#[test]
fn corrupt_meta_pages_are_reported() {
    let check = |change: &dyn Fn(&mut Vec<u8>), expected: &str| {
        let mut file = sample_file();
        file.copy_within(0..PAGE_BYTES, PAGE_BYTES);
        change(&mut file);
        let error = BoltReader::open(&file[..]).map(drop).expect_err("damaged");
        assert_eq!(error.to_string(), expected);
    };
    let none = "database file has no valid meta page (page 0: the file ends before the end of this page; page 1: not valid at any supported page size)";
    check(&|file| file.clear(), none);
    check(&|file| file.truncate(META_PAGE_BYTES - 1), none);
    let magic = "database file has no valid meta page (page 0: wrong bbolt magic number 0x00000000; page 1: not valid at any supported page size)";
    check(&|file| file.fill(0), magic);
    let both = |file: &mut Vec<u8>, at: usize, byte: u8| {
        file[at] = byte;
        file[PAGE_BYTES + at] = byte;
    };
    let version = "database file has no valid meta page (page 0: unknown bbolt format version 3; page 1: not valid at any supported page size)";
    check(&|file| both(file, 20, 3), version);
    let checksum = "database file has no valid meta page (page 0: meta page checksum mismatch; page 1: not valid at any supported page size)";
    check(&|file| both(file, 50, 3), checksum);
    let cut = "database file is truncated: 28671 bytes, expected 28672";
    check(&|file| file.truncate(7 * PAGE_BYTES - 1), cut);
    let size = "database file has no valid meta page (page 0: invalid bbolt page size 5000; page 1: not valid at any supported page size)";
    let uneven = |file: &mut Vec<u8>| {
        replace_meta(file, 5000, 7, 2);
        file[PAGE_BYTES + 16] = 0;
    };
    check(&uneven, size);
    let endless = format!(
        "database file is truncated: 28672 bytes, expected {}",
        u64::MAX
    );
    check(&|file| replace_meta(file, 4096, u64::MAX, 2), &endless);
    let mut file = sample_file();
    replace_meta(&mut file, 4096, 7, 7);
    let outside = "corrupt database page 0 at offset 0: bbolt child pointer refers to page 7, which is outside of the file's data pages";
    assert_eq!(read_file(&file).unwrap_err().to_string(), outside);
}

/// Overwrites the first meta page, and makes it the newer of the two.
fn replace_meta(file: &mut [u8], page_bytes: u32, pages: u64, root: u64) {
    let meta = MetaPage {
        page_bytes,
        root: PageId(root),
        freelist: NO_FREELIST,
        pages,
        transaction: 5,
    };
    file[..META_PAGE_BYTES].copy_from_slice(&meta.encode(PageId(0))[..META_PAGE_BYTES]);
}

#[test]
fn meta_page_at_wrong_offset_is_ignored() {
    let mut file = sample_file();
    file[16] ^= 1;
    // Plant a copy of a meta page at the wrong offset: stored data may look like one.
    let stale = sample_file();
    file[1024..1024 + META_PAGE_BYTES].copy_from_slice(&stale[..META_PAGE_BYTES]);
    let reader = BoltReader::open(&file[..]).unwrap();
    assert_eq!(
        reader.transaction_id(),
        1,
        "must use the meta page at offset 4096"
    );
}

#[test]
fn bolt_reader_rejects_oversized_keys() {
    let mut file = write_file(&bucket_with_sizes([(KEY_BYTES_MAX, 10)]));
    let lengths = 2 * PAGE_BYTES + 16 + 8;
    file[lengths] += 1;
    file[lengths + 4] -= 1;
    let text = read_file(&file).unwrap_err().to_string();
    assert_eq!(
        text,
        "corrupt database page 2 at offset 8192: key of bbolt page element 0 is 32769 bytes long, must be 1 to 32768"
    );
}

#[test]
fn oversized_inline_buckets_are_rejected() {
    let mut file = write_file(&vec![(
        b"bucket".to_vec(),
        vec![(b"key".to_vec(), vec![0; 2 * PAGE_BYTES])],
    )]);
    // Use the bucket's leaf as the root tree, and flag its pair as an inline bucket.
    file[2 * PAGE_BYTES + 16] = 1;
    let pages = (file.len() / PAGE_BYTES) as u64;
    replace_meta(&mut file, 4096, pages, 2);
    let text = read_file(&file).unwrap_err().to_string();
    let expected = "corrupt database page 2 at offset 8192: element 0 is not a valid bbolt bucket";
    assert_eq!(text, expected);
}

#[test]
fn bolt_reader_rejects_excessively_deep_trees() {
    const PAGES: u64 = 100;
    let mut file = vec![0; PAGES as usize * PAGE_BYTES];
    for id in 2..PAGES {
        let mut page = Vec::new();
        let header = PageHeader {
            id: PageId(id),
            flags: PageKind::Branch.flags(),
            count: 1,
            overflow: 0,
        };
        header.encode(&mut page);
        page.extend([16, 0, 0, 0, 1, 0, 0, 0]);
        page.extend((id + 1).to_le_bytes());
        page.push(b'k');
        let at = id as usize * PAGE_BYTES;
        file[at..at + page.len()].copy_from_slice(&page);
    }
    replace_meta(&mut file, 4096, PAGES, 2);
    let text = read_file(&file).unwrap_err().to_string();
    assert_eq!(
        text,
        "corrupt database page 65 at offset 266240: bbolt tree has too many levels of pages"
    );
}

#[test]
fn bolt_cursor_yields_nothing_after_an_error() {
    let mut file = sample_file();
    file[3 * PAGE_BYTES] = 9;
    let reader = BoltReader::open(&file[..]).unwrap();
    let bucket = reader.bucket(b"bucket").unwrap().unwrap();
    let mut pairs = reader.pairs(&bucket).unwrap();
    assert!(pairs.next().unwrap().is_some());
    assert!(pairs.next().unwrap().is_some());
    assert!(pairs.next().is_err());
    assert!(pairs.next().unwrap().is_none());
}

/// Counts the bytes read, and panics on a read larger than the file.
struct BoundedReadSource<'f> {
    file: &'f [u8],
    /// Bytes read so far.
    read: Cell<u64>,
}

impl ReadAt for &BoundedReadSource<'_> {
    fn length(&self) -> io::Result<u64> {
        self.file.length()
    }

    fn read_at(&self, offset: u64, buffer: &mut [u8]) -> io::Result<usize> {
        let requested = buffer.len();
        assert!(requested <= self.file.len().max(META_PAGE_BYTES));
        self.read.set(self.read.get() + requested as u64);
        self.file.read_at(offset, buffer)
    }
}

/// Reads a whole bbolt file, ignoring errors, and asserts that the number of bytes read is bounded.
fn read_all_ignoring_errors(file: &[u8]) {
    let source = BoundedReadSource {
        file,
        read: Cell::new(0),
    };
    let walk = || {
        let reader = BoltReader::open(&source)?;
        let mut buckets = reader.buckets()?;
        while let Some(bucket) = buckets.next()? {
            let before = source.read.get();
            let mut pairs = reader.pairs(&bucket)?;
            while pairs.next()?.is_some() {}
            let taken = source.read.get() - before;
            assert!(taken <= 2 * file.len() as u64, "pages were read repeatedly");
        }
        Ok::<(), crate::bolt::BoltReadError>(())
    };
    let _ = walk();
}

proptest! {
    #![proptest_config(ProptestConfig { failure_persistence: None, cases: 400, ..Default::default() })]
    #[test]
    fn bolt_reader_never_panics_on_arbitrary_bytes(bytes in vec(any::<u8>(), 0..20_000)) {
        read_all_ignoring_errors(&bytes);
    }

    #[test]
    fn bolt_reader_never_panics_on_corrupt_page_headers(
        changes in vec((any::<Index>(), any::<u8>()), 1..40)
    ) {
        let mut file = sample_file();
        let length = file.len() - 2 * PAGE_BYTES;
        for (at, byte) in changes {
            // Target the start of each page, where the headers are.
            let at = at.index(5 * 80);
            let place = 2 * PAGE_BYTES + (at / 80) * PAGE_BYTES + at % 80;
            file[place.min(length + 2 * PAGE_BYTES - 1)] = byte;
        }
        read_all_ignoring_errors(&file);
    }

    #[test]
    fn bolt_reader_never_panics_on_flipped_bit(at in any::<Index>(), bit in 0..8_u32) {
        let mut file = sample_file();
        let at = at.index(file.len());
        file[at] ^= 1 << bit;
        read_all_ignoring_errors(&file);
    }
}
