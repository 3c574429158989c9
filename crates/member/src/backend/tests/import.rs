//! Tests that exported files import again and that invalid ones are rejected.

use kvorum_storage::bolt::{BoltReader, BoltWriter, LayoutPlanner};

use super::*;
use crate::backend::import::{BackendImportError, BackendMetadata, KeyBucketReader};

type RawBucketPairs<'a> = &'a [(Vec<u8>, Vec<u8>)];

/// Builds a database file from buckets and keys, which must be sorted.
fn build_bolt_file(buckets: &[(&[u8], RawBucketPairs<'_>)]) -> Vec<u8> {
    let mut sizer = LayoutPlanner::new();
    for (name, pairs) in buckets {
        sizer.begin_bucket(name).unwrap();
        for (key, value) in *pairs {
            sizer.add_pair(key.len(), value.len()).unwrap();
        }
    }
    let mut writer = BoltWriter::new(Vec::new(), sizer.finish().unwrap()).unwrap();
    for (name, pairs) in buckets {
        writer.begin_bucket(name).unwrap();
        for (key, value) in *pairs {
            writer.add_pair(key, value).unwrap();
        }
    }
    writer.finish().unwrap()
}

/// Returns the metadata and one line per key record.
fn import_file(file: &[u8]) -> Result<(BackendMetadata, Vec<String>), BackendImportError> {
    let reader = BoltReader::open(file)?;
    let imported = BackendMetadata::read(&reader)?;
    let mut changes = KeyBucketReader::new(&reader, "Reading")?;
    let mut shown = Vec::new();
    while let Some(change) = changes.next()? {
        let kind = if change.is_tombstone { "delete" } else { "put" };
        let key = Bytes::copy_from_slice(change.pair.key);
        shown.push(format!("{} {kind} {key:?}", change.revision));
    }
    Ok((imported, shown))
}

#[test]
fn exported_state_round_trips_through_import() {
    let mut fixture = ExportFixture::new();
    for (id, learner) in [(0xa, false), (0x10, true), (0xc, false)] {
        let member = ClusterMember::new(MemberId(id), vec![format!("http://m:{id}")], learner);
        fixture.change_membership(&MembershipChange::Add(member));
    }
    fixture.change_membership(&MembershipChange::Remove(MemberId(0xc)));
    let ver = "3.7.0".to_owned();
    fixture.apply_request(Payload::ClusterVersionSet(ClusterVersionSetRequest { ver }));
    let (enabled, ver) = (true, "3.6.0".to_owned());
    fixture.apply_request(Payload::DowngradeInfoSet(DowngradeInfoSetRequest {
        enabled,
        ver,
    }));
    for id in [-2, 9] {
        fixture.grant_lease(id, 1000);
    }
    for value in [&b"1"[..], b"2"] {
        fixture.put("a", value);
        fixture.put("b", value);
    }
    fixture.compact(3);
    fixture.apply_request(Payload::DeleteRange(DeleteRangeRequest {
        key: "b".into(),
        ..DeleteRangeRequest::default()
    }));
    fixture.apply_request(Payload::Alarm(AlarmRequest {
        action: AlarmAction::Activate as i32,
        member_id: 0xa,
        alarm: 1,
    }));
    let backend = BackendExport::new(&fixture.0);
    let (imported, changes) =
        import_file(&encode_in_chunks(&backend, usize::MAX).concat()).unwrap();
    let expected = BackendMetadata {
        applied: fixture.0.applied_index(),
        term: kvorum_proto::ids::Term(TERM),
        storage_version: Some("3.7.0".to_owned()),
        scheduled_compact: 3,
        finished_compact: 3,
        leases: leases_in_bucket_order(fixture.0.grants()),
        cluster: fixture.0.cluster().clone(),
    };
    assert_eq!(imported, expected);
    assert_eq!(
        changes,
        [
            "2.0 put b\"a\"",
            "3.0 put b\"b\"",
            "4.0 put b\"a\"",
            "5.0 put b\"b\"",
            "6.0 delete b\"b\""
        ]
    );
    assert_eq!(imported.current_revision(6), 6);
}

#[test]
fn imported_scheduled_compaction_raises_compact_and_current_revision() {
    let at = |main| {
        let (sub, tombstone) = (0, false);
        let key = RevisionKey {
            main,
            sub,
            tombstone,
        };
        key.encode()
    };
    let meta = [
        (schema::meta::FINISHED_COMPACT.to_vec(), at(5)),
        (schema::meta::SCHEDULED_COMPACT.to_vec(), at(9)),
    ];
    let file = build_bolt_file(&[(schema::KEY, &[]), (schema::META, &meta)]);
    let (imported, _) = import_file(&file).unwrap();
    assert_eq!(imported.compact_revision(), 9);
    assert_eq!(imported.current_revision(7), 9);
    assert_eq!(imported.current_revision(12), 12);
}

#[test]
fn non_utf8_role_names_survive_import_and_export() {
    let users = [(
        b"ann".to_vec(),
        b"\x0a\x03ann\x12\x01h\x1a\x01\xff".to_vec(),
    )];
    let roles = [(b"\xff".to_vec(), b"\x0a\x01\xff\x12\x03\x12\x01k".to_vec())];
    let file = build_bolt_file(&[
        (schema::AUTH_ROLES, &roles),
        (schema::AUTH_USERS, &users),
        (schema::KEY, &[]),
        (schema::META, &[]),
    ]);
    let store = import_file(&file).unwrap().0.cluster.auth;
    assert_eq!(store.export_users().collect::<Vec<_>>(), users);
    assert_eq!(store.export_roles().collect::<Vec<_>>(), roles);
}

#[test]
fn database_import_reports_position_of_invalid_pair() {
    let revision = |main, tombstone| RevisionKey {
        main,
        sub: 0,
        tombstone,
    };
    let put = |main: i64| kvorum_proto::mvccpb::KeyValue {
        key: "k".into(),
        create_revision: main,
        mod_revision: main,
        version: 1,
        ..kvorum_proto::mvccpb::KeyValue::default()
    };
    let good = (revision(2, false).encode(), put(2).encode_to_vec());
    let check = |bucket: &'static [u8], bad: (Vec<u8>, Vec<u8>), expected: &str| {
        let bad = [bad];
        let (mut keys, mut meta) = (vec![good.clone()], Vec::new());
        let mut buckets: Vec<(&[u8], RawBucketPairs<'_>)> = Vec::new();
        match bucket {
            schema::KEY => keys.extend(bad),
            schema::META => meta.extend(bad),
            other => buckets.push((other, &bad)),
        }
        buckets.push((schema::KEY, &keys));
        buckets.push((schema::META, &meta));
        buckets.sort_unstable_by_key(|(name, _)| *name);
        let error = import_file(&build_bolt_file(&buckets))
            .unwrap_err()
            .to_string();
        assert!(error.contains(expected), "{error}");
        assert!(error.contains("on the page at offset "), "{error}");
    };
    let key = |main| revision(main, false).encode();
    let (json, member) = (b"{".to_vec(), b"{\"id\":3}".to_vec());
    check(
        schema::KEY,
        (b"short".to_vec(), vec![]),
        "invalid revision key",
    );
    check(
        schema::KEY,
        (key(3), put(4).encode_to_vec()),
        "mod revision does not match",
    );
    check(schema::KEY, (key(3), b"\xff".to_vec()), "pair 1 of bucket");
    let delete = (revision(3, true).encode(), Vec::new());
    check(schema::KEY, delete, "has an empty key");
    let twice = (revision(2, true).encode(), put(2).encode_to_vec());
    check(schema::KEY, twice, "have the same revision");
    check(schema::META, (b"term".to_vec(), vec![1]), "invalid integer");
    check(schema::MEMBERS, (b"3".to_vec(), json), "EOF");
    check(
        schema::MEMBERS,
        (b"4".to_vec(), member),
        "member ID does not match",
    );
    let version = (b"clusterVersion".to_vec(), b"three".to_vec());
    check(schema::CLUSTER, version, "\"three\"");
    let missing = import_file(&build_bolt_file(&[(schema::KEY, &[])])).unwrap_err();
    assert!(missing.to_string().contains("no bucket \"meta\""));
}

#[test]
fn export_for_older_etcd_omits_newer_fields() {
    let mut fixture = ExportFixture::new();
    let ver = "3.7.0".to_owned();
    fixture.apply_request(Payload::ClusterVersionSet(ClusterVersionSetRequest { ver }));
    let check = |minor, fields: &[&str], missing: &[&str], expected: &str| {
        let backend = BackendExport::new(&fixture.0).with_format_version(Version::v3(minor));
        let shown = dump_buckets(&backend);
        for field in fields {
            assert!(shown.contains(field), "{field} in {shown}");
        }
        for field in missing {
            assert!(!shown.contains(field), "{field} in {shown}");
        }
        let version = format!("clusterVersion = {expected}");
        assert!(shown.contains(&version), "{shown}");
    };
    let all = ["confState", "storageVersion = 3.7.0", "term"];
    check(7, &all, &[], "3.7.0");
    check(6, &["confState", "storageVersion = 3.6.0"], &[], "3.6.0");
    check(5, &["confState", "term"], &["storageVersion"], "3.5.0");
    let later = ["confState", "term", "storageVersion"];
    check(4, &["consistent_index"], &later, "3.4.0");
}
