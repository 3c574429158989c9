use kvorum_proto::ids::{ClusterId, MemberId};
use kvorum_proto::raftpb::Entry;
use kvorum_storage::wal::WalMetadata;

use super::HistoryStamp::{Known, Provisional, Unnamed, Unsupported};
use super::Relation::{Different, Same, Unknown};
use super::{HistoryId, HistoryRecord, HistoryStamp, files};

/// The history of a cluster that was founded at `revision` with this first request.
fn founded(revision: i64, request: Option<&'static str>) -> HistoryId {
    let entry = request.map(|data| Entry {
        index: Some(5),
        term: Some(2),
        data: Some(data.into()),
        r#type: None,
    });
    HistoryId::before_first_request(revision).with_first_request(entry.as_ref())
}

#[test]
fn stamps_differ_only_with_proof() {
    let (real, upgraded) = (founded(1, Some("a")), HistoryId::from_random(7));
    let restored = |revision| Provisional(founded(revision, None));
    for (one, other, expected) in [
        (Known(real), Known(real), Same),
        (Known(real), Known(founded(1, Some("b"))), Different),
        (Known(real), Known(founded(9, Some("a"))), Different),
        (Known(real), Known(upgraded), Different),
        (Known(real), Known(Known(real).fork(3)), Different),
        (Known(real), Unsupported, Unknown),
        (Known(real), Unnamed, Unknown),
        (Known(real), Provisional(founded(1, Some("b"))), Unknown),
        (
            Known(founded(9, Some("a"))),
            Provisional(founded(1, None)),
            Unknown,
        ),
        (Known(founded(9, Some("a"))), restored(9), Unknown),
        (Known(founded(9, Some("a"))), restored(8), Different),
        (Known(real), restored(9), Different),
        (Known(upgraded), restored(9), Unknown),
        (restored(8), restored(9), Different),
        (restored(9), Provisional(founded(1, None)), Unknown),
    ] {
        assert_eq!(one.compare(other), expected, "{one:?} {other:?}");
        assert_eq!(other.compare(one), expected, "{other:?} {one:?}");
        for stamp in [one, other] {
            assert_eq!(HistoryStamp::from(u64::from(stamp)), stamp);
        }
    }
}

#[test]
fn only_a_related_or_working_cluster_announces_a_removal() {
    let (real, empty) = (Known(founded(1, Some("a"))), Known(founded(1, Some("b"))));
    assert!(Known(real.fork(3)).may_announce_removal(real, false));
    assert!(real.may_announce_removal(Unsupported, false));
    assert!(empty.may_announce_removal(real, true));
    assert!(!empty.may_announce_removal(real, false));
}

#[test]
fn fork_never_repeats_its_parent() {
    let once = Known(founded(1, Some("a"))).fork(3);
    assert_ne!(Known(once).fork(3), once);
    assert!(Known(once).fork(3).is_related_to(once));
}

const FORMAT_1: &str = include_str!("testdata/format-1");

#[test]
fn file_of_format_1_opens_and_is_written_again() {
    let record = HistoryRecord {
        owner: WalMetadata {
            node: MemberId(0x8e9e_05c5_2164_694d),
            cluster: ClusterId(0xcdf8_1819_4e3a_8c32),
        },
        stamp: 0x0012_3456_789a_bcde.into(),
        refused_recoveries: 2,
        is_forking: true,
    };
    assert_eq!(files::decode(FORMAT_1.as_bytes()), Ok(record));
    assert_eq!(files::encode(&record), FORMAT_1);
    assert_eq!(record.stamp.to_string(), "00123456789-abcde");
}

#[test]
fn damage_is_never_read_as_another_history() {
    let intact = files::decode(FORMAT_1.as_bytes());
    for bit in 0..8 * FORMAT_1.len() {
        let mut bytes = FORMAT_1.as_bytes().to_vec();
        bytes[bit / 8] ^= 1 << (bit % 8);
        let (flipped, cut) = (files::decode(&bytes), files::decode(&bytes[..bit / 8]));
        assert!([Err(None), intact].contains(&flipped), "bit {bit}");
        assert!([Err(None), intact].contains(&cut), "byte {}", bit / 8);
    }
}

#[test]
fn newer_format_is_refused() {
    let body = "kvorum-history 2\n";
    let text = format!("{body}checksum {:08x}\n", crc32c::crc32c(body.as_bytes()));
    assert_eq!(files::decode(text.as_bytes()), Err(Some(2)));
}
