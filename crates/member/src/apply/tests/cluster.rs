//! Tests for membership, cluster version, downgrades and auth status.

use kvorum_proto::etcdserverpb::AuthStatusRequest;
use kvorum_proto::membershippb::{
    Attributes, ClusterMemberAttrSetRequest, ClusterVersionSetRequest, DowngradeInfoSetRequest,
};

use super::*;
use crate::auth;
use crate::cluster::{CLUSTER_VERSION, Change, Member, Roster};

fn member(id: u64) -> Member {
    Member::new(MemberId(id), vec![format!("http://127.0.0.1:{id}")], false)
}

fn wire(change: &Change) -> ConfChange {
    change.to_wire(0, &Roster::new())
}

/// Applies an invalid entry and returns the fatal error message.
#[track_caller]
fn stops(fixture: &mut World, kind: EntryType, data: Vec<u8>) -> String {
    let applied = fixture.apply.applied();
    assert_eq!(fixture.entry(kind, data), None);
    assert_eq!(fixture.apply.applied(), applied, "the entry is not applied");
    let Some(Effect::Stop(reason)) = fixture.news().pop() else {
        panic!("expected a Stop effect")
    };
    reason
}

#[test]
fn membership_changes_are_answered_with_all_members() {
    let mut fixture = World::new();
    let added = fixture.conf_change(&wire(&Change::Add(member(2))));
    let Ok(Response::MemberAdd {
        member: new,
        members,
    }) = added
    else {
        panic!("{added:?}")
    };
    assert_eq!((new.id, members.len()), (2, 1));
    fixture.conf_change(&wire(&Change::Add(member(1)))).unwrap();
    let removed = fixture.conf_change(&wire(&Change::Remove(MemberId(2))));
    let Ok(Response::Members(members)) = removed else {
        panic!("{removed:?}")
    };
    assert_eq!(members[0].id, 1);
    let again = fixture.conf_change(&wire(&Change::Add(member(2))));
    assert_eq!(
        again,
        Err(RequestError::MemberNotFound),
        "a removed ID must not be reused"
    );
    let effects = fixture.news();
    let last = &effects[effects.len() - 1];
    assert!(
        matches!(last, Effect::ConfChanged { change, .. } if change.node_id() == 0),
        "{last:?}"
    );
    let conf_changes = effects
        .iter()
        .filter(|effect| matches!(effect, Effect::ConfChanged { .. }));
    assert_eq!(
        conf_changes.count(),
        4,
        "consensus must be notified of rejected changes too"
    );
}

#[test]
fn a_member_hears_of_its_own_removal() {
    let mut fixture = World::new();
    fixture
        .conf_change(&wire(&Change::Add(member(THIS.0))))
        .unwrap();
    fixture.conf_change(&wire(&Change::Remove(THIS))).unwrap();
    assert!(
        fixture
            .news()
            .iter()
            .any(|effect| matches!(effect, Effect::Removed))
    );
}

#[test]
fn members_publish_themselves() {
    let mut fixture = World::new();
    fixture.conf_change(&wire(&Change::Add(member(1)))).unwrap();
    let attributes = Attributes {
        name: "m1".to_owned(),
        client_urls: vec!["http://c".to_owned()],
    };
    let publish = |member_id| {
        let member_attributes = Some(attributes.clone());
        Payload::ClusterMemberAttrSet(ClusterMemberAttrSetRequest {
            member_id,
            member_attributes,
        })
    };
    assert_eq!(fixture.done(publish(1)), Response::Done { revision: 1 });
    assert!(
        fixture
            .apply
            .cluster()
            .roster
            .member(MemberId(1))
            .unwrap()
            .is_started()
    );
    let reason = stops(
        &mut fixture,
        EntryType::EntryNormal,
        request(FIRST, publish(9)),
    );
    assert_eq!(
        reason,
        "log entry 3: cannot set attributes of unknown member 9"
    );
}

