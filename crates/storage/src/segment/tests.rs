//! Round-trip, merge and corruption tests for segments.

#[cfg(target_os = "linux")]
mod uncached;

use std::collections::BTreeMap;

use bytes::Bytes;
use proptest::prelude::*;

use super::*;

#[derive(Clone, Debug, PartialEq)]
struct TestChange {
    revision: ChangeRevision,
    key: Vec<u8>,
    row: KeyTableRow,
    frees_bytes: u64,
    encoded: Vec<u8>,
}

impl TestChange {
    fn new(
        revision: ChangeRevision,
        key: &[u8],
        version: i64,
        value: &[u8],
        frees_bytes: u64,
    ) -> Self {
        let mut encoded = Vec::new();
        if !key.is_empty() {
            prost::encoding::bytes::encode(1, &key.to_vec(), &mut encoded);
        }
        encoded.extend_from_slice(value);
        let row = KeyTableRow {
            revision,
            create_revision: if version == 0 { 0 } else { revision.main },
            version,
            lease: if version == 0 { 0 } else { -version },
            stored_bytes: encoded.len() as u32,
        };
        TestChange {
            revision,
            key: key.to_vec(),
            row,
            frees_bytes,
            encoded,
        }
    }

    fn entry(&self) -> SegmentEntry<'_> {
        SegmentEntry {
            revision: self.revision,
            key: &self.key,
            create_revision: self.row.create_revision,
            version: self.row.version,
            lease: self.row.lease,
            stored_bytes: self.row.stored_bytes,
            frees_bytes: self.frees_bytes,
            encoded: &self.encoded,
        }
    }
}

fn encode_segment(id: u64, changes: &[TestChange]) -> Bytes {
    let mut builder = SegmentBuilder::new(SegmentId(id));
    for change in changes {
        builder.push(&change.entry());
    }
    builder.finish()
}

fn build_and_open(id: u64, changes: &[TestChange]) -> Segment {
    Segment::open(SegmentId(id), encode_segment(id, changes)).unwrap()
}

/// Encodes a segment, draining the builder's output after each `every` changes.
fn encode_segment_in_chunks(id: u64, changes: &[TestChange], every: usize) -> Vec<u8> {
    let mut builder = SegmentBuilder::new(SegmentId(id));
    let mut bytes = Vec::new();
    for changes in changes.chunks(every) {
        for change in changes {
            builder.push(&change.entry());
        }
        bytes.extend_from_slice(&builder.take_chunk());
    }
    bytes.extend_from_slice(&builder.finish());
    bytes
}

fn to_stored_change(change: &TestChange) -> StoredChange {
    StoredChange {
        revision: change.revision,
        frees_bytes: change.frees_bytes,
        encoded: change.encoded.clone().into(),
    }
}

fn assert_segment_matches(segment: &Segment, changes: &[TestChange]) {
    assert_eq!(segment.change_count(), changes.len());
    assert_eq!(segment.first_revision(), changes[0].revision);
    assert_eq!(segment.last_revision(), changes[changes.len() - 1].revision);
    let all: Vec<StoredChange> = segment
        .iter_from(ChangeRevision::default())
        .map(Result::unwrap)
        .collect();
    assert_eq!(
        all,
        changes.iter().map(to_stored_change).collect::<Vec<_>>()
    );
    for change in changes {
        let ChangeRevision { main, sub } = change.revision;
        for revision in [(main, sub), (main, sub + 1), (main - 1, sub), (main + 1, 0)] {
            let (main, sub) = revision;
            let revision = ChangeRevision { main, sub };
            let expected = changes
                .iter()
                .find(|change| change.revision == revision)
                .map(to_stored_change);
            assert_eq!(segment.find(revision).unwrap(), expected, "at {main}.{sub}");
            let bound = changes.partition_point(|change| change.revision < revision);
            assert_eq!(
                segment.lower_bound(revision),
                bound,
                "bound of {main}.{sub}"
            );
        }
    }
    let (first, last) = (segment.first_revision().main, segment.last_revision().main);
    for (from, to) in [
        (0, i64::MAX),
        (first + 1, last - 1),
        (first, first),
        (last, last),
    ] {
        let inside = changes
            .iter()
            .filter(|c| (from..=to).contains(&c.revision.main));
        let sum: u64 = inside.map(|change| change.frees_bytes).sum();
        assert_eq!(
            segment.bytes_freed_by_compacting(from..=to).unwrap(),
            sum,
            "{from} to {to}"
        );
    }
    let mut sorted: BTreeMap<(&[u8], ChangeRevision), KeyTableRow> = BTreeMap::new();
    for change in changes {
        sorted.insert((&change.key, change.revision), change.row);
    }
    let mut keys = segment.key_table();
    for ((key, _), expected) in sorted {
        let row = keys.advance().unwrap();
        assert_eq!((keys.key(), row), (key, Some(expected)));
    }
    assert_eq!(keys.advance().unwrap(), None);
    let stored_bytes: u64 = changes.iter().map(|c| u64::from(c.row.stored_bytes)).sum();
    assert_eq!(segment.stored_bytes(), stored_bytes);
}

