use std::collections::VecDeque;

use super::{LeaderPreference, LogIndex, MemberId, PeerProgress, STRIKE_ROUNDS};

const OWN: MemberId = MemberId(1);
const PEER: MemberId = MemberId(2);
const LEARNER: MemberId = MemberId(3);

#[derive(Clone, Copy, Debug)]
struct Cluster {
    /// The leader's and the peer's.
    priorities: [u64; 2],
    /// The entries by which the peer lags, while each round commits 10.
    lag: u64,
    followers: &'static [MemberId],
    reached_by_peer: &'static [MemberId],
    /// The rounds by which the answers to a probe are late.
    delay: usize,
}

const SOUND: Cluster = Cluster {
    priorities: [1, 2],
    lag: 10,
    followers: &[PEER, LEARNER],
    reached_by_peer: &[OWN, LEARNER],
    delay: 0,
};

/// Leads until a transfer begins. Returns the rounds since the first probe, and the awaited TTL in minutes.
fn lead(preference: &mut LeaderPreference, cluster: Cluster) -> Option<(u64, u64)> {
    preference.on_leader(OWN);
    let mut under_way = VecDeque::from(vec![false; cluster.delay]);
    (0..400).find_map(|round| {
        let committed = preference.committed.0 + 10;
        preference.on_announcement(PEER, cluster.priorities[1]);
        for follower in cluster.followers {
            preference.on_heartbeat_response(*follower);
        }
        under_way.push_back(preference.members_to_probe() == [PEER]);
        let is_answered = under_way.pop_front() == Some(true);
        for other in cluster.reached_by_peer.iter().filter(|_| is_answered) {
            preference.on_link_proven(PEER, *other);
        }
        let peers = [PEER, LEARNER].map(|member| PeerProgress {
            member,
            is_learner: member == LEARNER,
            matched: LogIndex(committed.saturating_sub(cluster.lag)),
            is_active: true,
            is_present: true,
            is_sick: false,
            priority: preference.priority_of(member),
        });
        preference.end_round(cluster.priorities[0], &peers, LogIndex(committed));
        let due = preference.take_due_move()?;
        assert_eq!(due.to, PEER);
        preference.on_transfer(PEER);
        Some((round, due.awaited_ttl.as_secs() / 60))
    })
}

#[test]
fn leader_hands_over_only_to_a_fit_higher_priority() {
    #[rustfmt::skip]
    let cases = [
        (SOUND, Some(5), 2),
        (Cluster { priorities: [0, 1], ..SOUND }, Some(2), 1),
        (Cluster { priorities: [2, 2], ..SOUND }, None, 2),
        (Cluster { priorities: [0, 0], ..SOUND }, None, 0),
        (Cluster { delay: 1, ..SOUND }, None, 1),
        (Cluster { lag: 11, ..SOUND }, None, 1),
        (Cluster { reached_by_peer: &[OWN], ..SOUND }, None, 1),
        (Cluster { reached_by_peer: &[LEARNER], ..SOUND }, None, 1),
        (Cluster { reached_by_peer: &[OWN], priorities: [0, 1], ..SOUND }, None, 1),
        (Cluster { reached_by_peer: &[OWN], followers: &[PEER], ..SOUND }, Some(5), 2),
    ];
    for (cluster, rounds, priority_at_shutdown) in cases {
        let mut preference = LeaderPreference::default();
        let waited = lead(&mut preference, cluster).map(|(rounds, _)| rounds);
        let found = (waited, preference.priority_of(PEER));
        assert_eq!(found, (rounds, priority_at_shutdown), "{cluster:?}");
    }
}

#[test]
fn strikes_lengthen_the_waits_until_they_are_forgotten() {
    let mut preference = LeaderPreference::default();
    let waits = [(); 5].map(|()| {
        let wait = lead(&mut preference, SOUND);
        preference.on_leader(PEER);
        preference.end_round(1, &[], LogIndex(0));
        wait
    });
    assert_eq!(
        waits,
        [(5, 1), (5, 1), (5, 4), (10, 16), (20, 64)].map(Some)
    );
    assert_eq!(lead(&mut preference, SOUND), Some((40, 256)));
    // The transfer deposes the leader, but the peer does not win.
    preference.end_round(1, &[], LogIndex(0));
    assert_eq!(lead(&mut preference, SOUND), Some((80, 1024)));

    preference.on_leader(PEER);
    (0..STRIKE_ROUNDS).for_each(|_| preference.end_round(1, &[], LogIndex(0)));
    assert_eq!(lead(&mut preference, SOUND), Some((5, 1)));
}

#[test]
fn broken_link_counts_while_its_member_is_absent() {
    let cut = Cluster {
        reached_by_peer: &[OWN],
        ..SOUND
    };
    let absent = Cluster {
        followers: &[PEER],
        ..cut
    };
    let mut preference = LeaderPreference::default();
    let moves = [cut, absent, SOUND].map(|it| lead(&mut preference, it).is_some());
    assert_eq!(moves, [false, false, true]);
}