#[test]
fn versions_and_downgrades_are_written_down() {
    let mut fixture = World::new();
    let version = |text: &str| {
        Payload::ClusterVersionSet(ClusterVersionSetRequest {
            ver: text.to_owned(),
        })
    };
    fixture.done(version("3.7.0"));
    assert_eq!(fixture.apply.cluster().version, Some(CLUSTER_VERSION));
    let downgrade = |enabled| {
        Payload::DowngradeInfoSet(DowngradeInfoSetRequest {
            enabled,
            ver: "3.6.0".to_owned(),
        })
    };
    fixture.done(downgrade(true));
    assert_eq!(
        fixture.apply.cluster().downgrade.target.as_deref(),
        Some("3.6.0")
    );
    fixture.done(downgrade(false));
    assert_eq!(fixture.apply.cluster().downgrade.target, None);
    for (text, reason) in [
        (
            "3.8.0",
            "cluster version 3.8.0 is newer than server version 3.7.1",
        ),
        (
            "seven",
            r#"cluster version "seven" is not in major.minor.patch format"#,
        ),
    ] {
        let mut fixture = World::new();
        let data = request(FIRST, version(text));
        let expected = format!("log entry 1: {reason}");
        assert_eq!(stops(&mut fixture, EntryType::EntryNormal, data), expected);
    }
}

#[test]
fn authentication_starts_disabled() {
    let status = auth::Status {
        enabled: false,
        revision: 1,
    };
    let response = World::new().done(Payload::AuthStatus(AuthStatusRequest {}));
    assert_eq!(
        response,
        Response::AuthStatus {
            revision: 1,
            status
        }
    );
}

#[test]
fn entries_that_no_correct_member_proposes_stop_the_process() {
    use EntryType::{EntryConfChange, EntryConfChangeV2, EntryNormal};
    let empty = InternalRaftRequest {
        id: 5,
        ..InternalRaftRequest::default()
    }
    .encode_to_vec();
    let no_json = ConfChange {
        context: Some("{".into()),
        ..ConfChange::default()
    };
    for (kind, data, start) in [
        (EntryNormal, vec![0xff; 4], "cannot decode request"),
        (EntryNormal, empty, "the request is unknown"),
        (
            EntryConfChange,
            vec![0xff; 4],
            "cannot decode configuration change",
        ),
        (
            EntryConfChange,
            no_json.encode_to_vec(),
            "context of a configuration change",
        ),
        (EntryConfChangeV2, vec![1], "unknown entry type 2"),
    ] {
        let mut fixture = World::new();
        let reason = stops(&mut fixture, kind, data);
        let expected = format!("log entry 1: {start}");
        assert!(reason.starts_with(&expected), "{reason}");
        fixture
            .apply
            .input(Input::Committed(vec![entry(1, EntryNormal, Vec::new())]));
        assert!(
            fixture.apply.take_effect().is_none(),
            "inputs must be ignored after a stop"
        );
    }
}

#[test]
fn members_of_old_releases_publish_themselves_without_an_envelope() {
    use kvorum_proto::etcdserverpb::Request;
    let request = |method: &str, path: &str, val: &str| Request {
        id: 7,
        method: method.to_owned(),
        path: path.to_owned(),
        val: val.to_owned(),
        ..Request::default()
    };
    let mut fixture = World::new();
    fixture.conf_change(&wire(&Change::Add(member(0xa)))).unwrap();
    let attributes = r#"{"name":"ten","clientURLs":["http://c:1"]}"#;
    for request in [
        request("PUT", "/0/members/a/attributes", attributes),
        request("PUT", "/0/version", "3.4.0"),
        request("SYNC", "", ""),
        request("QGET", "", ""),
    ] {
        let applied = fixture.apply.applied();
        fixture.entry(EntryType::EntryNormal, request.encode_to_vec());
        assert!(fixture.apply.applied() > applied, "{request:?}");
    }
    let cluster = fixture.apply.cluster();
    let ten = cluster.roster.member(MemberId(0xa)).unwrap();
    assert_eq!((ten.name.as_str(), ten.client_urls.len()), ("ten", 1));
    assert_eq!(cluster.version.unwrap().to_string(), "3.4.0");
    let user_key = request("PUT", "/1/a", "b").encode_to_vec();
    let reason = stops(&mut fixture, EntryType::EntryNormal, user_key);
    assert!(reason.contains("version 2 API"), "{reason}");
}