/// Histories with gaps, requests of several changes and tombstones; values from empty to large.
fn changes_strategy() -> impl Strategy<Value = Vec<TestChange>> {
    let change = (
        prop_oneof![5 => Just(1_i64), 2 => Just(0), 1 => 2..100_000_i64],
        proptest::collection::vec(0..3_u8, 0..5),
        0..4_i64,
        proptest::collection::vec(any::<u8>(), 0..40),
        prop_oneof![0..1000_u64, Just(u64::from(u32::MAX) + 7)],
    );
    proptest::collection::vec(change, 1..300).prop_map(|steps| {
        let mut revision = ChangeRevision { main: 1, sub: 0 };
        let mut changes = Vec::new();
        for (gap, key, version, value, frees_bytes) in steps {
            revision = match gap {
                0 => ChangeRevision {
                    sub: revision.sub + 1,
                    ..revision
                },
                _ => ChangeRevision {
                    main: revision.main + gap,
                    sub: 0,
                },
            };
            changes.push(TestChange::new(
                revision,
                &key,
                version,
                &value,
                frees_bytes,
            ));
        }
        changes
    })
}

fn sample_changes() -> Vec<TestChange> {
    let at = |main, sub| ChangeRevision { main, sub };
    vec![
        TestChange::new(at(2, 0), b"key/a", 1, b"\x2a\x01x", 0),
        TestChange::new(at(3, 0), b"key/b", 1, b"\x2a\x01y", 0),
        TestChange::new(at(3, 1), b"key/a", 0, b"", 90),
        TestChange::new(at(9, 0), b"key/a", 3, b"\x2a\x03zzz", 7),
    ]
}

proptest! {
    #[test]
    fn segment_round_trips_random_changes(changes in changes_strategy()) {
        assert_segment_matches(&build_and_open(3, &changes), &changes);
    }

    #[test]
    fn chunked_segment_encoding_matches_one_shot_encoding(changes in changes_strategy(), every in 1..50_usize) {
        prop_assert_eq!(encode_segment_in_chunks(3, &changes, every), encode_segment(3, &changes));
    }

    #[test]
    fn merged_segment_contains_exactly_the_kept_changes(
        changes in changes_strategy(),
        cuts in proptest::collection::vec(any::<prop::sample::Index>(), 0..6),
        kept in any::<u64>(),
        budget in prop_oneof![Just(0_usize), 1..4000_usize],
    ) {
        let mut cuts: Vec<usize> = cuts.iter().map(|cut| cut.index(changes.len())).collect();
        cuts.extend([0, changes.len()]);
        cuts.sort_unstable();
        cuts.dedup();
        let runs = cuts.windows(2).enumerate();
        let sources: Vec<Segment> =
            runs.map(|(id, run)| build_and_open(id as u64, &changes[run[0]..run[1]])).collect();
        let keeps = |at: ChangeRevision| kept >> ((at.main + at.sub) % 64) & 1 == 1;
        let mut merge = SegmentMerger::new(SegmentId(77), sources);
        let mut file = Vec::new();
        let merged = loop {
            match merge.next_chunk(budget, keeps).unwrap() {
                SegmentChunk::Chunk(bytes) => file.extend_from_slice(&bytes),
                SegmentChunk::Last(bytes) => {
                    file.extend_from_slice(&bytes);
                    break Some(Segment::open(SegmentId(77), file.clone().into()).unwrap());
                }
                SegmentChunk::Empty => break None,
            }
        };
        let left: Vec<TestChange> =
            changes.iter().filter(|change| keeps(change.revision)).cloned().collect();
        match merged {
            Some(merged) => {
                assert_segment_matches(&merged, &left);
                // Merging and building must produce identical bytes.
                prop_assert_eq!(&file[..], &encode_segment(77, &left)[..]);
            }
            None => prop_assert!(left.is_empty()),
        }
    }

    #[test]
    fn reading_corrupt_segment_never_panics(
        changes in changes_strategy(),
        edits in proptest::collection::vec((any::<prop::sample::Index>(), any::<u8>()), 1..6),
        sealed in any::<bool>(),
    ) {
        let mut file = encode_segment(3, &changes).to_vec();
        for (at, byte) in &edits {
            let at = at.index(file.len());
            file[at] = *byte;
        }
        if sealed {
            // Fix the checksum, so that the later checks see the corruption.
            recompute_table_checksum(&mut file);
        }
        if let Ok(segment) = Segment::open(SegmentId(3), file.into()) {
            for row in 0..segment.change_count() {
                let _ = segment.read_row(row);
                let _ = segment.find(segment.revision_at(row));
            }
            let _ = segment.bytes_freed_by_compacting(0..=i64::MAX);
            let mut keys = segment.key_table();
            while let Ok(Some(_)) = keys.advance() {}
        }
    }
}

