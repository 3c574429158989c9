mod damage;
mod layout;

use proptest::collection::{btree_map, vec};
use proptest::prelude::{ProptestConfig, Strategy, any, prop_oneof, proptest};

use super::error::BoltWriteError;
use super::page::{PageKind, ValidatedPage};
use super::{
    BoltReadError, BoltReader, BoltWriter, KEY_BYTES_MAX, LayoutPlanner, PAGE_BYTES, PageId,
    VALUE_BYTES_MAX,
};

type OwnedPairs = Vec<(Vec<u8>, Vec<u8>)>;
/// The contents of a bbolt file: each bucket's name and pairs.
type BucketContents = Vec<(Vec<u8>, OwnedPairs)>;

fn write_file(content: &BucketContents) -> Vec<u8> {
    let mut sizer = LayoutPlanner::new();
    for (name, pairs) in content {
        sizer.begin_bucket(name).unwrap();
        for (key, value) in pairs {
            sizer.add_pair(key.len(), value.len()).unwrap();
        }
    }
    let layout = sizer.finish().unwrap();
    let mut writer = BoltWriter::new(Vec::new(), layout).unwrap();
    for (name, pairs) in content {
        writer.begin_bucket(name).unwrap();
        for (key, value) in pairs {
            writer.add_pair(key, value).unwrap();
        }
    }
    let file = writer.finish().unwrap();
    assert_eq!(
        file.len() as u64,
        layout.file_bytes(),
        "file length must match the layout"
    );
    file
}

fn read_file(file: &[u8]) -> Result<BucketContents, BoltReadError> {
    let reader = BoltReader::open(file)?;
    let mut content = BucketContents::new();
    let mut buckets = reader.buckets()?;
    while let Some(bucket) = buckets.next()? {
        let mut pairs = OwnedPairs::new();
        let mut cursor = reader.pairs(&bucket)?;
        while let Some((key, value)) = cursor.next()? {
            pairs.push((key.to_vec(), value.to_vec()));
        }
        content.push((bucket.name().to_vec(), pairs));
    }
    Ok(content)
}

/// Writes a bbolt file and reads it back. Also validates the page structure.
fn assert_round_trips(content: &BucketContents) {
    let file = write_file(content);
    assert!(read_file(&file).unwrap() == *content, "content differs");
    check_pages(&file);
}

/// Checks a bbolt file's structure: every page after the meta pages must belong to exactly one tree and be
/// properly filled.
fn check_pages(file: &[u8]) {
    let reader = BoltReader::open(file).unwrap();
    assert_eq!(reader.database_bytes(), file.len() as u64);
    assert_eq!(reader.freelist(), None);
    let pages = (file.len() / PAGE_BYTES) as u64;
    let mut children = Vec::new();
    let mut runs = Vec::new();
    let mut next = 2;
    while next < pages {
        let page = reader
            .read_page(PageId(0), PageId(next), |_| false)
            .unwrap();
        runs.push(next);
        for index in 0..page.element_count() {
            match page.kind() {
                PageKind::Branch => children.push(page.child(index).0),
                PageKind::Leaf if page.is_bucket(index) => {
                    let root = page.value(index).first_chunk().unwrap();
                    children.push(u64::from_le_bytes(*root));
                    check_inline_bucket(page.value(index));
                }
                PageKind::Leaf => {}
            }
        }
        check_page_fill(&page);
        next += page.byte_len() / PAGE_BYTES as u64;
    }
    // Nothing points to the root tree's root, which is written last.
    children.retain(|child| *child != 0);
    children.push(*runs.last().unwrap());
    children.sort_unstable();
    assert_eq!(children, runs, "each page must be referenced once");
}

fn check_inline_bucket(bucket: &[u8]) {
    let (header, page) = bucket.split_at(16);
    if header[0..8] == [0; 8] {
        let page = ValidatedPage::parse(page.to_vec()).unwrap();
        assert_eq!(page.kind(), PageKind::Leaf);
        assert!(page.byte_len() <= 1024, "an inline bucket is small");
    }
}

fn check_page_fill(page: &ValidatedPage) {
    if page.kind() == PageKind::Branch {
        assert!(
            page.element_count() >= 2,
            "a branch has at least two elements"
        );
    }
    let overflows = page.byte_len() > PAGE_BYTES as u64;
    if overflows && page.element_count() > 3 {
        // A page with this many elements may need overflow pages only because of a large last element.
        let last = page.element_count() - 1;
        let size = 16 + page.key(last).len() + page.value(last).len();
        assert!(
            size > PAGE_BYTES / 10,
            "small pairs must not cause overflow pages"
        );
    }
}

