use kvorum_proto::ids::{ClusterId, MemberId};
use kvorum_proto::raftpb::{ConfChange, ConfChangeType};

use super::identity::{added_member_id, cluster_id, initial_member_id};
use super::*;
use crate::request_error::RequestError;

fn loopback_urls(port: u16) -> Vec<String> {
    vec![format!("http://127.0.0.1:{port}")]
}

fn member(id: u64, name: &str, is_learner: bool) -> ClusterMember {
    let mut member = ClusterMember::new(MemberId(id), loopback_urls(id as u16), is_learner);
    name.clone_into(&mut member.name);
    member
}

fn membership_with(members: &[ClusterMember]) -> Membership {
    let mut membership = Membership::new();
    for member in members {
        membership.apply(MembershipChange::Add(member.clone()));
    }
    membership
}

#[test]
fn member_and_cluster_ids_match_etcd() {
    let token = "etcd-cluster";
    let check = |urls: &[&str], members: &[u64], cluster: u64| {
        let ids: Vec<_> = urls
            .iter()
            .map(|url| initial_member_id(&[(*url).to_owned()], token))
            .collect();
        assert_eq!(
            ids,
            members.iter().map(|id| MemberId(*id)).collect::<Vec<_>>()
        );
        assert_eq!(cluster_id(ids), ClusterId(cluster));
    };
    check(
        &["http://localhost:2380"],
        &[0x8e9e_05c5_2164_694d],
        0xcdf8_1819_4e3a_8c32,
    );
    check(
        &["http://127.0.0.1:2580", "http://127.0.0.1:2480"],
        &[0x2daa_54f1_7ef0_1167, 0x11bf_f47b_8baf_3ee9],
        0x8ad3_302d_c2f0_1c61,
    );
    check(
        &["http://127.0.0.1:12380"],
        &[0xddd6_7b31_2462_fd7b],
        0xa7ef_944b_9571_1739,
    );
}

#[test]
fn added_member_id_depends_on_time_not_url_order() {
    let urls = ["http://a:1".to_owned(), "http://b:1".to_owned()];
    let reversed = [urls[1].clone(), urls[0].clone()];
    assert_eq!(added_member_id(&urls, 5), added_member_id(&reversed, 5));
    assert_ne!(added_member_id(&urls, 5), added_member_id(&urls, 6));
    assert_eq!(added_member_id(&urls, 5), initial_member_id(&urls, "5"));
}

#[test]
fn conf_change_context_json_matches_etcd() {
    let mut full = member(15, "m1", true);
    full.client_urls = vec!["http://c:1".to_owned()];
    let bare = ClusterMember::new(MemberId(15), loopback_urls(15), false);
    let check = |found: Vec<u8>, expected: &str| {
        assert_eq!(String::from_utf8(found).unwrap(), expected);
    };
    check(
        bare.to_json(),
        r#"{"id":15,"peerURLs":["http://127.0.0.1:15"]}"#,
    );
    check(
        full.to_json(),
        r#"{"id":15,"peerURLs":["http://127.0.0.1:15"],"isLearner":true,"name":"m1","clientURLs":["http://c:1"]}"#,
    );
    check(
        bare.conf_change_context(false),
        r#"{"id":15,"peerURLs":["http://127.0.0.1:15"],"isPromote":false}"#,
    );
}

#[test]
fn membership_changes_round_trip_through_wire_format() {
    let mut known = membership_with(&[member(1, "a", false), member(2, "b", true)]);
    known.apply(MembershipChange::Remove(MemberId(9)));
    let mut update = member(1, "", false);
    update.peer_urls = loopback_urls(77);
    for change in [
        MembershipChange::Add(member(3, "", false)),
        MembershipChange::Add(member(3, "", true)),
        MembershipChange::Promote(MemberId(2)),
        MembershipChange::Update(update),
        MembershipChange::Remove(MemberId(1)),
    ] {
        let wire = change.to_wire(42, &known);
        assert_eq!(wire.id(), 42);
        assert_eq!(MembershipChange::from_wire(&wire).unwrap(), change);
    }
}

