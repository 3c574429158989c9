//! Fuzzes the names and log objects of a backup. An input is a name, a line break, and the records.

use bytes::Bytes;
use kvorum_backup::format::{Record, decode_log, encode_log, encode_record};
use kvorum_backup::{ChainId, LogRange, Object, ObjectName, Stamp, WallTime};
use kvorum_member::apply::AppliedEntry;
use kvorum_member::divergence::EntryChecksums;
use kvorum_proto::ids::LogIndex;
use kvorum_proto::raftpb::Entry;

pub(crate) fn fuzz_log_object(bytes: &[u8]) -> bool {
    let mut parts = bytes.splitn(2, |byte| *byte == b'\n');
    let Some(name) = parts
        .next()
        .and_then(|name| ObjectName::parse(str::from_utf8(name).ok()?))
    else {
        return false;
    };
    let rest = Bytes::copy_from_slice(parts.next().unwrap_or_default());
    // Once as a whole object, and once behind a valid header and checksum.
    let log = decode_log(&name, &rest)
        .or_else(|_| decode_log(&name, &encode_log(&name, rest).concat().into()));
    log.inspect(|log| {
        assert_eq!(
            log.records.last().map(|it| it.position().index),
            Some(name.object.end().index)
        );
    })
    .is_ok()
}

pub(crate) fn seed_inputs() -> Vec<Vec<u8>> {
    let records = [7, 8, 9].map(|index| Record {
        applied: AppliedEntry {
            entry: Entry {
                index: Some(index),
                term: Some(2),
                data: Some(vec![1; 100].into()),
                ..Entry::default()
            },
            revision: 5,
            checksums: EntryChecksums::default(),
        },
        stamp: Stamp {
            time: WallTime(index),
            earliest: WallTime(7),
        },
    });
    let range = LogRange {
        first: LogIndex(7),
        last: records[2].position(),
        sum: records[2].sum(),
    };
    let name = ChainId::default().name(Object::Log(range));
    let mut encoded = Vec::new();
    for record in &records {
        encode_record(&record.applied, record.stamp, &mut encoded);
    }
    let object = encode_log(&name, encoded.clone().into()).concat();
    [encoded, object]
        .map(|rest| [format!("{name}\n").into_bytes(), rest].concat())
        .to_vec()
}
