//! The absences drill: the membership changes while one member is down, and that member must then work with a newcomer
//! of which it has never heard. Either the newcomer leads, or the two are the only ones left to form a majority.
//!
//! Random faults rarely keep a member down for that long, and a later election usually hides the outcome.

use std::time::Duration;

use kvorum_member::cluster::{ClusterMember, Membership, MembershipChange};

use super::Simulation;
use super::node::NodeIndex;
use crate::checkers::Violation;

const STEP: Duration = Duration::from_millis(100);
/// The time allowed for an election, a membership change or catching up.
const WAIT_MAX: Duration = Duration::from_secs(20);
const KEEPS_WORKING: &str = "a majority must be able to change the membership";

type Verdict<T = ()> = Result<T, Violation>;

impl Simulation {
    pub(super) fn run_absences_drill(&mut self) {
        if let Err(violation) = self.change_membership_during_absence()
            && self.violations.is_empty()
        {
            self.report_violation(violation.property, violation.details);
        }
    }

    fn change_membership_during_absence(&mut self) -> Verdict {
        let leader = self.await_leader_of_drill()?;
        let newcomer_leads = self.fault_rng.chance(1, 2);
        let absent = if newcomer_leads && self.fault_rng.chance(1, 3) {
            self.add_and_await_member(true)?
        } else {
            let follower = (leader + 1) % self.nodes.len();
            self.await_catch_up(follower)?;
            follower
        };
        // A member that is down cannot publish its name, and the next addition waits for all names.
        self.await_condition(KEEPS_WORKING, |world| {
            let has_started = |it: Membership| it.members().all(ClusterMember::is_started);
            world.newest_membership().is_some_and(has_started)
        })?;
        self.log_and_count_fault(absent, "misses a membership change", "members absent");
        self.take_down(absent);
        let newcomer = self.add_and_await_member(false)?;
        if newcomer_leads {
            self.await_condition(KEEPS_WORKING, |world| {
                let leader = world.leader();
                if let Some(leader) = leader.filter(|it| *it != newcomer) {
                    world.transfer_leadership(leader, world.nodes[newcomer].id);
                }
                leader == Some(newcomer)
            })?;
            self.bring_up(absent);
            self.await_catch_up(absent)?;
            self.count_event("returns to an unknown leader");
            return Ok(());
        }
        let mut others = self.current_members();
        others.retain(|it| *it != newcomer);
        let last = others.pop().expect("the drill has three founders or more");
        for member in others {
            self.remove_and_await_member(member)?;
        }
        // The newcomer's log has to be the longer one, and to show that the others are gone.
        self.await_catch_up(newcomer)?;
        self.take_down(last);
        self.bring_up(absent);
        self.await_catch_up(absent)?;
        self.count_event("majorities with an unknown member");
        self.bring_up(last);
        Ok(())
    }

    pub(super) fn add_and_await_member(&mut self, is_learner: bool) -> Verdict<NodeIndex> {
        self.await_condition(KEEPS_WORKING, |world| {
            let (Some(leader), Some(membership)) = (world.leader(), world.newest_membership())
            else {
                return false;
            };
            membership.members().all(ClusterMember::is_started)
                && world.try_add_member(leader, &membership, is_learner)
        })?;
        let added = self.nodes.len() - 1;
        self.await_catch_up(added)?;
        Ok(added)
    }

    fn remove_and_await_member(&mut self, member: NodeIndex) -> Verdict {
        let id = self.nodes[member].id;
        let leader = self.await_leader_of_drill()?;
        self.propose_membership_change(leader, &MembershipChange::Remove(id), "members removed");
        self.await_condition(KEEPS_WORKING, |world| {
            let is_removed = |membership: Membership| membership.is_removed(id);
            world.newest_membership().is_some_and(is_removed)
        })
    }

    fn await_leader_of_drill(&mut self) -> Verdict<NodeIndex> {
        self.await_condition(KEEPS_WORKING, |world| world.leader().is_some())?;
        Ok(self.leader().expect("a leader was just found"))
    }

    /// Waits for a leader, and then until the member has applied what that leader had committed.
    fn await_catch_up(&mut self, member: NodeIndex) -> Verdict {
        let status = |world: &Self, index: NodeIndex| {
            Some(world.nodes[index].process.as_ref()?.core.status())
        };
        let mut target = None;
        self.await_condition(
            "a member must work with peers that it has not heard of",
            |world| {
                target = target.or_else(|| Some(status(world, world.leader()?)?.committed));
                target.is_some() && status(world, member).map(|it| it.applied) >= target
            },
        )
    }

    /// Runs the simulation, with the operator's routine work, until `is_reached`.
    fn await_condition(
        &mut self,
        property: &'static str,
        mut is_reached: impl FnMut(&mut Self) -> bool,
    ) -> Verdict {
        let deadline = self.now + WAIT_MAX;
        while !is_reached(self) {
            // Time stands still after another checker has failed.
            if self.now > deadline || !self.violations.is_empty() {
                let processes = self.nodes.iter().map(|node| node.process.as_ref());
                let states: Vec<_> = processes.map(|it| Some(it?.core.status())).collect();
                let details = format!("after {WAIT_MAX:?}, the members are at {states:?}");
                return Err(Violation { property, details });
            }
            self.run_until(self.now + STEP);
            if let Some(membership) = self.newest_membership() {
                self.follow_membership(&membership);
            }
        }
        Ok(())
    }
}
