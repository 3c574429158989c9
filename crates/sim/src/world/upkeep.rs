//! What the server's background tasks do, once per tick. The decisions are those of `kvorum_member`.

use std::collections::BTreeMap;

use kvorum_member::consensus::{Resource, Shortage};
use kvorum_member::core::CoreInput;
use kvorum_member::reconfiguration::{Contact, PROMOTION_INTERVAL};
use kvorum_proto::ids::{MemberId, Moment};

use super::Simulation;
use super::node::NodeIndex;

/// On average, the disk monitor or the scrubber has news once in this many ticks.
const DISK_NEWS_ONE_IN: u64 = 400;
/// A few of the small segments that simulated members write.
const TIGHT_MERGE_BYTES: u64 = 4096;

/// The state of one process's background tasks.
#[derive(Default)]
pub(super) struct Upkeep {
    /// Whether the link to each peer is up, and since when.
    links: BTreeMap<MemberId, (bool, Moment)>,
    promotes_at: Moment,
    /// The resource that is short and its margin, as last told to the core.
    pub(super) shortage: Option<(Resource, Shortage)>,
}

impl Upkeep {
    pub(super) fn contacts(&self, now: Moment) -> BTreeMap<MemberId, Contact> {
        let contact = |(id, &(is_up, since)): (&MemberId, &(bool, Moment))| match is_up {
            true => (*id, Contact::Connected(now.since(since))),
            false => (*id, Contact::Silent(now.since(since))),
        };
        self.links.iter().map(contact).collect()
    }
}

impl Simulation {
    pub(super) fn run_upkeep(&mut self, node_index: NodeIndex, boot: u64) {
        if self.config.has_operator || self.joins.is_active {
            self.observe_links(node_index);
        }
        self.report_joining(node_index);
        self.measure_resources(node_index);
        if self.config.drill == Some(super::FaultDrill::Replicas) {
            self.run_trial(node_index);
        }
        if self.is_recovering || !self.config.has_random_faults {
            return;
        }
        if self.is_leader(node_index) && self.condition(node_index).has_diverged() {
            self.count_event("ticks of diverged leaders");
        }
        self.compare_own_hash(node_index);
        if self.config.promotes_learners {
            self.promote_caught_up_learners(node_index);
        }
        // A tight disk keeps no WAL for followers, which would excuse a second snapshot.
        let is_liveness = (self.config.drill).is_some_and(super::FaultDrill::has_deadlines);
        if !is_liveness && self.upkeep_rng.chance(1, DISK_NEWS_ONE_IN) {
            let input = match self.upkeep_rng.below(4) {
                0 => CoreInput::Checkpoint,
                news => CoreInput::LowDiskSpace((news == 1).then_some(TIGHT_MERGE_BYTES)),
            };
            self.nodes[node_index].was_low_on_space |=
                matches!(input, CoreInput::LowDiskSpace(Some(_)));
            self.send_to_core(boot, input);
        }
    }

    fn observe_links(&mut self, from: NodeIndex) {
        let Some(process) = &mut self.nodes[from].process else {
            return;
        };
        let mut links = std::mem::take(&mut process.upkeep.links);
        let routes = &self.nodes[from]
            .process
            .as_ref()
            .expect("checked above")
            .routes;
        links.retain(|peer, _| routes.route(*peer).is_some());
        for (peer, _) in routes.iter() {
            let is_up = self
                .running_member(peer)
                .is_some_and(|to| self.is_connected(from, to));
            let link = links.entry(peer).or_insert((is_up, self.now));
            if link.0 != is_up {
                *link = (is_up, self.now);
            }
        }
        self.nodes[from]
            .process
            .as_mut()
            .expect("checked above")
            .upkeep
            .links = links;
    }

    /// Tells the core what the server's admission does.
    fn report_joining(&mut self, node_index: NodeIndex) {
        let is_joining = self.joins.is_joining(node_index);
        if let Some(process) = &mut self.nodes[node_index].process {
            process.input(CoreInput::Joining(is_joining));
        }
    }

    fn promote_caught_up_learners(&mut self, node_index: NodeIndex) {
        let node = &mut self.nodes[node_index];
        let Some(process) = node
            .process
            .as_mut()
            .filter(|it| it.upkeep.promotes_at <= self.now)
        else {
            return;
        };
        process.upkeep.promotes_at = self.now + PROMOTION_INTERVAL;
        let due = self.ask_rules(node_index, |rules, core| {
            rules.learners_to_promote(&core.replication_progress(), &core.known_replicas())
        });
        for learner in due.unwrap_or_default() {
            self.count_event("learners due for automatic promotion");
            self.try_promote(node_index, learner);
        }
    }
}
