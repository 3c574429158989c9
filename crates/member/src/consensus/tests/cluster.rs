//! A test cluster that encodes and decodes every message.

use kvorum_proto::raftpb;
use prost::Message as _;

use super::super::{ConsensusInput, RaftConfig};
use super::member::{PausableComponent, TestMember, config};

/// The members have the ids 1, 2, 3 and so on, in this order.
pub(super) struct RaftTestCluster {
    pub(super) members: Vec<TestMember>,
}

impl RaftTestCluster {
    /// A new cluster that has no leader yet.
    pub(super) fn new(count: u64) -> Self {
        let ids: Vec<u64> = (1..=count).collect();
        let mut cluster = Self::bootstrap(&ids, config);
        cluster.run_until_idle();
        cluster
    }

    /// Bootstraps all members of a test cluster. Nothing is durable yet.
    pub(super) fn bootstrap(ids: &[u64], config: impl Fn(u64) -> RaftConfig) -> Self {
        let member = |id| TestMember::bootstrap(config(id), ids);
        let members = (1..=ids.len() as u64).map(member).collect();
        RaftTestCluster { members }
    }

    /// Syncs disks and delivers messages until no work is left.
    pub(super) fn run_until_idle(&mut self) {
        loop {
            for member in &mut self.members {
                if !member.is_paused(PausableComponent::Disk) {
                    member.sync_until_idle();
                }
            }
            let sent = self.take_sent_messages();
            if sent.is_empty() {
                return;
            }
            sent.into_iter().for_each(|message| self.deliver(message));
        }
    }

    /// Takes the outgoing Raft messages of all members.
    pub(super) fn take_sent_messages(&mut self) -> Vec<raftpb::Message> {
        let members = self.members.iter_mut();
        members
            .flat_map(|member| std::mem::take(&mut member.sent))
            .collect()
    }

    /// Hands a message to its receiver, unless the network of either end is down or there is no such member.
    pub(super) fn deliver(&mut self, message: raftpb::Message) {
        let bytes = message.encode_to_vec();
        let message = raftpb::Message::decode(&bytes[..]).expect("just encoded");
        let is_lost = |id: u64| {
            let member = self.members.get(id as usize - 1);
            member.is_none_or(|member| member.is_paused(PausableComponent::Network))
        };
        if !is_lost(message.from()) && !is_lost(message.to()) {
            let to = message.to() as usize - 1;
            self.members[to].input(ConsensusInput::Message(Box::new(message)));
        }
    }

    /// Advances every member by one Raft tick, then runs the test cluster until it is idle.
    pub(super) fn tick(&mut self) {
        for member in &mut self.members {
            member.input(ConsensusInput::Tick);
        }
        self.run_until_idle();
    }

    /// Returns the leader's index in `members`.
    pub(super) fn elect_leader(&mut self) -> usize {
        for _ in 0..2 * config(1).election_ticks {
            self.tick();
            let leads = |member: &TestMember| member.consensus.is_leader();
            if let Some(leader) = self.members.iter().position(leads) {
                return leader;
            }
        }
        panic!("no leader after the longest time-out");
    }
}
