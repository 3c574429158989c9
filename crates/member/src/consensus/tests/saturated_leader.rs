//! A leader whose heartbeats arrive, while its entries wait on the link.

use std::collections::VecDeque;

use kvorum_proto::ids::Term;
use kvorum_proto::raftpb::{Message, MessageType};

use super::super::{ConsensusInput, RaftConfig};
use super::cluster::RaftTestCluster;
use super::member::{PausableComponent, config};

const LARGE: &[u8] = b"large";
const TIMEOUT_TICKS: u64 = 70;
/// Short enough that no member campaigns by its timer.
const AT_ONCE_TICKS: u64 = TIMEOUT_TICKS + 2;
const LONG_TICKS: u64 = 10 * TIMEOUT_TICKS;

/// Member 0 leads at first.
struct SlowLinks {
    cluster: RaftTestCluster,
    /// Whether a large entry blocks the appends from one member to another.
    is_slow: fn(usize, usize) -> bool,
    /// The large appends, and those behind them.
    waiting: VecDeque<Message>,
    /// Messages of this type are lost in the first tick that has any.
    lose: Option<MessageType>,
    first_term: Term,
}

impl SlowLinks {
    fn new(members: u64, is_slow: fn(usize, usize) -> bool) -> Self {
        Self::with_config(members, is_slow, config)
    }

    fn with_config(
        members: u64,
        is_slow: fn(usize, usize) -> bool,
        config: impl Fn(u64) -> RaftConfig,
    ) -> Self {
        assert_eq!(config(1).request_timeout_ticks, TIMEOUT_TICKS);
        let mut cluster = RaftTestCluster::bootstrap(&Vec::from_iter(1..=members), config);
        cluster.run_until_idle();
        cluster.members[0].input(ConsensusInput::Campaign);
        cluster.run_until_idle();
        cluster.members[0].propose(1, b"first");
        cluster.tick();
        let first_term = cluster.members[0].consensus.status().leadership.term;
        let mut links = Self {
            cluster,
            is_slow,
            waiting: VecDeque::new(),
            lose: None,
            first_term,
        };
        assert_eq!(links.leader(), Some(0));
        links.cluster.members[0].propose(2, LARGE);
        links
    }

    fn run(&mut self, ticks: u64) {
        for _ in 0..ticks {
            for member in &mut self.cluster.members {
                if let Some(due) = member.consensus.take_due_move() {
                    member.consensus.move_leadership(due);
                }
                member.input(ConsensusInput::Tick);
            }
            while self.exchange_messages() {}
        }
    }

