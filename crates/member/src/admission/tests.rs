//! Single rules. The simulator runs whole admissions, with their files.

use std::collections::BTreeSet;
use std::time::Duration;

use kvorum_proto::ids::{ClusterId, LogIndex, MemberId};

use super::applicant::find_prepared_member;
use super::*;
use crate::cluster::identity::initial_member_id;
use crate::cluster::{ClusterMember, Membership, MembershipChange, PeerMemberList};
use crate::consensus::{DataDirMismatch, PeerProgress};
use crate::history::{HistoryId, HistoryRecord, HistoryStamp};
use crate::reconfiguration::{Contact, SETTLE_TIME};
use crate::stop::StopCause;

fn history(random: u64) -> HistoryStamp {
    HistoryStamp::Known(HistoryId::from_random(random))
}

/// The answer of `host`, which has the history `stamp`.
fn list(host: &str, cluster: u64, stamp: u64, members: &[ClusterMember]) -> PeerMemberList {
    PeerMemberList {
        url: format!("http://{host}:1"),
        cluster: ClusterId(cluster),
        history: history(stamp),
        members: members.to_vec(),
        founding_revision: None,
    }
}

fn member(id: u64, host: &str) -> ClusterMember {
    let mut member = ClusterMember::new(MemberId(id), vec![format!("http://{host}:1")], false);
    (member.name, member.client_urls) = (host.to_owned(), vec![format!("http://{host}:2")]);
    member
}

/// Member 1 leads, and the host of member 3 asks to replace it.
struct Case {
    policy: AdmissionPolicy,
    members: Vec<ClusterMember>,
    contacts: [Contact; 2],
    replicas: BTreeSet<MemberId>,
    request: JoinRequest,
}

impl Case {
    fn new() -> Self {
        Self {
            policy: AdmissionPolicy {
                is_enabled: true,
                token: DEFAULT_TOKEN.to_owned(),
                learners_max: 1,
                settle_time: SETTLE_TIME,
            },
            members: vec![member(1, "a"), member(2, "b"), member(3, "c")],
            contacts: [
                Contact::Connected(SETTLE_TIME),
                Contact::Silent(SETTLE_TIME),
            ],
            replicas: BTreeSet::new(),
            request: JoinRequest {
                member: member(9, "c"),
                cluster: Some(7),
                token: None,
                history: HistoryStamp::Unsupported,
                former_id: None,
                step: JoinStep::Enter { replaces: Some(3) },
            },
        }
    }

    fn ask_for_promotion(&mut self) -> &mut Self {
        self.members[2].is_learner = true;
        self.contacts[1] = Contact::Connected(SETTLE_TIME);
        (self.request.member, self.request.step) = (member(3, "c"), JoinStep::Promote);
        self
    }
}

#[track_caller]
fn check(expected: &str, change: impl FnOnce(&mut Case)) {
    let mut case = Case::new();
    change(&mut case);
    let (mut membership, mut progress) = (Membership::new(), Vec::new());
    for it in &case.members {
        membership.apply(MembershipChange::Add(it.clone()));
        progress.push(PeerProgress {
            priority: 1,
            member: it.id(),
            is_learner: it.is_learner,
            matched: LogIndex(5),
            is_active: true,
            ..PeerProgress::default()
        });
    }
    let view = LeaderView {
        policy: &case.policy,
        cluster: ClusterId(7),
        history: history(1),
        leader: MemberId(1),
        membership: &membership,
        progress: &progress,
        replicas: &case.replicas,
        contacts: case.members[1..]
            .iter()
            .map(ClusterMember::id)
            .zip(case.contacts)
            .collect(),
        callback_error: None,
    };
    let decision = format!("{:?}", view.decide(&case.request));
    assert!(decision.contains(expected), "{decision}");
}

const BRIEFLY: Duration = Duration::from_millis(4_999);
const REMOVAL: &str = "Remove(MemberId(3))";

