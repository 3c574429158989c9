use kvorum_proto::ids::LogIndex;

use super::*;
use crate::cluster::MembershipChange;
use RequestError::{MemberNotEnoughStarted, Unhealthy};

fn progress(id: u64, matched: u64) -> PeerProgress {
    PeerProgress {
        priority: 1,
        member: MemberId(id),
        is_learner: id != 1,
        matched: LogIndex(matched),
        is_active: true,
        ..PeerProgress::default()
    }
}

/// A cluster with one letter per member: `h` is healthy, `b` briefly connected, `d` down and `n` has never started.
/// Capitals are learners.
fn cluster_of(members: &str) -> (Membership, BTreeMap<MemberId, Contact>) {
    let (mut membership, mut contacts) = (Membership::new(), BTreeMap::new());
    for (id, letter) in (1..).map(MemberId).zip(members.chars()) {
        let mut member =
            ClusterMember::new(id, vec![format!("http://{id}:1")], letter.is_uppercase());
        let letter = letter.to_ascii_lowercase();
        if letter != 'n' {
            member.name = id.to_string();
            member.client_urls = vec![format!("http://{id}:2")];
        }
        membership.apply(MembershipChange::Add(member));
        let contact = match letter {
            'h' => Contact::Connected(SETTLE_TIME),
            'b' => Contact::Connected(SETTLE_TIME / 2),
            _ => Contact::Silent(SETTLE_TIME),
        };
        contacts.insert(id, contact);
    }
    (membership, contacts)
}

/// Member 1 judges the [cluster](cluster_of) of these `members`.
fn judge(
    members: &str,
    ask: fn(&ChangeRules<'_>) -> Result<(), RequestError>,
) -> Option<RequestError> {
    let (membership, contacts) = cluster_of(members);
    let rules = |is_strict| ChangeRules {
        membership: &membership,
        local: MemberId(1),
        contacts: &contacts,
        settle_time: SETTLE_TIME,
        is_strict,
    };
    assert_eq!(ask(&rules(false)), Ok(()), "{members}");
    ask(&rules(true)).err()
}

#[test]
fn addition_needs_a_started_and_connected_quorum() {
    for (members, voter, learner) in [
        ("h", None, None),
        ("n", Some(MemberNotEnoughStarted), None),
        ("hn", Some(MemberNotEnoughStarted), Some(Unhealthy)),
        ("hhh", None, None),
        ("hhb", Some(Unhealthy), Some(Unhealthy)),
        ("hhhd", None, None),
    ] {
        assert_eq!(judge(members, |it| it.may_add(false)), voter, "{members}");
        assert_eq!(judge(members, |it| it.may_add(true)), learner, "{members}");
    }
}

#[test]
fn removal_must_leave_a_started_and_connected_quorum() {
    assert_eq!(
        judge("h", |it| it.may_remove(MemberId(1))),
        Some(MemberNotEnoughStarted)
    );
    for (members, expected) in [
        ("hn", None),
        ("hhh", None),
        ("hhn", Some(MemberNotEnoughStarted)),
        ("hhd", Some(Unhealthy)),
        ("hbh", Some(Unhealthy)),
        ("hdb", None),
        ("hHd", None),
    ] {
        assert_eq!(
            judge(members, |it| it.may_remove(MemberId(2))),
            expected,
            "{members}"
        );
    }
}

#[test]
fn promotion_needs_a_started_quorum() {
    let promote =
        |it: &ChangeRules<'_>| it.may_promote(MemberId(2), &[progress(1, 9), progress(2, 9)]);
    assert_eq!(judge("hH", promote), None);
    assert_eq!(judge("hN", promote), Some(MemberNotEnoughStarted));
}

#[test]
fn learner_is_ready_at_90_percent_of_log() {
    let check = |matched| {
        check_learner_in_sync(
            &[progress(1, 1000), progress(2, matched)],
            MemberId(1),
            MemberId(2),
        )
    };
    assert_eq!(check(899), Err(RequestError::LearnerNotReady));
    assert_eq!(check(900), Ok(()));
    let unknown = check_learner_in_sync(&[progress(1, 10)], MemberId(1), MemberId(2));
    assert_eq!(unknown, Err(RequestError::MemberNotFound));
}

#[test]
fn active_learner_with_small_lag_is_caught_up() {
    let peer = |id, is_learner, matched, is_active| PeerProgress {
        priority: 1,
        member: MemberId(id),
        is_learner,
        matched: LogIndex(matched),
        is_active,
        ..PeerProgress::default()
    };
    let check = |learner: PeerProgress, expected: bool| {
        let progress = [
            peer(1, false, 5000, true),
            peer(3, false, 5000, true),
            learner,
        ];
        let found = caught_up_learners(&progress, MemberId(1));
        let wanted = expected.then_some(learner.member).into_iter().collect();
        assert_eq!(found, wanted, "{learner:?}");
    };
    check(peer(2, true, 4000, true), true);
    check(peer(2, true, 3999, true), false);
    check(peer(2, true, 5000, false), false);
    // A learner that has never responded does not count as caught up, even if the log is short.
    let progress = [peer(1, false, 9, true), peer(2, true, 0, true)];
    assert_eq!(caught_up_learners(&progress, MemberId(1)), BTreeSet::new());
}

#[test]
fn automatic_promotion_follows_the_rule_of_a_join_and_skips_replicas() {
    // After the leader: a learner that is ready, a replica, one that has just connected, and one that has not published.
    let (membership, contacts) = cluster_of("hHHBN");
    let rules = ChangeRules {
        membership: &membership,
        local: MemberId(1),
        contacts: &contacts,
        settle_time: SETTLE_TIME,
        is_strict: false,
    };
    let all = [1, 2, 3, 4, 5].map(|id| progress(id, 9));
    let replicas = BTreeSet::from([MemberId(3)]);
    assert_eq!(rules.learners_to_promote(&all, &replicas), [MemberId(2)]);
    assert_eq!(rules.learners_to_promote(&[], &replicas), []);
}

#[test]
fn sick_learner_is_promoted_neither_on_request_nor_automatically() {
    let sick = PeerProgress {
        is_sick: true,
        ..progress(2, 9)
    };
    let all = [progress(1, 9), sick];
    let requested = check_learner_in_sync(&all, MemberId(1), MemberId(2));
    assert_eq!(requested, Err(RequestError::LearnerNotReady));
    assert_eq!(caught_up_learners(&all, MemberId(1)), BTreeSet::new());
}
