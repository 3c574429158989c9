//! Separates the objects of processes that have continued the same chain.
//!
//! A copy of a data directory cannot tell that it is one, so it continues the chain as a restart would. But each
//! process puts its [`Run`] into the names of its objects. The runs form a tree, and each path through it is a chain.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use kvorum_proto::ids::LogIndex;

use crate::catalog::{Catalog, Chain};
use crate::name::{ChainId, Position, Run};

/// Turns the folders of a backup into chains that each have one writer at a time.
pub fn split_branches(folders: Catalog) -> Catalog {
    let mut catalog = Catalog::new();
    for (id, folder) in folders {
        for (number, chain) in folder.into_branches().into_iter().enumerate() {
            let end = chain.end().unwrap_or_default();
            let branch = (number > 0).then_some(end.run.id);
            catalog.insert(ChainId { branch, ..id }, chain);
        }
    }
    catalog
}

impl Chain {
    /// The paths through the runs, the longest first. There is at least one.
    pub fn into_branches(self) -> Vec<Self> {
        let tree = RunTree::of(&self);
        let mut tips = tree.tips();
        if tips.len() <= 1 {
            return vec![self];
        }
        tips.sort_unstable_by_key(|end| Reverse(*end));
        let branch = |tip: &Position| {
            let path = tree.path_to(tip.run);
            let is_on_path = |at: &Position| path.get(&at.run.id).is_some_and(|to| at.index <= *to);
            let logs = self.logs.iter().filter(|log| is_on_path(&log.last));
            Self {
                bases: self.bases.iter().copied().filter(is_on_path).collect(),
                logs: logs.copied().collect(),
                markers: self.markers.clone(),
            }
        };
        tips.iter().map(branch).collect()
    }
}

struct RunTree {
    /// The last position of each run.
    ends: BTreeMap<u32, Position>,
    in_order: BTreeSet<(LogIndex, u32)>,
}

impl RunTree {
    fn of(chain: &Chain) -> Self {
        let mut ends = BTreeMap::new();
        for at in chain.positions() {
            let end = ends.entry(at.run.id).or_insert(at);
            *end = at.max(*end);
        }
        let in_order = ends.values().map(|end| (end.index, end.run.id)).collect();
        Self { ends, in_order }
    }

    /// The ends that no other run continues.
    fn tips(&self) -> Vec<Position> {
        let mut tips = self.ends.clone();
        for child in self.ends.values().map(|end| end.run) {
            if let Some(parent) = self.parent_of(child).filter(|it| it.index <= child.link) {
                tips.remove(&parent.run.id);
            }
        }
        tips.into_values().collect()
    }

    /// The runs that lead to `tip`, and how far each belongs to the path.
    fn path_to(&self, tip: Run) -> BTreeMap<u32, LogIndex> {
        let (mut run, mut to) = (tip, LogIndex(u64::MAX));
        let mut path = BTreeMap::new();
        // Names that were made up can form a cycle.
        while !path.contains_key(&run.id) {
            path.insert(run.id, to);
            if let Some(parent) = self.parent_of(run) {
                (run, to) = (parent.run, to.min(run.link));
            }
        }
        path
    }

    /// The end of the parent. If its objects are gone or not listed, the run before it stands in.
    fn parent_of(&self, run: Run) -> Option<Position> {
        let earlier = || {
            let mut ends = self.in_order.range(..=(run.link, u32::MAX));
            self.ends.get(&ends.rfind(|(_, id)| *id != run.id)?.1)
        };
        let parent = self.ends.get(&run.parent).or_else(earlier);
        parent.copied().filter(|_| !run.is_first())
    }
}