#[test]
fn leader_removes_only_the_named_silent_predecessor() {
    check(REMOVAL, |_| {});
    check("Offer", |it| it.request.step = JoinStep::Inquire);
    check("Offer", |it| {
        it.request.step = JoinStep::Enter { replaces: Some(2) }
    });
    check("without --kvorum-replace-lost", |it| {
        it.policy.is_enabled = false;
    });
    check("belongs to cluster 8", |it| it.request.cluster = Some(8));
    check(REMOVAL, |it| it.request.history = history(1));
    check("different histories", |it| it.request.history = history(2));
    check(REMOVAL, |it| it.request.former_id = Some(3));
    check("has never had", |it| it.request.former_id = Some(4));
    check("not been silent", |it| {
        it.contacts[1] = Contact::Silent(BRIEFLY);
    });
    check("not been silent", |it| {
        it.contacts[1] = Contact::Connected(SETTLE_TIME);
    });
    check("only 1 of 3", |it| {
        it.contacts[0] = Contact::Connected(BRIEFLY);
    });
    check("whose name is", |it| {
        it.request.member.name = "d".to_owned();
    });
    check("another --name", |it| {
        it.request.member.peer_urls[0].push('0');
    });
    check("several members", |it| {
        it.request.member.peer_urls.push("http://b:1".to_owned());
    });
}

#[test]
fn silent_replica_does_not_block_a_replacement() {
    for (replica, expected) in [(None, "--max-learners"), (Some(MemberId(4)), REMOVAL)] {
        check(expected, |it| {
            it.members.push(member(4, "d"));
            it.members[3].is_learner = true;
            it.replicas.extend(replica);
        });
    }
}

#[test]
fn leader_promotes_only_steady_published_learners() {
    check("Promote(", |it| _ = it.ask_for_promotion());
    check("not caught up", |it| {
        it.ask_for_promotion().members[2].client_urls.clear();
    });
    check("not been connected", |it| {
        it.ask_for_promotion().contacts[1] = Contact::Connected(BRIEFLY);
    });
    check("only 1 of 2", |it| {
        it.ask_for_promotion().contacts[0] = Contact::Silent(BRIEFLY);
    });
}

#[test]
fn another_cluster_token_is_refused() {
    let refusal = "another --initial-cluster-token";
    for (founder, leader, applicant, expected) in [
        ("old", "old", "new", refusal),
        ("old", "old", DEFAULT_TOKEN, refusal),
        (DEFAULT_TOKEN, DEFAULT_TOKEN, "new", refusal),
        ("old", "wrong", "old", REMOVAL),
        ("restored", "old", "old", REMOVAL),
        ("restored", DEFAULT_TOKEN, "old", REMOVAL),
    ] {
        check(expected, |it| {
            it.members[1] = member(initial_member_id(&it.members[1].peer_urls, founder).0, "b");
            (it.policy.token, it.request.token) = (leader.to_owned(), Some(applicant.to_owned()));
        });
    }
}

#[test]
fn restored_data_is_never_given_up() {
    let flags = JoinFlags {
        joins: true,
        replaces_lost: true,
        has_new_key: true,
        serves_as_learner: false,
    };
    for cause in [
        StopCause::Mismatch(DataDirMismatch::Lost),
        StopCause::Removed,
    ] {
        assert!(flags.applies_after(cause, DataOrigin::Founding));
        assert!(!flags.applies_after(cause, DataOrigin::Restored));
        assert!(!JoinFlags::default().applies_after(cause, DataOrigin::Founding));
    }
}

#[test]
fn lagging_peer_cannot_hand_out_a_used_id() {
    let Case {
        members: started,
        request,
        ..
    } = Case::new();
    let mut added = started.clone();
    added[2] = ClusterMember::new(MemberId(3), request.member.peer_urls.clone(), false);
    let a = list("a", 7, 1, &added);
    assert_eq!(
        find_prepared_member(&request, &[&a, &list("b", 7, 1, &added)]),
        Some(&added[2])
    );
    assert_eq!(
        find_prepared_member(&request, &[&a, &list("b", 7, 1, &started)]),
        None
    );
    assert_eq!(find_prepared_member(&request, &[&a]), None);
}