    fn exchange_messages(&mut self) -> bool {
        let members = self.cluster.members.iter_mut();
        members
            .filter(|it| !it.is_paused(PausableComponent::Disk))
            .for_each(|it| it.sync_until_idle());
        let sent = self.cluster.take_sent_messages();
        let has_sent = !sent.is_empty();
        let lost = (self.lose).take_if(|kind| sent.iter().any(|it| it.r#type() == *kind));
        for message in sent {
            let link = (message.from, message.to);
            let is_large = message.entries.iter().any(|it| it.data() == LARGE);
            let is_slow = (self.is_slow)(message.from() as usize - 1, message.to() as usize - 1);
            let is_blocked = self.waiting.iter().any(|it| (it.from, it.to) == link);
            if message.r#type() == MessageType::MsgApp && (is_large && is_slow || is_blocked) {
                self.waiting.push_back(message);
            } else if lost != Some(message.r#type()) {
                self.cluster.deliver(message);
            }
        }
        has_sent
    }

    /// The leader that has committed an entry of its term.
    fn leader(&self) -> Option<usize> {
        let mut members = self.cluster.members.iter();
        members.position(|it| it.consensus.status().leadership.settled)
    }

    fn elections(&self) -> u64 {
        let members = self.cluster.members.iter();
        let terms = members.map(|it| it.consensus.status().leadership.term);
        terms.max().unwrap().0 - self.first_term.0
    }

    #[track_caller]
    fn assert_replaced(&self) {
        let leader = self.leader();
        assert!(leader.is_some_and(|it| it != 0), "{leader:?} leads");
    }
}

fn from_first(from: usize, _to: usize) -> bool {
    from == 0
}

#[test]
fn leader_is_replaced_after_the_request_timeout() {
    for members in [3, 4, 5] {
        let mut links = SlowLinks::new(members, from_first);
        links.run(TIMEOUT_TICKS);
        assert_eq!(links.elections(), 0);
        links.run(2);
        links.assert_replaced();
        links.run(LONG_TICKS);
        assert_eq!(links.elections(), 1);
    }
}

#[test]
fn leader_is_replaced_although_late_entries_keep_committing() {
    let mut links = SlowLinks::new(3, from_first);
    let committed = |it: &SlowLinks| it.cluster.members[0].consensus.status().committed.0;
    let before = committed(&links);
    for number in 3..30 {
        links.cluster.members[0].propose(number, LARGE);
        while links.exchange_messages() {}
    }
    while links.elections() == 0 {
        links.run(5);
        let next = links
            .waiting
            .pop_front()
            .expect("the leader was not replaced");
        links.cluster.deliver(next);
    }
    links.assert_replaced();
    assert!(committed(&links) > before + 5);
}

#[test]
fn follower_with_the_longest_log_takes_over() {
    let mut links = SlowLinks::new(5, |from, to| from == 0 && to != 2);
    links.cluster.members[4].pause(PausableComponent::Network);
    links.run(1);
    // The follower with the good link is ahead by one entry, and then its link is slow too.
    links.is_slow = from_first;
    links.cluster.members[0].propose(3, LARGE);
    links.run(AT_ONCE_TICKS);
    assert_eq!((links.leader(), links.elections()), (Some(2), 1));
}

#[test]
fn lost_message_only_delays_the_handover() {
    for seed in 0..20 {
        for lost in [MessageType::MsgTimeoutNow, MessageType::MsgVote] {
            let config = |member| RaftConfig {
                seed,
                ..config(member)
            };
            let mut links = SlowLinks::with_config(3, from_first, config);
            links.lose = Some(lost);
            links.run(AT_ONCE_TICKS + 40);
            links.assert_replaced();
        }
    }
}

#[test]
fn one_election_is_enough_if_all_links_are_slow() {
    for members in [3, 5] {
        let mut links = SlowLinks::new(members, |_, _| true);
        links.run(LONG_TICKS);
        links.assert_replaced();
        assert_eq!(links.elections(), 1);
    }
}

#[test]
fn leader_stays_if_the_others_are_no_quorum() {
    let mut links = SlowLinks::new(3, from_first);
    links.cluster.members[2].pause(PausableComponent::Network);
    links.run(LONG_TICKS);
    assert_eq!(links.elections(), 0);
}

#[test]
fn leader_stays_if_one_link_is_slow() {
    let mut links = SlowLinks::new(3, |_, to| to == 1);
    links.run(LONG_TICKS);
    assert_eq!(links.elections(), 0);
}

/// An election would need these disks, and reads and leases would stop meanwhile.
#[test]
fn leader_stays_if_the_disks_of_its_followers_hang() {
    for (members, hung) in [(3, 1..3), (5, 1..4)] {
        let mut links = SlowLinks::new(members, |_, _| false);
        hung.for_each(|it| links.cluster.members[it].pause(PausableComponent::Disk));
        links.run(LONG_TICKS);
        assert_eq!(links.elections(), 0);
    }
}

#[test]
fn replaced_leader_does_not_return_for_its_priority() {
    let config = |member| RaftConfig {
        leader_priority: if member == 1 { 2 } else { 1 },
        ..config(member)
    };
    let mut links = SlowLinks::with_config(3, from_first, config);
    links.run(AT_ONCE_TICKS);
    links.waiting.clear();
    links.run(LONG_TICKS);
    links.assert_replaced();
    links.run(6_000);
    assert_eq!(links.leader(), Some(0));
}
