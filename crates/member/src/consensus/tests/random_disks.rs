//! Randomized tests in which a member loses its disk and bootstraps again under its old ID.

use std::collections::BTreeMap;

use kvorum_proto::ids::MemberId;
use kvorum_proto::raftpb;

use super::super::{Input, Output, PeerRecord};
use super::cluster::Cluster;
use super::member::{TestMember, config};

struct Dice(u64);

impl Dice {
    fn below(&mut self, end: usize) -> usize {
        self.0 = self.0.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mut hash = self.0;
        hash = (hash ^ (hash >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        hash = (hash ^ (hash >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        ((hash ^ (hash >> 31)) % end as u64) as usize
    }
}

/// The entries that mark each member as started.
const STARTED: [&[u8]; 3] = [b"0 has started", b"1 has started", b"2 has started"];

struct History {
    cluster: Cluster,
    dice: Dice,
    wire: Vec<raftpb::Message>,
    /// The member that is currently cut off from the others.
    apart: Option<usize>,
    /// The member that checks its peers' member lists on every start.
    asks: Option<usize>,
    /// Every entry applied on any member, by index.
    agreed: BTreeMap<u64, raftpb::Entry>,
    next_id: u64,
}

impl History {
    /// Creates three members that all list each other as started.
    fn begin(seed: u64) -> Self {
        let mut cluster = Cluster::new(3);
        let leader = cluster.elect();
        for (id, data) in (1..).zip(STARTED) {
            cluster.members[leader].propose(id, data);
        }
        for _ in 0..3 {
            cluster.tick();
        }
        History {
            cluster,
            dice: Dice(seed),
            wire: Vec::new(),
            apart: None,
            asks: None,
            agreed: BTreeMap::new(),
            next_id: 10,
        }
    }

    fn step(&mut self) {
        let index = self.dice.below(3);
        match self.dice.below(32) {
            0 => self.apart = Some(index),
            1 | 2 => self.apart = None,
            3 if !self.wire.is_empty() => drop(self.take_message()),
            4 => self.restart(index),
            5..9 => {
                self.next_id += 1;
                self.cluster.members[index].propose(self.next_id, b"x");
            }
            9..16 => self.cluster.members[index].input(Input::Tick),
            16..22 => self.cluster.members[index].sync(),
            _ if !self.wire.is_empty() => {
                let message = self.take_message();
                let ends = [message.from(), message.to()].map(|id| Some(id as usize - 1));
                if !ends.contains(&self.apart) {
                    self.cluster.deliver(message);
                }
            }
            _ => {}
        }
        self.wire.extend(self.cluster.take_sent());
    }

    fn restart(&mut self, index: usize) {
        let member = &mut self.cluster.members[index];
        member.restart();
        if self.asks == Some(index) {
            member.consensus.await_peers();
        }
    }

    fn take_message(&mut self) -> raftpb::Message {
        let index = self.dice.below(self.wire.len());
        self.wire.swap_remove(index)
    }

    fn agrees(&mut self) -> bool {
        let applied = self.cluster.members.iter().flat_map(|it| &it.applied);
        for entry in applied {
            let agreed = self.agreed.entry(entry.index());
            if agreed.or_insert_with(|| entry.clone()) != entry {
                return false;
            }
        }
        true
    }

    /// Restarts a member with an empty disk and its original flags.
    fn lose_disk(&mut self, index: usize, checks_peers: bool) {
        let id = index as u64 + 1;
        let mut member = TestMember::bootstrap(config(id), &[1, 2, 3]);
        if checks_peers {
            assert!(member.consensus.await_peers());
            self.asks = Some(index);
        }
        member.settle();
        self.cluster.members[index] = member;
    }

    fn ask(&mut self, lost: usize) {
        let peer = (lost + 1 + self.dice.below(2)) % 3;
        let cut_off = [Some(lost), Some(peer)].contains(&self.apart);
        let knows = |entry: &raftpb::Entry| entry.data() == STARTED[lost];
        let record = if cut_off {
            PeerRecord::Unreachable
        } else if self.cluster.members[peer].applied.iter().any(knows) {
            PeerRecord::Started
        } else {
            PeerRecord::NotStarted
        };
        let input = Input::PeerRecord(MemberId(peer as u64 + 1), record);
        self.cluster.members[lost].input(input);
    }
}

fn survives(seed: u64, checks_peers: bool) -> bool {
    let mut run = History::begin(seed);
    let lost = run.dice.below(3);
    let before = 40 + run.dice.below(200);
    for step in 0..before + 600 {
        if step == before {
            run.lose_disk(lost, checks_peers);
        }
        if checks_peers && step > before && run.dice.below(8) == 0 {
            run.ask(lost);
        }
        run.step();
        if !run.agrees() {
            return false;
        }
    }
    true
}

#[test]
fn lost_disk_loses_no_agreed_entry() {
    let wrong = (0..400).find(|&seed| !survives(seed, true));
    assert_eq!(wrong, None, "the seed that lost an entry");
    // Without the peer check, some of the same seeds do lose entries.
    assert!((0..400).any(|seed| !survives(seed, false)));
}

#[test]
fn no_disk_is_suspected_without_reason() {
    for seed in 0..400 {
        let mut run = History::begin(seed);
        for _ in 0..600 {
            run.step();
            assert!(run.agrees(), "seed {seed}");
        }
        for member in &run.cluster.members {
            let suspected = |output: &Output| matches!(output, Output::WrongDisk(_));
            assert!(!member.outputs.iter().any(suspected), "seed {seed}");
        }
    }
}
