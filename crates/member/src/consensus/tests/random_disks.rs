//! Randomized tests in which a member loses its disk and bootstraps again under its old ID.

use std::collections::BTreeMap;

use kvorum_proto::ids::MemberId;
use kvorum_proto::raftpb;

use super::super::{ConsensusInput, ConsensusOutput, StartStatusAtPeer};
use super::cluster::RaftTestCluster;
use super::member::{TestMember, config};

struct SplitMixRng(u64);

impl SplitMixRng {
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

struct RandomClusterRun {
    cluster: RaftTestCluster,
    rng: SplitMixRng,
    in_flight: Vec<raftpb::Message>,
    /// The member that is currently cut off from the others.
    partitioned: Option<usize>,
    /// The member that checks its peers' member lists on every start.
    checks_peers: Option<usize>,
    /// Every entry applied on any member, by index.
    agreed: BTreeMap<u64, raftpb::Entry>,
    next_id: u64,
}

impl RandomClusterRun {
    /// Creates three members that all list each other as started.
    fn new(seed: u64) -> Self {
        let mut cluster = RaftTestCluster::new(3);
        let leader = cluster.elect_leader();
        for (id, data) in (1..).zip(STARTED) {
            cluster.members[leader].propose(id, data);
        }
        for _ in 0..3 {
            cluster.tick();
        }
        RandomClusterRun {
            cluster,
            rng: SplitMixRng(seed),
            in_flight: Vec::new(),
            partitioned: None,
            checks_peers: None,
            agreed: BTreeMap::new(),
            next_id: 10,
        }
    }

    fn run_random_event(&mut self) {
        let index = self.rng.below(3);
        match self.rng.below(32) {
            0 => self.partitioned = Some(index),
            1 | 2 => self.partitioned = None,
            3 if !self.in_flight.is_empty() => drop(self.take_random_message()),
            4 => self.restart_member(index),
            5..9 => {
                self.next_id += 1;
                self.cluster.members[index].propose(self.next_id, b"x");
            }
            9..16 => self.cluster.members[index].input(ConsensusInput::Tick),
            16..22 => self.cluster.members[index].sync(),
            _ if !self.in_flight.is_empty() => {
                let message = self.take_random_message();
                let ends = [message.from(), message.to()].map(|id| Some(id as usize - 1));
                if !ends.contains(&self.partitioned) {
                    self.cluster.deliver(message);
                }
            }
            _ => {}
        }
        self.in_flight.extend(self.cluster.take_sent_messages());
    }

    fn restart_member(&mut self, index: usize) {
        let member = &mut self.cluster.members[index];
        member.restart();
        if self.checks_peers == Some(index) {
            member.consensus.require_peer_records();
        }
    }

    fn take_random_message(&mut self) -> raftpb::Message {
        let index = self.rng.below(self.in_flight.len());
        self.in_flight.swap_remove(index)
    }

    fn applied_logs_agree(&mut self) -> bool {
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
            assert!(member.consensus.require_peer_records());
            self.checks_peers = Some(index);
        }
        member.sync_until_idle();
        self.cluster.members[index] = member;
    }

    fn query_random_peer(&mut self, lost: usize) {
        let peer = (lost + 1 + self.rng.below(2)) % 3;
        let cut_off = [Some(lost), Some(peer)].contains(&self.partitioned);
        let knows = |entry: &raftpb::Entry| entry.data() == STARTED[lost];
        let record = if cut_off {
            StartStatusAtPeer::Unreachable
        } else if self.cluster.members[peer].applied.iter().any(knows) {
            StartStatusAtPeer::Started
        } else {
            StartStatusAtPeer::NotStarted
        };
        let input = ConsensusInput::PeerRecord(MemberId(peer as u64 + 1), record);
        self.cluster.members[lost].input(input);
    }
}

fn committed_entries_survive_disk_loss(seed: u64, checks_peers: bool) -> bool {
    let mut run = RandomClusterRun::new(seed);
    let lost = run.rng.below(3);
    let before = 40 + run.rng.below(200);
    for step in 0..before + 600 {
        if step == before {
            run.lose_disk(lost, checks_peers);
        }
        if checks_peers && step > before && run.rng.below(8) == 0 {
            run.query_random_peer(lost);
        }
        run.run_random_event();
        if !run.applied_logs_agree() {
            return false;
        }
    }
    true
}

#[test]
fn losing_one_disk_loses_no_committed_entry() {
    let wrong = (0..400).find(|&seed| !committed_entries_survive_disk_loss(seed, true));
    assert_eq!(wrong, None, "the seed that lost an entry");
    // Without checking the peers' member lists, some of the same seeds do lose committed entries.
    assert!((0..400).any(|seed| !committed_entries_survive_disk_loss(seed, false)));
}

#[test]
fn intact_data_directory_is_never_reported_as_lost() {
    for seed in 0..400 {
        let mut run = RandomClusterRun::new(seed);
        for _ in 0..600 {
            run.run_random_event();
            assert!(run.applied_logs_agree(), "seed {seed}");
        }
        for member in &run.cluster.members {
            let suspected =
                |output: &ConsensusOutput| matches!(output, ConsensusOutput::WrongDisk(_));
            assert!(!member.outputs.iter().any(suspected), "seed {seed}");
        }
    }
}