fn recompute_table_checksum(file: &mut [u8]) {
    let end = file.len() - 12;
    let mut offset = [0; 8];
    offset.copy_from_slice(&file[end - 24..end - 16]);
    let offset = u64::from_le_bytes(offset).min(end as u64) as usize;
    let checksum = crc32c::crc32c_append(crc32c::crc32c(&file[..24]), &file[offset..end]);
    file[end..end + 4].copy_from_slice(&checksum.to_le_bytes());
}

/// Returns whether opening the segment or reading its changes fails. Panics if a read returns wrong data
/// instead of an error.
fn is_corruption_detected(file: Vec<u8>, changes: &[TestChange]) -> bool {
    let Ok(segment) = Segment::open(SegmentId(3), file.into()) else {
        return true;
    };
    let mut detected = false;
    for change in changes {
        match segment.find(change.revision) {
            Ok(found) => assert_eq!(
                found,
                Some(to_stored_change(change)),
                "damage is never served"
            ),
            Err(_) => detected = true,
        }
    }
    detected
}

#[test]
fn every_flipped_bit_in_a_segment_is_detected() {
    let changes = sample_changes();
    let file = encode_segment(3, &changes);
    assert!(!is_corruption_detected(file.to_vec(), &changes));
    for at in 0..file.len() {
        for bit in 0..8 {
            let mut damaged = file.to_vec();
            damaged[at] ^= 1 << bit;
            assert!(
                is_corruption_detected(damaged, &changes),
                "bit {bit} of byte {at}"
            );
        }
    }
}

#[test]
fn truncated_or_extended_segment_is_rejected() {
    let changes = sample_changes();
    let file = encode_segment(3, &changes);
    for length in 0..file.len() {
        let cut = file.slice(..length);
        Segment::open(SegmentId(3), cut).expect_err("a truncated file must be rejected");
    }
    let mut longer = file.to_vec();
    longer.push(0);
    Segment::open(SegmentId(3), longer.into()).expect_err("trailing bytes must be rejected");
}

/// Any output of an empty merge would create a segment file that no manifest lists.
#[test]
fn merge_without_live_changes_outputs_nothing() {
    let mut merge = SegmentMerger::new(SegmentId(4), vec![build_and_open(3, &sample_changes())]);
    while let SegmentChunk::Chunk(bytes) | SegmentChunk::Last(bytes) =
        merge.next_chunk(1, |_| false).unwrap()
    {
        assert_eq!(bytes.len(), 0);
    }
}

#[test]
fn segment_merge_detects_corruption_that_occurred_after_open() {
    let changes = sample_changes();
    let mut segment = build_and_open(3, &changes);
    let mut file = encode_segment(3, &changes).to_vec();
    // Corrupt the last byte of the key table, which no other read verifies again.
    let at = file.len() - 45;
    file[at] ^= 1;
    segment.replace_bytes(file.into());
    let mut merge = SegmentMerger::new(SegmentId(4), vec![segment]);
    let error = loop {
        match merge.next_chunk(1 << 20, |_| true) {
            Ok(SegmentChunk::Chunk(_)) => {}
            other => break other.expect_err("the merge must not hide damage"),
        }
    };
    assert!(matches!(
        error.fault,
        SegmentDamageKind::TableChecksum { .. } | SegmentDamageKind::KeyTable
    ));
}

