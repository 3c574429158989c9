use kvorum_proto::ids::{ClusterId, MemberId};
use kvorum_storage::wal::WalMetadata;

use super::{added, answers, founder, founders, list, list_with, own_cluster, published, url};
use crate::cluster::{ConfiguredMember, Membership, MembershipChange, SettingsConflict};
use crate::history::{HistoryId, HistoryStamp};
use crate::start::Refusal;

#[test]
fn wiped_replacement_member_is_recognized_by_peer_url() {
    let mut replacement = published(added(9, "b"));
    replacement.peer_urls = vec![url("alias")];
    let replaced = list_with(replacement);
    let lagging = list(own_cluster(), &founders());
    for lists in [vec![replaced.clone()], vec![lagging, replaced.clone()]] {
        let mut answers = answers(&lists);
        assert!(answers.found("b").is_ok(), "the names differ");
        let names = answers.urls_to_resolve(&replaced);
        assert_eq!(names, [url("alias"), url("b")].into());
        answers.addresses = names.into_iter().map(|it| (it, url("10.0.0.2"))).collect();
        let error = answers.found("b").unwrap_err().to_string();
        for part in [
            "member 9 has already been bootstrapped",
            "`etcdctl member remove 9`",
            "`etcdctl member add b --peer-urls=http://alias:2380`",
            "the other members serve at http://clients",
        ] {
            assert!(error.contains(part), "{error}");
        }
    }
}

#[test]
fn peers_are_told_from_strangers_by_their_token() {
    let mut members = [added(1, "a"), added(2, "b"), added(3, "c")].map(published);
    let stranger = answers(&[list(ClusterId(7), &members)]);
    assert!(stranger.found("b").is_ok());
    assert_eq!(stranger.strangers().count(), 1);

    // The flags of a member that has joined later give another cluster ID.
    members[0] = published(founder("a"));
    let found = answers(&[list(ClusterId(7), &members)]).found("b");
    assert!(matches!(found, Err(Refusal::AlreadyBootstrapped(_))));

    // `member add` does not print the token.
    let members = [published(added(1, "a")), added(9, "b")];
    let found = answers(&[list(ClusterId(7), &members)]).found("b");
    assert!(matches!(
        found,
        Err(Refusal::AddedToExistingCluster(MemberId(9)))
    ));
}

/// Guards against "member count is unequal" when the first peer to respond has not yet applied the member's addition.
#[test]
fn lagging_peer_does_not_prevent_joining() {
    let without = list(own_cluster(), &["a", "c"].map(founder).map(published));
    let with_predecessor = list_with(published(founder("b")));
    for lagging in [without, with_predecessor] {
        assert!(!answers(std::slice::from_ref(&lagging)).are_enough("b", true));
        let answers = answers(&[lagging, list_with(added(9, "b"))]);
        assert_eq!(answers.join("b").unwrap().owner.node, MemberId(9));
        assert!(answers.are_enough("b", true));
    }
}

#[test]
fn one_peer_that_has_seen_the_member_start_prevents_joining() {
    let lists = [added(9, "b"), published(added(9, "b"))].map(list_with);
    assert!(matches!(
        answers(&lists).join("b"),
        Err(Refusal::AlreadyBootstrapped(_))
    ));
}

#[test]
fn membership_mismatch_uses_etcd_error_messages() {
    let text = |members: &[_]| {
        answers(&[list(ClusterId(0xab), members)])
            .join("b")
            .unwrap_err()
            .to_string()
    };
    assert_eq!(
        text(&[added(0x1f, "a")]),
        "error validating peerURLs {ClusterID:ab Members:[&{ID:1f RaftAttributes:{PeerURLs:[http://a:2380] \
         IsLearner:false} Attributes:{Name: ClientURLs:[]}}] RemovedMemberIDs:[]}: member count is unequal"
    );
    let text = text(&[added(1, "a"), added(2, "b"), added(0x1f, "d")]);
    let reason = "PeerURLs: no match found for existing member (1f, [http://d:2380]), last resolver error (<nil>)";
    assert!(text.ends_with(reason), "{text}");
}

/// Guards against a join that makes slow look-ups without need.
#[test]
fn literal_matches_are_not_resolved() {
    for size in 0..=3 {
        let list = list(own_cluster(), &founders()[..size]);
        assert_eq!(answers(&[]).urls_to_resolve(&list), [].into());
    }
}

#[test]
fn founder_waits_for_all_lists_only_if_its_cluster_is_in_use() {
    assert!(answers(&[list(own_cluster(), &founders())]).are_enough("b", false));
    assert!(!answers(&[list_with(founder("b"))]).are_enough("b", false));
    assert!(!answers(&[list(ClusterId(7), &[added(1, "a")])]).are_enough("b", false));
}

/// Guards against an outage of a cluster of one that is about to grow.
#[test]
fn only_member_restarts_unless_the_other_founders_can_serve_without_it() {
    let mut membership = Membership::new();
    membership.apply(MembershipChange::Add(published(added(9, "b"))));
    let configured = ConfiguredMember {
        name: "b".to_owned(),
        peer_urls: vec![url("b")],
        founder_urls: [url("a"), url("c")].into(),
        joins: false,
    };
    let (node, cluster) = (MemberId(9), ClusterId(9));
    let data = (
        &membership,
        HistoryStamp::Known(HistoryId::before_first_request(0)),
    );
    let conflict = SettingsConflict::find(configured, WalMetadata { node, cluster }, data, false);
    let restarts = |lists: &[_]| conflict.as_ref().unwrap().check_against(lists).is_ok();
    let a = list(own_cluster(), &founders());
    let mut c = a.clone();
    c.url = url("c");
    assert!(restarts(&[a.clone(), a.clone()]));
    assert!(!restarts(&[a, c]));
    assert!(!restarts(&[list_with(founder("b"))]));
    // Another used host, which has grown without this one.
    assert!(!restarts(&[list(
        cluster,
        &[published(added(9, "x")), added(5, "c")]
    )]));
}