#[test]
fn malformed_conf_changes_are_rejected() {
    let change = |kind: i32, node: u64, context: &'static str| ConfChange {
        id: Some(1),
        r#type: Some(kind),
        node_id: Some(node),
        context: Some(context.into()),
    };
    let add = ConfChangeType::ConfChangeAddNode as i32;
    let read = |wire| MembershipChange::from_wire(&wire);
    assert!(matches!(
        read(change(9, 1, "{}")),
        Err(InvalidConfChange::Kind(9))
    ));
    assert!(matches!(
        read(change(add, 1, "{")),
        Err(InvalidConfChange::Context(_))
    ));
    assert!(matches!(
        read(change(add, 1, r#"{"id":2}"#)),
        Err(InvalidConfChange::IdMismatch { .. })
    ));
    let nulls = read(change(
        add,
        2,
        r#"{"id":2,"peerURLs":null,"clientURLs":null}"#,
    ))
    .unwrap();
    assert_eq!(
        nulls,
        MembershipChange::Add(ClusterMember::new(MemberId(2), Vec::new(), false))
    );
}

#[test]
fn invalid_membership_changes_return_etcd_errors() {
    let mut known = membership_with(&[
        member(1, "a", false),
        member(2, "b", true),
        member(7, "c", false),
    ]);
    known.apply(MembershipChange::Remove(MemberId(7)));
    let at = |id: u64, port: u16| ClusterMember::new(MemberId(id), loopback_urls(port), false);
    let check = |change: MembershipChange, expected: Result<(), RequestError>| {
        assert_eq!(known.check_change(&change), expected, "{change:?}");
    };
    check(MembershipChange::Add(at(3, 3)), Ok(()));
    check(
        MembershipChange::Add(at(1, 3)),
        Err(RequestError::MemberExist),
    );
    check(
        MembershipChange::Add(at(3, 2)),
        Err(RequestError::PeerUrlExist),
    );
    check(MembershipChange::Add(at(3, 7)), Ok(()));
    check(
        MembershipChange::Add(at(7, 3)),
        Err(RequestError::MemberNotFound),
    );
    check(MembershipChange::Promote(MemberId(2)), Ok(()));
    check(
        MembershipChange::Promote(MemberId(1)),
        Err(RequestError::MemberNotLearner),
    );
    check(
        MembershipChange::Promote(MemberId(3)),
        Err(RequestError::MemberNotFound),
    );
    check(MembershipChange::Update(at(1, 1)), Ok(()));
    check(
        MembershipChange::Update(at(1, 2)),
        Err(RequestError::PeerUrlExist),
    );
    check(
        MembershipChange::Update(at(3, 3)),
        Err(RequestError::MemberNotFound),
    );
    check(MembershipChange::Remove(MemberId(2)), Ok(()));
    check(
        MembershipChange::Remove(MemberId(3)),
        Err(RequestError::MemberNotFound),
    );
    check(
        MembershipChange::Remove(MemberId(7)),
        Err(RequestError::MemberNotFound),
    );
    assert_eq!(
        known.check_learner_limit(1),
        Err(RequestError::TooManyLearners)
    );
    assert_eq!(known.check_learner_limit(2), Ok(()));
}

#[test]
fn setting_attributes_updates_member_ignores_removed_and_fails_for_unknown() {
    let mut known = membership_with(&[member(1, "", false), member(7, "c", false)]);
    known.apply(MembershipChange::Remove(MemberId(7)));
    assert!(known.set_attributes(MemberId(1), "n".to_owned(), loopback_urls(9)));
    assert!(known.member(MemberId(1)).unwrap().is_started());
    assert!(known.set_attributes(MemberId(7), "n".to_owned(), loopback_urls(9)));
    assert!(known.member(MemberId(7)).is_none());
    assert!(!known.set_attributes(MemberId(3), "n".to_owned(), loopback_urls(9)));
}

/// Two concurrent removals in a cluster of two stopped every member for good.
#[test]
fn last_voter_cannot_be_removed() {
    let mut known = membership_with(&[
        member(1, "a", false),
        member(2, "b", false),
        member(3, "c", true),
    ]);
    let removals = [1, 2, 3].map(|id| MembershipChange::Remove(MemberId(id)));
    assert_eq!(known.check_change(&removals[1]), Ok(()));
    known.apply(removals[0].clone());
    assert_eq!(
        known.check_change(&removals[1]),
        Err(RequestError::MemberNotEnoughStarted)
    );
    assert_eq!(known.check_change(&removals[2]), Ok(()));
}

#[test]
fn leadership_moves_only_from_the_leader_to_a_voter() {
    let known = membership_with(&[
        member(1, "a", false),
        member(2, "b", true),
        member(3, "c", false),
    ]);
    let check = |this: u64, target: u64| {
        check_move_leader(&known, MemberId(this), MemberId(1), MemberId(target))
    };
    assert_eq!(check(1, 1), Ok(true));
    assert_eq!(check(1, 3), Ok(false));
    assert_eq!(check(1, 2), Err(RequestError::BadLeaderTransferee));
    assert_eq!(check(1, 9), Err(RequestError::BadLeaderTransferee));
    assert_eq!(check(3, 1), Err(RequestError::NotLeader));
}

#[test]
fn downgrade_target_must_be_previous_minor_version() {
    let none = DowngradeStatus::default();
    let running = DowngradeStatus {
        target: Some("3.6.0".to_owned()),
    };
    let check = |text: &str, cluster: Option<Version>, running: &DowngradeStatus| {
        check_downgrade(cluster, running, parse_downgrade_target(text)?)
    };
    let ours = Some(CLUSTER_VERSION);
    assert_eq!(check("3.6", ours, &none), Ok(()));
    assert_eq!(check("3.6.4", ours, &none), Ok(()));
    assert_eq!(
        check("3.6", None, &none),
        Err(RequestError::ClusterVersionUnavailable)
    );
    for bad in ["3.7", "3.5", "2.6", "4.6.0"] {
        assert_eq!(
            check(bad, ours, &running),
            Err(RequestError::InvalidDowngradeTargetVersion)
        );
    }
    assert_eq!(
        check("3.6", ours, &running),
        Err(RequestError::DowngradeInProcess)
    );
    for bad in ["", "3", "3.x", "3.6.1.2", "+3.6.0", "3..6"] {
        assert_eq!(
            check(bad, ours, &none),
            Err(RequestError::WrongDowngradeVersionFormat)
        );
    }
    assert_eq!(SERVER_VERSION.to_string(), "3.7.1");
    assert_eq!(CLUSTER_VERSION.major_minor_string(), "3.7");
    assert_eq!("3.7.0-rc.1+x".parse(), Ok(CLUSTER_VERSION));
}