#[test]
fn old_copy_is_replaced_only_within_its_history() {
    let flags = JoinFlags {
        replaces_lost: true,
        ..JoinFlags::default()
    };
    for is_same_history in [true, false] {
        let cause = StopCause::Mismatch(DataDirMismatch::Outdated {
            acknowledged: 9,
            last: 5,
            is_same_history,
        });
        assert_eq!(
            flags.applies_after(cause, DataOrigin::Cluster),
            is_same_history
        );
    }
}

/// The applicant on host `c`, with the data of member `former` in history 1, if any.
fn applicant(former: Option<u64>) -> Applicant {
    let flags = JoinFlags {
        joins: true,
        replaces_lost: true,
        ..JoinFlags::default()
    };
    let data = former.map_or(OldData::Empty, |id| {
        OldData::Present(Some(HistoryRecord {
            owner: kvorum_storage::wal::WalMetadata {
                node: MemberId(id),
                cluster: ClusterId(7),
            },
            stamp: history(1),
            refused_recoveries: 0,
            is_forking: false,
        }))
    });
    Applicant::new(flags, member(9, "c"), None, None, data)
}

#[test]
fn applicant_asks_only_the_cluster_that_is_clearly_its_own() {
    let (all, foreign) = (Case::new().members, [member(5, "x")]);
    let own = || list("a", 7, 1, &all);
    let refounded = || list("b", 7, 2, &all);
    let unlisting = || list("a", 7, 1, &all[..2]);
    let stranger = || list("x", 8, 3, &foreign);
    let wiped = || PeerMemberList {
        founding_revision: Some(1),
        ..list("b", 9, 4, &all)
    };
    let survivor = |history| PeerMemberList {
        history: HistoryStamp::Known(history),
        ..list("x", 8, 3, &foreign)
    };
    let recovered = || survivor(history(3).fork(5));
    let restored = || survivor(HistoryId::before_first_request(100));
    let founders = BTreeSet::from([own().url]);
    for (former, lists, expected) in [
        (None, vec![stranger(), own()], "Ok([\"http://a:1\"])"),
        (None, vec![unlisting()], "Ok([\"http://a:1\"])"),
        (
            None,
            vec![stranger()],
            "none of the members in --initial-cluster",
        ),
        (None, vec![stranger(), unlisting()], "Ok([\"http://a:1\"])"),
        (
            None,
            vec![list("x", 8, 3, &all[..2]), unlisting()],
            "different clusters",
        ),
        (
            None,
            vec![own(), refounded()],
            "different clusters or histories",
        ),
        (None, vec![wiped(), unlisting()], "Ok([\"http://a:1\"])"),
        (None, vec![wiped(), stranger()], "different clusters"),
        (None, vec![own(), recovered()], "different clusters"),
        (None, vec![own(), restored()], "different clusters"),
        (Some(3), vec![own(), recovered()], "Ok([\"http://a:1\"])"),
        (Some(3), vec![refounded(), own()], "Ok([\"http://a:1\"])"),
    ] {
        let chosen = applicant(former).choose_cluster(&lists, &founders);
        let chosen = chosen.map(|lists| Vec::from_iter(lists.iter().map(|it| &it.url)));
        assert!(format!("{chosen:?}").contains(expected), "{chosen:?}");
    }
}

#[test]
fn clone_of_a_current_member_is_not_taken_for_a_removed_one() {
    let offer = |members| JoinAnswer::Offer {
        cluster: 7,
        members,
    };
    let action = applicant(Some(2)).on_answer(offer(Case::new().members[..2].to_vec()));
    assert!(format!("{action:?}").contains("is a clone"), "{action:?}");
    let action = applicant(Some(2)).on_answer(offer(Case::new().members[..1].to_vec()));
    assert_eq!(action, ApplicantAction::StayOut);
}
