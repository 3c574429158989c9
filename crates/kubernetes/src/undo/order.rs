//! The order in which objects come back. The caller pauses between two phases, so that the controllers see the first.
//!
//! - A definition needs a pause before its resources. Until the API servers serve those, the garbage collector takes
//!   them for deleted, and deletes what they own.
//! - A Namespace comes after its contents. While it is absent, no controller can create a duplicate in it.
//! - The dependents of an object without owners follow it at once, before its operator can replace them.
//! - An object with owners needs a pause before its dependents. If the garbage collector sees a dependent first, it
//!   examines that object, and its cache still has the object's own owners as deleted.
//!
//! Source: Kubernetes v1.34, `pkg/controller/garbagecollector` (`attemptToDeleteItem`, `absentOwnerCache`).

use super::census::{Loss, Node};

/// Of the objects whose prerequisites are written, those of the first rank make up the next phase.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Rank {
    Ordinary,
    /// Any ordinary object may own it.
    Opaque,
    /// Its owner may be an opaque object.
    OfUnknownOwner,
    Namespace,
}

impl Loss {
    /// All selected keys, in the order of their writes.
    pub fn phases(&self) -> Vec<Vec<&[u8]>> {
        let mut remaining = Vec::from_iter(self.selected().map(|(position, _)| position));
        // Owners are usually older than their dependents, which is all that is known of opaque objects.
        remaining.sort_by_key(|it| self.nodes[*it].created);
        let mut followers = vec![Vec::new(); self.nodes.len()];
        for position in &remaining {
            for parent in self
                .prerequisites(*position)
                .filter(|it| self.needs_no_pause(*it))
            {
                followers[parent].push(*position);
            }
        }
        let (mut phases, mut phase_of) = (Vec::new(), vec![None; self.nodes.len()]);
        while !remaining.is_empty() {
            let (number, mut phase) = (phases.len(), Vec::new());
            for leader in self.next_leaders(&remaining, &phase_of) {
                for position in [leader]
                    .into_iter()
                    .chain(followers[leader].iter().copied())
                {
                    let is_seen = |it: usize| {
                        phase_of[it].is_some_and(|phase| phase < number || self.needs_no_pause(it))
                    };
                    let may_follow = self.rank(position) == Rank::Ordinary
                        && self.prerequisites(position).all(is_seen);
                    if phase_of[position].is_none() && (position == leader || may_follow) {
                        phase_of[position] = Some(number);
                        phase.push(&self.nodes[position].key[..]);
                    }
                }
            }
            remaining.retain(|it| phase_of[*it].is_none());
            phases.push(phase);
        }
        phases
    }

    fn next_leaders(&self, remaining: &[usize], phase_of: &[Option<usize>]) -> Vec<usize> {
        let is_ready = |position: &usize| {
            self.prerequisites(*position)
                .all(|it| phase_of[it].is_some())
        };
        let mut ready = Vec::from_iter(remaining.iter().copied().filter(is_ready));
        // Objects that own each other have no right order.
        let Some(first) = ready.iter().map(|it| self.rank(*it)).min() else {
            return remaining.to_vec();
        };
        ready.retain(|it| self.rank(*it) == first);
        ready
    }

    fn prerequisites(&self, position: usize) -> impl Iterator<Item = usize> {
        let Node {
            owners,
            definition,
            claim,
            ..
        } = &self.nodes[position];
        let all = owners.iter().chain(definition).chain(claim).copied();
        all.filter(|it| self.nodes[*it].is_selected)
    }

    fn needs_no_pause(&self, position: usize) -> bool {
        let node = &self.nodes[position];
        node.facts.owners.is_empty() && !self.is_definition(node)
    }

    fn rank(&self, position: usize) -> Rank {
        match &self.nodes[position] {
            node if self.is_namespace(node) => Rank::Namespace,
            node if node.facts.is_opaque() => Rank::Opaque,
            node if node.has_unknown_owner() => Rank::OfUnknownOwner,
            _ => Rank::Ordinary,
        }
    }
}
