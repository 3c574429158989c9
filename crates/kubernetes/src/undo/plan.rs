//! Decides what happens to each object of a loss.

use std::collections::BTreeSet;

use super::addresses::is_service;
use super::census::{Loss, Node, is_named_by};
use super::facts::{Durability, Facts};
use super::present::Present;

/// What an undo would do now. All objects are named by their keys.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Plan<'a> {
    /// The objects to write. Each is absent, or is terminating with the same UID.
    pub restores: BTreeSet<&'a [u8]>,
    /// The terminating Namespaces among them. Their keys are removed first, which stops their controller.
    pub stuck: Vec<&'a [u8]>,
    /// The objects that still exist, or exist again.
    pub kept: BTreeSet<&'a [u8]>,
    /// Those of the kept objects that a controller has made anew.
    pub replaced: BTreeSet<&'a [u8]>,
    /// The objects that stay lost, each with the missing one that it needs, or with itself if the user has excluded it.
    pub left_out: Vec<(&'a [u8], &'a [u8])>,
    /// Nothing may be written unless this is empty.
    pub conflicts: Vec<(&'a [u8], Conflict)>,
    /// What the user should know, in the order of [`Caveat`].
    pub caveats: Vec<(Caveat, &'a [u8])>,
}

/// Why an object cannot come back.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Conflict {
    /// Another object has its name.
    Name,
    /// An older object has its name. So that one has been restored, and this one had only taken its place.
    Original,
    /// Another Service has one of its addresses.
    Address {
        /// Such as `node port 30080`.
        address: String,
        /// The key of that Service.
        holder: Vec<u8>,
    },
    /// It is a claim, and the volume with this key is bound to another one.
    Volume(Vec<u8>),
    /// It is an opaque Namespace or definition that has changed, so it may be terminating or another one.
    Opaque,
    /// It is the target, and the object with this key, which it needs, is gone.
    Needs(Vec<u8>),
}

/// What an undo cannot promise for an object.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Caveat {
    /// The volume was deleted, and its disk may be gone.
    Volume,
    /// The Service's load balancer was deleted, and a new one may get another address.
    LoadBalancer,
    /// The Service or another one is opaque, so its addresses may be in use.
    UncheckedAddress,
    /// Its controller runs, and may make a new one before this one is written.
    Replaceable,
    /// It is copied without knowing its owners, or whether it was terminating.
    Opaque,
    /// It is opaque and gone, and may have belonged to a selected object. It is not restored.
    Unselected,
}

#[derive(Clone, PartialEq)]
enum Fate {
    Restore,
    Keep,
    Replaced,
    /// It needs the node at this position.
    LeaveOut(usize),
    Refuse(Conflict),
    /// It is not selected, and is missing or terminating.
    Gone,
}

