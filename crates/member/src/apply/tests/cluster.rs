//! Tests for membership, cluster version, downgrades and auth status.

use kvorum_proto::etcdserverpb::AuthStatusRequest;
use kvorum_proto::membershippb::{
    Attributes, ClusterMemberAttrSetRequest, ClusterVersionSetRequest, DowngradeInfoSetRequest,
};

use super::*;
use crate::auth;
use crate::cluster::{CLUSTER_VERSION, ClusterMember, Membership, MembershipChange};
use crate::stop::FatalError;

fn voting_member(id: u64) -> ClusterMember {
    ClusterMember::new(MemberId(id), vec![format!("http://127.0.0.1:{id}")], false)
}

fn to_conf_change(change: &MembershipChange) -> ConfChange {
    change.to_wire(0, &Membership::new())
}

/// Applies an invalid entry and returns the fatal error message.
#[track_caller]
fn expect_fatal_error(fixture: &mut ApplyFixture, kind: EntryType, data: Vec<u8>) -> String {
    let applied = fixture.apply.applied_index();
    assert_eq!(fixture.apply_entry(kind, data), None);
    assert_eq!(
        fixture.apply.applied_index(),
        applied,
        "the entry is not applied"
    );
    let Some(ApplyEffect::Stop(FatalError { reason, .. })) = fixture.take_effects().pop() else {
        panic!("expected a Stop effect")
    };
    reason
}

#[test]
fn membership_change_response_lists_all_members() {
    let mut fixture = ApplyFixture::new();
    let added =
        fixture.apply_conf_change(&to_conf_change(&MembershipChange::Add(voting_member(2))));
    let Ok(ApplyResponse::MemberAdd {
        member: new,
        members,
    }) = added
    else {
        panic!("{added:?}")
    };
    assert_eq!((new.id, members.len()), (2, 1));
    fixture
        .apply_conf_change(&to_conf_change(&MembershipChange::Add(voting_member(1))))
        .unwrap();
    let removed =
        fixture.apply_conf_change(&to_conf_change(&MembershipChange::Remove(MemberId(2))));
    let Ok(ApplyResponse::Members(members)) = removed else {
        panic!("{removed:?}")
    };
    assert_eq!(members[0].id, 1);
    let again =
        fixture.apply_conf_change(&to_conf_change(&MembershipChange::Add(voting_member(2))));
    assert_eq!(
        again,
        Err(RequestError::MemberNotFound),
        "a removed ID must not be reused"
    );
    let effects = fixture.take_effects();
    let last = &effects[effects.len() - 1];
    assert!(
        matches!(last, ApplyEffect::ConfChanged { change, .. } if change.node_id() == 0),
        "{last:?}"
    );
    let conf_changes = effects
        .iter()
        .filter(|effect| matches!(effect, ApplyEffect::ConfChanged { .. }));
    assert_eq!(
        conf_changes.count(),
        4,
        "consensus must be notified of rejected changes too"
    );
}

#[test]
fn apply_reports_removal_of_the_local_member() {
    let mut fixture = ApplyFixture::new();
    for id in [LOCAL_MEMBER.0, LOCAL_MEMBER.0 + 1] {
        let addition = to_conf_change(&MembershipChange::Add(voting_member(id)));
        fixture.apply_conf_change(&addition).unwrap();
    }
    fixture
        .apply_conf_change(&to_conf_change(&MembershipChange::Remove(LOCAL_MEMBER)))
        .unwrap();
    assert!(
        fixture
            .take_effects()
            .iter()
            .any(|effect| matches!(effect, ApplyEffect::Removed))
    );
}

#[test]
fn only_known_members_can_publish_attributes() {
    let mut fixture = ApplyFixture::new();
    fixture
        .apply_conf_change(&to_conf_change(&MembershipChange::Add(voting_member(1))))
        .unwrap();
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
    assert_eq!(
        fixture.apply_ok(publish(1)),
        ApplyResponse::Done { revision: 1 }
    );
    assert!(
        fixture
            .apply
            .cluster()
            .membership
            .member(MemberId(1))
            .unwrap()
            .is_started()
    );
    let reason = expect_fatal_error(
        &mut fixture,
        EntryType::EntryNormal,
        encode_request(FIRST_REQUEST_ID, publish(9)),
    );
    assert_eq!(
        reason,
        "cannot apply log entry 3: cannot set the name and client URLs of unknown member 9; --max-learners must be that of the members that run etcd"
    );
}

