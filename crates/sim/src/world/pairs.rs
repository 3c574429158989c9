//! The `pairs` drill: two faults at once, on one to five voters and up to two learners.
//!
//! Each rule for sick members is right for its own fault. With a second one, the rules can stop a cluster together that
//! would have run without them. So this drill judges by the faults alone, and never by what the members make of them:
//!
//! - While a majority can store entries and some voter has no fault, writes through that voter succeed within a bound.
//!   By the end, no sick member leads or keeps its clients.
//! - If that majority needs a full member, reads and deletes succeed within the bound.
//! - If no voter can apply entries, none of them steps aside.
//! - A learner that is aside is not promoted.

use std::time::Duration;

use kvorum_member::condition::{Condition, Data, Reason, choose_successor};
use kvorum_member::core::CoreInput;
use kvorum_proto::ids::Moment;

use super::liveness::{LivenessDrill, Verdict};
use super::node::NodeIndex;
use super::shortages::AMPLE;
use crate::checkers::Violation;
use crate::history::{ClientRequest, KeySpan};

const SECOND: Duration = Duration::from_secs(1);
/// The longest time without a successful request. It covers a needed member's pause between two trials, and a handover.
const PAUSE_MAX: Duration = Duration::from_secs(10);
/// How long both faults last together.
const OVERLAP: Duration = Duration::from_secs(20);
/// The time that the server gives the handover at a shutdown.
const SHUTDOWN_HANDOVER: Duration = Duration::from_millis(500);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Fault {
    HungDisk,
    /// The WAL has a disk of its own, which works.
    HungDataDisk,
    /// It is short of disk space or memory, but has a margin.
    Full,
    Diverged,
    Isolated,
    ShutDown,
}

impl Fault {
    /// The faults with the most rules come up more often.
    const DRAWN: [Self; 9] = [
        Self::HungDisk,
        Self::HungDataDisk,
        Self::HungDataDisk,
        Self::HungDataDisk,
        Self::Full,
        Self::Full,
        Self::Diverged,
        Self::Isolated,
        Self::ShutDown,
    ];

    fn is_absence(self) -> bool {
        matches!(self, Self::Isolated | Self::ShutDown)
    }

    fn lets_store_entries(self) -> bool {
        matches!(self, Self::HungDataDisk | Self::Diverged | Self::Full)
    }
}

/// The two faults, each with its victim. The voters are the first members.
struct Pair {
    faults: [(NodeIndex, Fault); 2],
    voters: usize,
}

impl Pair {
    fn faults_of(&self, member: NodeIndex) -> impl Iterator<Item = Fault> {
        let own = self.faults.into_iter().filter(move |it| it.0 == member);
        own.map(|it| it.1)
    }

    /// The voters that have only faults that are `tolerated`.
    fn voters_with_only(&self, tolerated: impl Fn(Fault) -> bool) -> Vec<NodeIndex> {
        Vec::from_iter((0..self.voters).filter(|it| self.faults_of(*it).all(&tolerated)))
    }

    fn has_majority_with_only(&self, tolerated: impl Fn(Fault) -> bool) -> bool {
        self.voters_with_only(tolerated).len() > self.voters / 2
    }
}

impl LivenessDrill<'_> {
    pub(super) fn run_pairs_of_faults(&mut self, end: Moment) -> Verdict {
        let voters = self.world.nodes.len();
        for _ in 0..self.draw(0, 2) {
            self.world.add_and_await_member(true)?;
        }
        // The drill's own requests go through a member that can serve them.
        self.is_writing = false;
        while self.world.now < end {
            self.await_healthy_cluster()?;
            let faults = [(); 2].map(|()| {
                let any = self.draw(0, self.world.nodes.len() - 1);
                let victim = if self.draw(0, 2) == 0 {
                    self.leader
                } else {
                    any
                };
                (victim, Fault::DRAWN[self.draw(0, Fault::DRAWN.len() - 1)])
            });
            self.survive(&Pair { faults, voters })?;
        }
        Ok(())
    }

    fn survive(&mut self, pair: &Pair) -> Verdict {
        let [first, second] = pair.faults;
        let head_start = SECOND * [0, 1, 6][self.draw(0, 2)];
        // The disks come back by themselves, a little after the checks.
        let until = self.world.now + head_start + OVERLAP + 5 * SECOND;
        self.begin_fault(first, until)?;
        let bystander = (first.0 + 1) % pair.voters;
        self.write_until(bystander, self.world.now + head_start)?;
        self.begin_fault(second, until)?;
        self.judge(pair, self.world.now + OVERLAP)?;
        self.run_for(until.since(self.world.now))?;
        for (victim, _) in pair.faults {
            match &mut self.world.nodes[victim].process {
                Some(process) => process.input(CoreInput::Compared(Data::Sound)),
                None => self.world.bring_up(victim),
            }
        }
        self.await_state(
            "members must serve again after their faults",
            2 * PAUSE_MAX,
            |it| {
                let mut conditions =
                    (0..it.world.nodes.len()).map(|member| it.world.condition(member));
                conditions.all(|it| {
                    it == Condition {
                        role: it.role,
                        ..Condition::default()
                    }
                })
            },
        )
    }

    fn begin_fault(&mut self, (victim, fault): (NodeIndex, Fault), until: Moment) -> Verdict {
        let length = until.since(self.world.now);
        match fault {
            Fault::HungDisk => self.hang_disk(victim, length),
            Fault::HungDataDisk => {
                (self.world).log_and_count_fault(
                    victim,
                    "has a data disk that hangs",
                    "disk jobs hung",
                );
                self.world.nodes[victim].data_disk_hung_until = until;
            }
            Fault::Full => self.world.make_short(victim, AMPLE, length),
            Fault::Diverged => {
                if let Some(process) = &mut self.world.nodes[victim].process {
                    process.input(CoreInput::Compared(Data::Diverged));
                }
            }
            Fault::Isolated => self.isolate(victim, length),
            Fault::ShutDown => return self.shut_down(victim),
        }
        Ok(())
    }

    fn shut_down(&mut self, victim: NodeIndex) -> Verdict {
        let world = &mut *self.world;
        let local = world.nodes[victim].id;
        let Some(process) = &world.nodes[victim].process else {
            return Ok(());
        };
        let mut peers = process.core.replication_progress();
        peers.retain(|it| {
            let peer = world.running_member(it.member);
            peer.is_some_and(|peer| peer != victim && world.is_connected(victim, peer))
        });
        if let Some(successor) = choose_successor(Reason::MustLeave, peers, local) {
            world.transfer_leadership(victim, successor);
            self.run_for(SHUTDOWN_HANDOVER)?;
        }
        self.world.take_down(victim);
        Ok(())
    }

    fn write_until(&mut self, member: NodeIndex, end: Moment) -> Verdict {
        while self.world.now < end {
            self.put(member)?;
        }
        Ok(())
    }
}