fn pairs_with_sizes(sizes: impl IntoIterator<Item = (usize, usize)>) -> OwnedPairs {
    let pair = |(number, (key, value)): (usize, (usize, usize))| {
        let mut bytes = (number as u64).to_be_bytes().to_vec();
        bytes.resize(key.max(8), b'k');
        (bytes, vec![number as u8; value])
    };
    sizes.into_iter().enumerate().map(pair).collect()
}

fn bucket_with_sizes(sizes: impl IntoIterator<Item = (usize, usize)>) -> BucketContents {
    vec![(b"bucket".to_vec(), pairs_with_sizes(sizes))]
}

#[test]
fn empty_bolt_file_and_empty_bucket_round_trip() {
    assert_round_trips(&Vec::new());
    assert_round_trips(&bucket_with_sizes([]));
    assert_eq!(write_file(&Vec::new()).len(), 3 * PAGE_BYTES);
}

#[test]
fn bucket_is_inline_up_to_quarter_page() {
    let pages = |value| {
        let content = bucket_with_sizes([(8, value)]);
        assert_round_trips(&content);
        write_file(&content).len() / PAGE_BYTES
    };
    assert_eq!(pages(1024 - 16 - 16 - 8), 3);
    assert_eq!(pages(1024 - 16 - 16 - 8 + 1), 4);
}

#[test]
fn bolt_file_round_trips_many_small_pairs() {
    assert_round_trips(&bucket_with_sizes(
        (0..100_000).map(|number| (17, number % 60)),
    ));
}

#[test]
fn bolt_file_round_trips_values_spanning_several_pages() {
    assert_round_trips(&bucket_with_sizes([(17, 10_000_000)]));
    assert_round_trips(&bucket_with_sizes([
        (17, 1),
        (17, 3_000_000),
        (17, 1),
        (17, 2_000_000),
    ]));
}

#[test]
fn bolt_file_round_trips_values_near_page_boundary() {
    for pages in 1..=2 {
        for size in pages * PAGE_BYTES - 60..=pages * PAGE_BYTES + 10 {
            assert_round_trips(&bucket_with_sizes([(8, size)]));
            assert_round_trips(&bucket_with_sizes([(8, 1), (8, size), (8, 1), (8, 1)]));
            assert_round_trips(&bucket_with_sizes(vec![(8, size); 7]));
        }
    }
}

#[test]
fn bolt_file_round_trips_long_keys() {
    assert_round_trips(&bucket_with_sizes(vec![(KEY_BYTES_MAX, 3); 50]));
    assert_round_trips(&bucket_with_sizes(
        (0..300).map(|number| (8 + number * 20, 0)),
    ));
}

#[test]
fn bolt_file_round_trips_many_buckets() {
    let one = |number: u32| {
        let name = format!("{number:08}").into_bytes();
        (name, pairs_with_sizes(vec![(8, 50); number as usize % 40]))
    };
    assert_round_trips(&(0..2_000).map(one).collect());
}

fn value_length_strategy() -> impl Strategy<Value = usize> {
    prop_oneof![
        8 => 0..80_usize,
        3 => 900..1100_usize,
        2 => 3500..4200_usize,
        1 => 0..40_000_usize,
    ]
}

fn contents_strategy() -> impl Strategy<Value = BucketContents> {
    let key = vec(any::<u8>(), 1..40);
    let value = (value_length_strategy(), any::<u8>())
        .prop_map(|(length, byte)| vec![byte; length])
        .boxed();
    let few = btree_map(key.clone(), value.clone(), 0..5);
    let many = btree_map(key.clone(), value, 0..400);
    let bucket = prop_oneof![few, many].prop_map(|pairs| pairs.into_iter().collect());
    btree_map(key, bucket, 0..12).prop_map(|buckets| buckets.into_iter().collect())
}

proptest! {
    #![proptest_config(ProptestConfig { failure_persistence: None, cases: 60, ..Default::default() })]
    #[test]
    fn bolt_file_round_trips_random_contents(content in contents_strategy()) {
        assert_round_trips(&content);
    }
}

#[test]
fn bolt_writer_output_can_be_drained_while_writing() {
    let content = bucket_with_sizes(vec![(17, 500); 1_000]);
    let whole = write_file(&content);
    let mut sizer = LayoutPlanner::new();
    sizer.begin_bucket(b"bucket").unwrap();
    for (key, value) in &content[0].1 {
        sizer.add_pair(key.len(), value.len()).unwrap();
    }
    let mut writer = BoltWriter::new(Vec::new(), sizer.finish().unwrap()).unwrap();
    writer.begin_bucket(b"bucket").unwrap();
    let mut drained = Vec::new();
    for (key, value) in &content[0].1 {
        writer.add_pair(key, value).unwrap();
        let part = std::mem::take(writer.output_mut());
        assert!(
            part.len() <= 3 * PAGE_BYTES,
            "one pair must emit at most three pages"
        );
        drained.extend(part);
    }
    drained.extend(writer.finish().unwrap());
    assert!(drained == whole);
}