#[test]
fn cluster_version_and_downgrade_target_are_recorded() {
    let mut fixture = ApplyFixture::new();
    let version = |text: &str| {
        Payload::ClusterVersionSet(ClusterVersionSetRequest {
            ver: text.to_owned(),
        })
    };
    fixture.apply_ok(version("3.7.0"));
    assert_eq!(fixture.apply.cluster().version, Some(CLUSTER_VERSION));
    let downgrade = |enabled| {
        Payload::DowngradeInfoSet(DowngradeInfoSetRequest {
            enabled,
            ver: "3.6.0".to_owned(),
        })
    };
    fixture.apply_ok(downgrade(true));
    assert_eq!(
        fixture.apply.cluster().downgrade.target.as_deref(),
        Some("3.6.0")
    );
    fixture.apply_ok(downgrade(false));
    assert_eq!(fixture.apply.cluster().downgrade.target, None);
    for (text, reason) in [
        (
            "3.8.0",
            "cluster version 3.8.0 is newer than server version 3.7.1",
        ),
        (
            "seven",
            r#"cannot set the cluster version: "seven" is not in major.minor.patch format"#,
        ),
    ] {
        let mut fixture = ApplyFixture::new();
        let data = encode_request(FIRST_REQUEST_ID, version(text));
        let expected = format!("cannot apply log entry 1: {reason}");
        assert_eq!(
            expect_fatal_error(&mut fixture, EntryType::EntryNormal, data),
            expected
        );
    }
}

#[test]
fn authentication_starts_disabled() {
    let status = auth::AuthStatus {
        enabled: false,
        revision: 1,
    };
    let response = ApplyFixture::new().apply_ok(Payload::AuthStatus(AuthStatusRequest {}));
    assert_eq!(
        response,
        ApplyResponse::AuthStatus {
            revision: 1,
            status
        }
    );
}

#[test]
fn invalid_log_entry_stops_apply_with_a_fatal_error() {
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
        (EntryNormal, empty, "the request type is unknown"),
        (
            EntryConfChange,
            vec![0xff; 4],
            "cannot decode configuration change",
        ),
        (
            EntryConfChange,
            no_json.encode_to_vec(),
            "the context of a raft configuration change",
        ),
        (
            EntryConfChangeV2,
            vec![1],
            "raft entry type 2 is not supported",
        ),
    ] {
        let mut fixture = ApplyFixture::new();
        let reason = expect_fatal_error(&mut fixture, kind, data);
        let expected = format!("cannot apply log entry 1: {start}");
        assert!(reason.starts_with(&expected), "{reason}");
        fixture.apply.input(ApplyInput::Committed(vec![raft_entry(
            1,
            EntryNormal,
            Vec::new(),
        )]));
        assert!(
            fixture.apply.take_effect().is_none(),
            "inputs must be ignored after a stop"
        );
    }
}

#[test]
fn legacy_v2_entries_set_member_attributes_and_version() {
    use kvorum_proto::etcdserverpb::Request;
    let request = |method: &str, path: &str, val: &str| Request {
        id: 7,
        method: method.to_owned(),
        path: path.to_owned(),
        val: val.to_owned(),
        ..Request::default()
    };
    let mut fixture = ApplyFixture::new();
    fixture
        .apply_conf_change(&to_conf_change(&MembershipChange::Add(voting_member(0xa))))
        .unwrap();
    let attributes = r#"{"name":"ten","clientURLs":["http://c:1"]}"#;
    for request in [
        request("PUT", "/0/members/a/attributes", attributes),
        request("PUT", "/0/version", "3.4.0"),
        request("SYNC", "", ""),
        request("QGET", "", ""),
    ] {
        let applied = fixture.apply.applied_index();
        fixture.apply_entry(EntryType::EntryNormal, request.encode_to_vec());
        assert!(fixture.apply.applied_index() > applied, "{request:?}");
    }
    let cluster = fixture.apply.cluster();
    let ten = cluster.membership.member(MemberId(0xa)).unwrap();
    assert_eq!((ten.name.as_str(), ten.client_urls.len()), ("ten", 1));
    assert_eq!(cluster.version.unwrap().to_string(), "3.4.0");
    let user_key = request("PUT", "/1/a", "b").encode_to_vec();
    let reason = expect_fatal_error(&mut fixture, EntryType::EntryNormal, user_key);
    assert!(reason.contains("v2 API request"), "{reason}");
}

#[test]
fn learner_limit_holds_only_for_additions_in_the_form_of_etcd() {
    let mut fixture = ApplyFixture::new();
    fixture.apply.learner_limit.learners_max = Some(1);
    let mut add = |id: u64, is_beside_etcd| {
        let mut learner = voting_member(id);
        learner.is_learner = true;
        let change = MembershipChange::Add(learner);
        let result = fixture.apply_conf_change(&match is_beside_etcd {
            true => change.to_wire_beside_etcd(0, &Membership::new()),
            false => to_conf_change(&change),
        });
        let is_listed = fixture.apply.cluster().membership.member(MemberId(id));
        let is_listed = is_listed.is_some();
        let needs_checkpoint = std::mem::take(&mut fixture.apply.learner_limit.needs_checkpoint);
        (result.err(), is_listed, needs_checkpoint)
    };
    assert_eq!(add(5, true), (None, true, false));
    assert_eq!(add(5, true), (Some(RequestError::MemberExist), true, false));
    assert_eq!(
        add(6, true),
        (Some(RequestError::TooManyLearners), false, true)
    );
    assert_eq!(add(6, false), (None, true, false));
}