// The checks.
impl LivenessDrill<'_> {
    fn judge(&mut self, pair: &Pair, end: Moment) -> Verdict {
        let healthy = pair.voters_with_only(|_| false).first().copied();
        let at_most_full = pair
            .voters_with_only(|it| it == Fault::Full)
            .first()
            .copied();
        let has_room =
            pair.has_majority_with_only(|it| it.lets_store_entries() && it != Fault::Full);
        if let Some(member) = healthy.filter(|_| has_room) {
            self.expect_progress(
                "writes must succeed while a majority could work",
                end,
                |it| it.put(member),
            )?;
            self.world.count_event("pairs of faults with writes");
            return self.expect_sick_members_out_of_the_way(pair);
        }
        if let Some(member) = healthy.or(at_most_full)
            && pair.has_majority_with_only(Fault::lets_store_entries)
        {
            let keys = KeySpan::all_keys;
            let read = || ClientRequest::Range {
                keys: keys(),
                revision: 0,
                serializable: false,
                limit: 0,
            };
            self.expect_progress("reads and deletes must succeed while a majority with a full member could work", end, |it| {
                Ok(it.call(member, read())? && it.call(member, ClientRequest::Delete(keys()))?)
            })?;
            self.world.count_event("pairs of faults with deletes");
            return Ok(());
        }
        self.write_until(0, end)?;
        // Each voter has just this fault, so none of them is better off than another.
        let has_only_hung_data = |it| {
            pair.faults_of(it).next().is_some()
                && pair.faults_of(it).all(|it| it == Fault::HungDataDisk)
        };
        if (0..pair.voters).all(has_only_hung_data) {
            let all_stay = (0..pair.voters).all(|it| self.world.condition(it).aside().is_none());
            self.require("voters must not step aside in vain", all_stay)?;
            self.world
                .count_event("pairs of faults that block all voters");
        }
        Ok(())
    }

    /// Repeats `request`, which returns whether it has succeeded.
    fn expect_progress(
        &mut self,
        property: &'static str,
        end: Moment,
        request: impl Fn(&mut Self) -> Result<bool, Violation>,
    ) -> Verdict {
        let mut succeeded_at = self.world.now;
        while self.world.now < end {
            if request(self)? {
                succeeded_at = self.world.now;
            }
            self.require(property, self.world.now.since(succeeded_at) < PAUSE_MAX)?;
        }
        Ok(())
    }

    fn expect_sick_members_out_of_the_way(&mut self, pair: &Pair) -> Verdict {
        for (victim, _) in pair.faults {
            if pair.faults_of(victim).any(Fault::is_absence) {
                continue;
            }
            let condition = self.world.condition(victim);
            let is_out = !self.world.is_leader(victim)
                && (condition.aside().is_some() || condition.has_diverged());
            self.require("a sick member must make way for a working majority", is_out)?;
            if let Some(leader) = self
                .world
                .leader()
                .filter(|_| victim >= pair.voters && condition.aside().is_some())
            {
                let id = self.world.nodes[victim].id;
                let answer = self.world.ask_rules(leader, |rules, core| {
                    rules.may_promote(id, &core.replication_progress())
                });
                self.require(
                    "a learner that is aside must not be promoted",
                    answer != Some(Ok(())),
                )?;
                self.world
                    .count_event("promotions of sick learners refused");
            }
        }
        Ok(())
    }
}