#[test]
fn huge_values_split_pages_before_offsets_overflow_u32() {
    let pages = |count: usize| {
        let mut sizer = LayoutPlanner::new();
        sizer.begin_bucket(b"bucket").unwrap();
        for _ in 0..count {
            sizer.add_pair(KEY_BYTES_MAX, VALUE_BYTES_MAX).unwrap();
        }
        sizer.finish().unwrap().file_bytes() / PAGE_BYTES as u64
    };
    let run = |count: u64| {
        let pair = 16 + KEY_BYTES_MAX as u64 + VALUE_BYTES_MAX as u64;
        (16 + count * pair).div_ceil(PAGE_BYTES as u64)
    };
    // Two meta pages, the root leaf and the data leaves. Two leaves also need a branch with two keys.
    assert_eq!(pages(1), 3 + run(1));
    assert_eq!(pages(2), 3 + run(2));
    assert_eq!(pages(3), 3 + run(2) + run(1) + 17);
}

type WriteFn<'a> = &'a dyn Fn(&mut BoltWriter<Vec<u8>>) -> Result<(), BoltWriteError>;

#[test]
fn bolt_writer_rejects_invalid_and_unordered_pairs() {
    let layout = {
        let mut sizer = LayoutPlanner::new();
        sizer.begin_bucket(b"b").unwrap();
        sizer.add_pair(1, 1).unwrap();
        sizer.finish().unwrap()
    };
    let check = |write: WriteFn<'_>, expected: &str| {
        let mut writer = BoltWriter::new(Vec::new(), layout).unwrap();
        let done = write(&mut writer).and_then(|()| writer.finish().map(drop));
        let text = done.map_or_else(|error| error.to_string(), |()| "written".to_owned());
        assert_eq!(text, expected);
    };
    check(
        &|w| w.begin_bucket(b"b").and_then(|()| w.add_pair(b"k", b"v")),
        "written",
    );
    let order = "bbolt keys and bucket names must be written in ascending order";
    check(
        &|w| w.begin_bucket(b"b").and_then(|()| w.begin_bucket(b"b")),
        order,
    );
    let twice = |w: &mut BoltWriter<_>| {
        w.begin_bucket(b"b")?;
        w.add_pair(b"k", b"v")?;
        w.add_pair(b"k", b"v")
    };
    check(&twice, order);
    let key = "bbolt key or bucket name length is 0 bytes, must be 1 to 32768";
    check(&|w| w.begin_bucket(b""), key);
    check(
        &|w| w.begin_bucket(b"b").and_then(|()| w.add_pair(b"", b"v")),
        key,
    );
    let key = "bbolt key or bucket name length is 32769 bytes, must be 1 to 32768";
    let long = vec![0; KEY_BYTES_MAX + 1];
    check(
        &|w| w.begin_bucket(b"b").and_then(|()| w.add_pair(&long, b"")),
        key,
    );
    check(
        &|w| w.add_pair(b"k", b"v"),
        "bbolt key written before any bucket was started",
    );
    let layout_differs = "written data does not match the precomputed bbolt file layout";
    let oversized = |w: &mut BoltWriter<_>| {
        w.begin_bucket(b"b")
            .and_then(|()| w.add_pair(b"k", &[0; 5_000]))
    };
    check(&oversized, layout_differs);
    let mut writer = BoltWriter::new(Vec::new(), layout).unwrap();
    writer.begin_bucket(b"b").unwrap();
    let more = (0..100_u8).try_for_each(|key| writer.add_pair(&[key], &[0; 5_000]));
    assert!(
        matches!(more, Err(BoltWriteError::Layout)),
        "mismatch must be detected before finish"
    );
    assert!(writer.output_mut().len() as u64 <= layout.file_bytes());
    let mut sizer = LayoutPlanner::new();
    sizer.begin_bucket(b"b").unwrap();
    let refused = sizer.add_pair(1, VALUE_BYTES_MAX + 1);
    assert!(matches!(refused, Err(BoltWriteError::ValueLength(_))));
}

#[test]
fn bolt_writer_fails_on_fewer_pages_than_planned() {
    let mut sizer = LayoutPlanner::new();
    sizer.begin_bucket(b"b").unwrap();
    sizer.add_pair(1, 5_000).unwrap();
    let mut writer = BoltWriter::new(Vec::new(), sizer.finish().unwrap()).unwrap();
    writer.begin_bucket(b"b").unwrap();
    writer.add_pair(b"k", b"short").unwrap();
    assert!(matches!(writer.finish(), Err(BoltWriteError::Layout)));
}
