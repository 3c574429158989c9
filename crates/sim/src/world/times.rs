//! Asks the members for the revision at a time, and for the time of a revision, as the tools do.
//!
//! The truth is when any member first applied the revision. Wall clocks are right here; the monotonic ones are not.

use std::time::Duration;

use kvorum_member::times::{RevisionBounds, RevisionTimes, Testimony};
use kvorum_proto::ids::Moment;

use super::Simulation;
use super::node::NodeIndex;

const TRUE_TIME: &str = "a time must be true or refused";
/// The bound of the manual, in whole seconds.
const LATE_SECONDS_MAX: i64 = 2;
/// Questions go back this far.
const AGE_SECONDS_MAX: u64 = 12;
const START_OF_RUN: Duration = Duration::from_secs(1_800_000_000);

pub(super) fn wall_clock(now: Moment) -> Duration {
    START_OF_RUN + now.0
}

impl Simulation {
    pub(super) fn check_times(&mut self, node_index: NodeIndex) {
        // A recovery replaces the record of when revisions appeared.
        if self.history.recovered_at.is_some() {
            return;
        }
        let second = (wall_clock(self.now).as_secs() - self.tasks_run % AGE_SECONDS_MAX) as i64;
        let testimony_of = |node| {
            let times = self.times_of(node)?;
            Some(Testimony {
                bounds: times.revision_at(second),
                later_max: times.revision_at(second + Testimony::LATER_SECONDS).max,
            })
        };
        let Some(Testimony { bounds: own, .. }) = testimony_of(node_index) else {
            return;
        };
        let all = Vec::from_iter((0..self.nodes.len()).filter_map(testimony_of));
        let Ok(all) = Testimony::combine(&all) else {
            let details =
                format!("members with right clocks contradict each other about {second}: {all:?}");
            return self.report_violation(TRUE_TIME, details);
        };
        self.count_event(match (own.revision(), all.revision()) {
            (Some(_), _) => "times known",
            (None, Some(_)) => "times known only to other members",
            (None, None) => "times refused",
        });
        for revision in [own, all].into_iter().filter_map(RevisionBounds::revision) {
            let (made, replaced) = (self.made_at(revision), self.made_at(revision + 1));
            if made >= Some(second) || replaced.is_some_and(|it| it < second - LATE_SECONDS_MAX) {
                let details = format!(
                    "revision {revision} is given for {second}, but lasted from {made:?} to {replaced:?}"
                );
                self.report_violation(TRUE_TIME, details);
            }
        }
        self.check_time_of(node_index, own.min + 1);
    }

    fn check_time_of(&mut self, node_index: NodeIndex, revision: i64) {
        let told = self
            .times_of(node_index)
            .and_then(|it| it.time_of(revision));
        if let Some((told, made)) = told.zip(self.made_at(revision))
            && !(made..=made + LATE_SECONDS_MAX).contains(&told.into())
        {
            let details =
                format!("member {node_index} dates revision {revision} of {made} to {told}");
            self.report_violation(TRUE_TIME, details);
        }
    }

    fn times_of(&self, node_index: NodeIndex) -> Option<&RevisionTimes> {
        Some(
            self.nodes[node_index]
                .process
                .as_ref()?
                .core
                .revision_times(),
        )
    }

    fn made_at(&self, revision: i64) -> Option<i64> {
        let (at, _) = self.history.published.get(&revision)?;
        Some(wall_clock(*at).as_secs() as i64)
    }
}
