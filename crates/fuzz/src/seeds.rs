//! Valid files for the fuzzer to mutate.

use bytes::Bytes;
use kvorum_proto::ids::{LogIndex, Term};
use kvorum_proto::mvccpb::KeyValue;
use kvorum_storage::bolt::schema::{self, RevisionKey};
use kvorum_storage::bolt::{BoltWriter, LayoutPlanner};
use kvorum_storage::checkpoint::{ListedSegment, Manifest};
use kvorum_storage::segment::{ChangeRevision, Segment, SegmentBuilder, SegmentEntry, SegmentId};
use prost::Message as _;

/// The ID of every segment in the fuzzer's seed corpus.
pub(crate) const SEGMENT: SegmentId = SegmentId(3);
/// The last applied entry of [`member_database`].
pub(crate) const APPLIED: LogIndex = LogIndex(9);

/// Builds a segment with `changes` puts and deletes.
fn build_segment(changes: i64) -> Bytes {
    let mut builder = SegmentBuilder::new(SEGMENT);
    for change in 0..changes {
        let key = format!("key/{}", change % 7);
        let is_put = change % 5 != 4;
        let mut encoded = vec![0x0a, key.len() as u8];
        encoded.extend_from_slice(key.as_bytes());
        if is_put {
            encoded.extend_from_slice(&[0x2a, 9]);
            encoded.extend_from_slice(b"the value");
        }
        builder.push(&SegmentEntry {
            revision: ChangeRevision {
                main: 2 + change / 2,
                sub: change % 2,
            },
            key: key.as_bytes(),
            create_revision: if is_put { 1 + change / 4 } else { 0 },
            version: if is_put { 1 + change / 7 } else { 0 },
            lease: if is_put { change % 3 } else { 0 },
            stored_bytes: encoded.len() as u32,
            frees_bytes: 7 * change as u64,
            encoded: &encoded,
        });
    }
    builder.finish()
}

pub(crate) fn segment_seeds() -> Vec<Vec<u8>> {
    [1, 8, 300]
        .map(|changes| build_segment(changes).to_vec())
        .into()
}

pub(crate) fn manifest_seeds() -> Vec<Vec<u8>> {
    let open = |file| Segment::open(SEGMENT, file).ok();
    let listed = open(build_segment(8)).map(|segment| ListedSegment::from_segment(&segment));
    let manifest = |segments: Vec<ListedSegment>, body: &'static [u8]| Manifest {
        index: LogIndex(77),
        term: Term(3),
        next_segment: SegmentId(9),
        segments,
        body: Bytes::from_static(body),
    };
    let mut second = listed.into_iter().collect::<Vec<_>>();
    for listed in second.clone() {
        let next = |place: ChangeRevision| ChangeRevision {
            main: place.main + 100,
            ..place
        };
        second.push(ListedSegment {
            id: SegmentId(4),
            first: next(listed.first),
            last: next(listed.last),
            ..listed
        });
    }
    vec![
        manifest(Vec::new(), b"").encode(),
        manifest(second, b"everything else of the state").encode(),
    ]
}

type BucketPairs = Vec<(Vec<u8>, Vec<u8>)>;

/// Builds a bolt file with a bucket of `pairs` pairs and an inline bucket.
fn build_database(pairs: u64) -> Option<Vec<u8>> {
    let many = (0..pairs).map(|number| {
        let key = number.to_be_bytes().to_vec();
        (key, vec![number as u8; 300])
    });
    let few: BucketPairs = vec![(b"a".to_vec(), b"1".to_vec()), (b"b".to_vec(), Vec::new())];
    write_database(&[(schema::KEY, many.collect()), (schema::META, few)])
}

/// Builds a database that a member can import, with a pair in each of etcd's buckets.
pub(crate) fn member_database() -> Option<Vec<u8>> {
    let pair = |key: &[u8], value: &[u8]| (key.to_vec(), value.to_vec());
    let number = schema::encode_number;
    let alarm = pair(b"\x08\x01\x10\x01", b"");
    let auth = vec![
        pair(schema::auth::ENABLED, schema::auth::ON),
        pair(schema::auth::REVISION, &number(4)),
    ];
    let role = pair(b"r", b"\x0a\x01r\x12\x08\x08\x02\x12\x01a\x1a\x01c");
    let user = pair(b"u", b"\x0a\x01u\x12\x01p\x1a\x01r");
    let cluster = vec![
        pair(schema::cluster::CLUSTER_VERSION, b"3.7.0"),
        pair(
            schema::cluster::DOWNGRADE,
            br#"{"target-version":"3.6.0","enabled":true}"#,
        ),
    ];
    let changes = vec![
        key_record(2, "a", 1),
        key_record(3, "a", 2),
        key_record(4, "b", 1),
        key_record(5, "b", 0),
    ];
    let lease = pair(&number(7), b"\x08\x07\x10\x3c");
    let member = pair(b"1", br#"{"id":1,"peerURLs":["http://a:2380"],"name":"a"}"#);
    let meta = vec![
        pair(schema::meta::CONSISTENT_INDEX, &number(APPLIED.0)),
        pair(schema::meta::TERM, &number(2)),
    ];
    write_database(&[
        (schema::ALARM, vec![alarm]),
        (schema::AUTH, auth),
        (schema::AUTH_ROLES, vec![role]),
        (schema::AUTH_USERS, vec![user]),
        (schema::CLUSTER, cluster),
        (schema::KEY, changes),
        (schema::LEASE, vec![lease]),
        (schema::MEMBERS, vec![member]),
        (schema::MEMBERS_REMOVED, vec![pair(b"2", schema::REMOVED)]),
        (schema::META, meta),
    ])
}

/// Builds a pair of the `key` bucket: a put with lease 7, or a tombstone for version 0.
fn key_record(main: i64, key: &'static str, version: i64) -> (Vec<u8>, Vec<u8>) {
    let revision = RevisionKey {
        main,
        sub: 0,
        tombstone: version == 0,
    };
    let mut record = KeyValue {
        key: key.into(),
        ..KeyValue::default()
    };
    if !revision.tombstone {
        record.create_revision = main + 1 - version;
        record.mod_revision = main;
        record.version = version;
        record.lease = 7;
    }
    (revision.encode(), record.encode_to_vec())
}

fn write_database(buckets: &[(&[u8], BucketPairs)]) -> Option<Vec<u8>> {
    let mut sizer = LayoutPlanner::new();
    for (name, pairs) in buckets {
        sizer.begin_bucket(name).ok()?;
        for (key, value) in pairs {
            sizer.add_pair(key.len(), value.len()).ok()?;
        }
    }
    let mut writer = BoltWriter::new(Vec::new(), sizer.finish().ok()?).ok()?;
    for (name, pairs) in buckets {
        writer.begin_bucket(name).ok()?;
        for (key, value) in pairs {
            writer.add_pair(key, value).ok()?;
        }
    }
    writer.finish().ok()
}

pub(crate) fn database_seeds() -> Vec<Vec<u8>> {
    let files = [build_database(1), build_database(40), member_database()];
    files.into_iter().flatten().collect()
}