#[test]
fn segment_corruption_errors_report_file_and_offset() {
    let file = encode_segment(3, &sample_changes());
    let with = |at: usize, byte: u8| {
        let mut file = file.to_vec();
        file[at] = byte;
        Segment::open(SegmentId(3), file.into())
            .unwrap_err()
            .to_string()
    };
    for (error, expected) in [
        (
            with(0, 0),
            "at offset 0: not a segment file (wrong magic number)",
        ),
        (
            with(8, 9),
            "at offset 8: segment format version 9 is newer than the supported version 1",
        ),
        (
            with(16, 4),
            "at offset 16: segment file header has wrong segment ID 4",
        ),
    ] {
        let expected = format!("segment 0000000000000003.seg: damaged {expected}");
        assert_eq!(error, expected);
    }
    let mut damaged = file.to_vec();
    damaged[24 + 6] ^= 0x40;
    let segment = Segment::open(SegmentId(3), damaged.into()).unwrap();
    let error = segment.read_row(0).unwrap_err();
    assert_eq!(error.offset, 24);
    assert!(
        error
            .to_string()
            .contains("checksum of the change at revision 2.0 is")
    );
}

#[test]
fn segment_file_names_are_sixteen_hex_digits() {
    for id in [0, 1, 0xabc, u64::MAX] {
        let id = SegmentId(id);
        assert_eq!(SegmentId::from_file_name(&id.file_name()), Some(id));
    }
    for name in [
        "manifest",
        "1.seg",
        "00000000000000AB.seg",
        "+000000000000001.seg",
        ".seg",
    ] {
        assert_eq!(SegmentId::from_file_name(name), None, "{name}");
    }
}

/// Runs the scrubber over a whole segment and returns the number of bytes verified.
fn scrub_to_end(segment: &Segment, step_bytes: usize) -> Result<usize, SegmentDamage> {
    let mut scrub = SegmentScrubber::new(segment.clone());
    let mut read = 0;
    loop {
        let (bytes, is_done) = scrub.step(step_bytes)?;
        read += bytes;
        if is_done {
            return Ok(read);
        }
    }
}

#[test]
fn scrubber_detects_every_bit_flipped_after_open() {
    let changes = sample_changes();
    let whole = encode_segment(3, &changes);
    let mut segment = build_and_open(3, &changes);
    for step_bytes in [0, 1, 7, usize::MAX] {
        let read = scrub_to_end(&segment, step_bytes).expect("nothing is damaged");
        assert!(read > whole.len() / 2, "{read} of {}", whole.len());
    }
    for bit in 0..whole.len() * 8 {
        let mut file = whole.to_vec();
        file[bit / 8] ^= 1 << (bit % 8);
        segment.replace_bytes(file.into());
        let damage = scrub_to_end(&segment, 40).expect_err("a flipped bit");
        assert_eq!(damage.segment, SegmentId(3), "bit {bit}");
    }
}

#[test]
fn corrupt_revision_table_never_silently_skips_changes() {
    let changes = sample_changes();
    let whole = encode_segment(3, &changes);
    let mut segment = build_and_open(3, &changes);
    let trailer = whole.len() - 44;
    let offset = |at: usize| {
        let mut number = [0; 8];
        number.copy_from_slice(&whole[trailer + at..trailer + at + 8]);
        u64::from_le_bytes(number) as usize
    };
    let rows = offset(8)..offset(8) + changes.len() * 16;
    let mut detected = 0;
    for bit in rows.start * 8..rows.end * 8 {
        let mut file = whole.to_vec();
        file[bit / 8] ^= 1 << (bit % 8);
        segment.replace_bytes(file.into());
        for (number, change) in changes.iter().enumerate() {
            let found: Result<Vec<_>, _> = segment.iter_from(change.revision).collect();
            let expected: Vec<_> = changes[number..].iter().map(to_stored_change).collect();
            match found {
                Ok(found) => assert_eq!(found, expected, "bit {bit} from change {number}"),
                Err(_) => detected += 1,
            }
        }
    }
    assert!(detected > 0);
}

#[test]
fn read_ahead_issues_few_prefetches_from_any_start() {
    let value = [7; 3000];
    let changes: Vec<TestChange> = (1..=1000)
        .map(|main| TestChange::new(ChangeRevision { main, sub: 0 }, b"key", 1, &value, 0))
        .collect();
    let segment = build_and_open(5, &changes);
    for first in [0, 1, 500, 999] {
        let (mut ahead, mut prefetches) = (ReadAhead::default(), 0);
        for row in first..changes.len() {
            let before = ahead;
            segment.prefetch_for_scan(&mut ahead, row);
            prefetches += u64::from(before != ahead);
        }
        // The scan covers up to 3 MB, and each prefetch should cover 256 to 512 KiB of it.
        let scanned = (changes.len() - first) as u64 * 3000;
        assert!(
            (1..=scanned / (256 << 10) + 1).contains(&prefetches),
            "{first}: {prefetches}"
        );
    }
}
