//! A follower behind a link that is only a little faster than the writes.

use std::collections::VecDeque;

use kvorum_proto::ids::MemberId;
use kvorum_proto::raftpb::{Message, MessageType};

use super::super::ConsensusInput;
use super::cluster::RaftTestCluster;
use super::member::PausableComponent;

static VALUE: [u8; 1_000_000] = [0; _];
/// Like the server's queue to a peer.
const QUEUED_ENTRIES_MAX: usize = 64;

struct SlowLink {
    cluster: RaftTestCluster,
    leader: usize,
    follower: usize,
    /// The appends to the follower. Other messages have a connection of their own.
    queue: VecDeque<Message>,
    dropped: usize,
    written: u64,
}

impl SlowLink {
    fn after_absence(writes: usize) -> Self {
        let mut cluster = RaftTestCluster::new(3);
        let leader = cluster.elect_leader();
        let follower = (leader + 1) % 3;
        cluster.members[follower].pause(PausableComponent::Network);
        let mut link = Self {
            cluster,
            leader,
            follower,
            queue: VecDeque::new(),
            dropped: 0,
            written: 0,
        };
        link.report_unreachable();
        for _ in 0..writes {
            link.write();
            link.cluster.run_until_idle();
        }
        link.cluster.members[follower].resume(PausableComponent::Network);
        link
    }

    fn after_small_writes(writes: u64) -> Self {
        let mut link = Self::after_absence(0);
        link.cluster.members[link.follower].pause(PausableComponent::Network);
        for number in 1..=writes {
            link.cluster.members[link.leader].propose(number, b"small");
            link.cluster.run_until_idle();
        }
        link.cluster.members[link.follower].resume(PausableComponent::Network);
        link
    }

    fn report_unreachable(&mut self) {
        let follower = MemberId(self.follower as u64 + 1);
        self.cluster.members[self.leader].input(ConsensusInput::Unreachable(follower));
    }

    fn write(&mut self) {
        self.written += 1;
        self.cluster.members[self.leader].propose(self.written, &VALUE);
    }

    fn queued_entries(&self) -> usize {
        self.queue.iter().map(|it| it.entries.len()).sum()
    }

    /// One tick, in which the link carries about this many entries.
    fn tick(&mut self, mut entries: usize) {
        while entries > 0
            && let Some(message) = self.queue.pop_front()
        {
            entries = entries.saturating_sub(message.entries.len());
            self.cluster.deliver(message);
        }
        for member in &mut self.cluster.members {
            member.input(ConsensusInput::Tick);
        }
        loop {
            for member in &mut self.cluster.members {
                member.sync_until_idle();
            }
            let sent = self.cluster.take_sent_messages();
            if sent.is_empty() {
                return;
            }
            sent.into_iter().for_each(|message| self.send(message));
        }
    }

    fn send(&mut self, message: Message) {
        if message.r#type() != MessageType::MsgApp || message.to() != self.follower as u64 + 1 {
            self.cluster.deliver(message);
        } else if self.queued_entries() + message.entries.len() <= QUEUED_ENTRIES_MAX {
            self.queue.push_back(message);
        } else {
            self.dropped += 1;
            self.report_unreachable();
        }
    }

    fn lag(&self) -> usize {
        let applied = |member: usize| self.cluster.members[member].applied.len();
        applied(self.leader) - applied(self.follower)
    }
}

#[test]
fn follower_catches_up_if_its_link_is_faster_than_the_writes() {
    let mut link = SlowLink::after_absence(100);
    for _ in 0..120 {
        link.write();
        link.tick(2);
    }
    assert_eq!((link.lag(), link.dropped), (1, 0));
}

#[test]
fn stalled_link_gets_few_copies_of_a_large_probe() {
    let mut link = SlowLink::after_absence(5);
    (0..30).for_each(|_| link.tick(0));
    assert!((2..=7).contains(&link.queued_entries()));
}

#[test]
fn old_heartbeats_that_are_answered_at_once_cause_one_probe() {
    let mut link = SlowLink::after_small_writes(30);
    link.tick(0);
    let (cluster, leader, follower) = (&mut link.cluster, link.leader, link.follower);
    cluster.members[leader].input(ConsensusInput::Tick);
    let sent = cluster.take_sent_messages().into_iter();
    sent.chain(link.queue).for_each(|it| cluster.deliver(it));
    cluster.members[follower].sync_until_idle();
    let responses = std::mem::take(&mut cluster.members[follower].sent);
    let heartbeat_response = &responses[0];
    assert_eq!(heartbeat_response.r#type(), MessageType::MsgHeartbeatResp);
    cluster.members[leader].pause(PausableComponent::Poll);
    (0..100).for_each(|_| cluster.deliver(heartbeat_response.clone()));
    // The acknowledgement ends the probing, so all that the leader has built is sent.
    responses.into_iter().for_each(|it| cluster.deliver(it));
    cluster.members[leader].resume(PausableComponent::Poll);
    cluster.members[leader].input(ConsensusInput::Tick);
    let sent = cluster.take_sent_messages();
    let entries: usize = sent.iter().map(|it| it.entries.len()).sum();
    assert!((29..=60).contains(&entries), "{entries}");
}

#[test]
fn stalled_link_gets_no_copies_of_a_small_backlog() {
    let mut link = SlowLink::after_small_writes(30);
    (0..10).for_each(|_| link.tick(0));
    assert!((1..=40).contains(&link.queued_entries()));
    // The queue to a peer counts only the entries, not the room for more.
    let room: usize = link.queue.iter().map(|it| it.entries.capacity()).sum();
    assert!(room <= 60, "{room}");
    assert_eq!((link.lag(), link.dropped), (30, 0));
    link.queue.clear();
    (0..4).for_each(|_| link.tick(30));
    assert_eq!(link.lag(), 0);
}

#[test]
fn full_window_that_is_lost_is_sent_again() {
    let mut link = SlowLink::after_absence(60);
    (0..5).for_each(|_| link.tick(1));
    assert!(link.queued_entries() > 30);
    assert!(link.queue.iter().all(|it| it.entries.len() <= 2));
    link.queue.clear();
    (0..30).for_each(|_| link.tick(10));
    assert_eq!(link.lag(), 0);
}

#[test]
fn late_rejection_does_not_repeat_acknowledged_entries() {
    let mut link = SlowLink::after_absence(3);
    (0..5).for_each(|_| link.tick(10));
    link.write();
    link.tick(0);
    let append = link.queue.pop_back().unwrap();
    link.report_unreachable();
    link.queue.clear();
    link.cluster.deliver(Message {
        r#type: Some(MessageType::MsgAppResp as i32),
        from: append.to,
        to: append.from,
        term: append.term,
        index: Some(append.index().min(append.commit() - 1)),
        reject: Some(true),
        reject_hint: Some(1),
        ..Message::default()
    });
    link.tick(0);
    assert_eq!(link.queue[0].entries.len(), 1);
    assert_eq!(link.queue[0].entries[0].index(), append.commit());
}