impl Loss {
    /// Plans to restore all selected objects but the `excluded` ones, which are given as for [`Loss::selects`].
    pub fn plan(&self, present: &Present, excluded: &[Vec<u8>]) -> Plan<'_> {
        let mut fates = Vec::from_iter(self.nodes.iter().enumerate().map(|(position, node)| {
            match self.fate_alone(node, present.objects.get(&node.key)) {
                Fate::Restore | Fate::Refuse(_)
                    if excluded.iter().any(|it| is_named_by(&node.key, it)) =>
                {
                    Fate::LeaveOut(position)
                }
                fate => fate,
            }
        }));
        self.leave_out_orphans(&mut fates, present);
        let mut plan = Plan::default();
        // All that is wrong inside a target follows from what is wrong with the target.
        let refusal = match &fates[self.target] {
            Fate::Refuse(conflict) => Some(conflict.clone()),
            Fate::LeaveOut(needed) => Some(Conflict::Needs(self.nodes[*needed].key.clone())),
            _ => None,
        };
        if let Some(conflict) = refusal {
            plan.conflicts
                .push((&self.nodes[self.target].key, conflict));
            return plan;
        }
        for (node, fate) in self.nodes.iter().zip(&fates) {
            let key = &node.key[..];
            match fate {
                // If its namespace is gone, that explains the loss.
                Fate::Gone
                    if node.facts.is_opaque()
                        && node.namespace.is_none_or(|it| fates[it] != Fate::Gone) =>
                {
                    plan.caveats.push((Caveat::Unselected, key));
                }
                Fate::Gone => {}
                _ if !node.is_selected => {}
                Fate::Restore => self.add_restore(&mut plan, node, present, &fates),
                Fate::Keep | Fate::Replaced => {
                    plan.kept.insert(key);
                    plan.replaced
                        .extend((*fate == Fate::Replaced).then_some(key));
                }
                Fate::LeaveOut(needed) => plan.left_out.push((key, &self.nodes[*needed].key)),
                Fate::Refuse(conflict) => plan.conflicts.push((key, conflict.clone())),
            }
            if let Some(claim) = node.claim.filter(|it| fates[*it] == Fate::Restore)
                && let Some(volume) = present.objects.get(key)
                && volume.claim.is_some()
                && volume.claim != node.facts.claim
            {
                plan.conflicts
                    .push((&self.nodes[claim].key, Conflict::Volume(key.to_vec())));
            }
        }
        plan.caveats.sort();
        plan
    }

    /// The fate of an object, whatever happens to the others.
    fn fate_alone(&self, node: &Node, now: Option<&Facts>) -> Fate {
        let Some(now) = now else {
            return if node.is_selected {
                Fate::Restore
            } else {
                Fate::Gone
            };
        };
        let (old, is_same) = (&node.facts, now.identity == node.facts.identity);
        let is_container = self.is_namespace(node) || self.is_definition(node);
        match (is_same, now.is_terminating) {
            (_, true) if !node.is_selected => Fate::Gone,
            _ if !node.is_selected => Fate::Keep,
            (true, true) => Fate::Restore,
            (true, false) => Fate::Keep,
            _ if old.is_opaque() || now.is_opaque() => match is_container {
                true => Fate::Refuse(Conflict::Opaque),
                false => Fate::Keep,
            },
            (false, false)
                if old.durability == Durability::Replaceable && now.owners == old.owners =>
            {
                Fate::Replaced
            }
            // An administrator may have made a new volume for the old disk. Asking to delete it could destroy the disk.
            (false, false) if old.claim.is_some() => Fate::Replaced,
            (false, false) if is_container && now.created_at < old.created_at => {
                Fate::Refuse(Conflict::Original)
            }
            (false, _) => Fate::Refuse(Conflict::Name),
        }
    }

    /// Kubernetes would delete an object whose owners are all gone, and not show one whose container is.
    fn leave_out_orphans(&self, fates: &mut [Fate], present: &Present) {
        loop {
            let is_missing =
                |position: &usize| matches!(fates[*position], Fate::Gone | Fate::LeaveOut(_));
            // A container may be a new one with the old name, but an owner is known by its UID.
            let is_lost_owner = |position: &usize| {
                let owner = &self.nodes[*position];
                let uid = present.objects.get(&owner.key).and_then(Facts::uid);
                is_missing(position) || uid.is_some_and(|it| Some(it) != owner.facts.uid())
            };
            let needed_by = |node: &Node| {
                let is_orphan = !node.has_unknown_owner() && node.owners.iter().all(is_lost_owner);
                let owner = node.owners.first().copied().filter(|_| is_orphan);
                node.containers().find(is_missing).or(owner)
            };
            let pending = self
                .selected()
                .filter(|(at, _)| fates[*at] == Fate::Restore);
            let orphans =
                Vec::from_iter(pending.filter_map(|(at, node)| Some((at, needed_by(node)?))));
            if orphans.is_empty() {
                return;
            }
            for (position, needed) in orphans {
                // The user has to act on the first cause.
                fates[position] = match fates[needed] {
                    Fate::LeaveOut(cause) => Fate::LeaveOut(cause),
                    _ => Fate::LeaveOut(needed),
                };
            }
        }
    }

    fn add_restore<'a>(
        &self,
        plan: &mut Plan<'a>,
        node: &'a Node,
        present: &Present,
        fates: &[Fate],
    ) {
        let (key, facts) = (&node.key[..], &node.facts);
        plan.restores.insert(key);
        if self.is_namespace(node) && present.objects.contains_key(key) {
            plan.stuck.push(key);
        }
        for address in &facts.addresses {
            if let Some(holder) = present.addresses.rival(address, |it| it == key) {
                let (address, holder) = (address.to_string(), holder.to_vec());
                plan.conflicts
                    .push((key, Conflict::Address { address, holder }));
            }
        }
        let is_unchecked = facts.is_opaque()
            || present.addresses.has_opaque_service && !facts.addresses.is_empty();
        let has_live_namespace = node.namespace.is_some_and(|it| fates[it] == Fate::Keep);
        let caveats = [
            (Caveat::Volume, facts.claim.is_some()),
            (Caveat::LoadBalancer, facts.has_load_balancer),
            (
                Caveat::UncheckedAddress,
                is_unchecked && is_service(&self.root, key),
            ),
            (
                Caveat::Replaceable,
                has_live_namespace && facts.durability == Durability::Replaceable,
            ),
            (Caveat::Opaque, facts.is_opaque()),
        ];
        let applying = caveats.into_iter().filter(|(_, applies)| *applies);
        plan.caveats
            .extend(applying.map(|(caveat, _)| (caveat, key)));
    }
}
