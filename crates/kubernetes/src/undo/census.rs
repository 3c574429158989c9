//! Links the objects of a cluster to their owners and containers, and finds those that went with a target.

use std::collections::{HashMap, HashSet};

use super::facts::{Durability, Facts};
use super::target::Target;
use crate::keys::{Root, resource_name};
use crate::resources::{DEFINITIONS_FOLDER, NAMESPACES_FOLDER};

/// The objects of a cluster at one revision, without their values.
#[derive(Debug, Default)]
pub struct Census(Vec<Node>);

/// One object. Its links are positions in the list of nodes.
#[derive(Debug)]
pub(super) struct Node {
    pub(super) key: Vec<u8>,
    pub(super) created: i64,
    pub(super) facts: Facts,
    /// Those of its owners that are known.
    pub(super) owners: Vec<usize>,
    pub(super) namespace: Option<usize>,
    pub(super) definition: Option<usize>,
    pub(super) claim: Option<usize>,
    pub(super) is_selected: bool,
}

/// A target with all that Kubernetes deletes because of it.
#[derive(Debug)]
pub struct Loss {
    pub(super) root: Root,
    pub(super) nodes: Vec<Node>,
    pub(super) target: usize,
}

impl Census {
    /// Adds an object that was created at the revision `created`.
    pub fn add(&mut self, key: &[u8], value: &[u8], created: i64) {
        self.0.push(Node {
            key: key.to_vec(),
            created,
            facts: Facts::of(value),
            owners: Vec::new(),
            namespace: None,
            definition: None,
            claim: None,
            is_selected: false,
        });
    }

    /// Returns `None` if the target is missing or terminating.
    pub fn into_loss(self, target: &Target) -> Option<Loss> {
        let (mut nodes, key) = (self.0, target.key());
        let position = nodes
            .iter()
            .position(|it| it.key == key && it.may_come_back())?;
        link(&mut nodes, target.root());
        select(&mut nodes, position);
        Some(Loss {
            root: target.root().clone(),
            nodes,
            target: position,
        })
    }
}

impl Node {
    /// The objects that must exist for this one to be of use.
    pub(super) fn containers(&self) -> impl Iterator<Item = usize> + use<> {
        [self.namespace, self.definition, self.claim]
            .into_iter()
            .flatten()
    }

    pub(super) fn has_unknown_owner(&self) -> bool {
        self.owners.len() < self.facts.owners.len()
    }

    /// An object that was terminating before the mistake was deleted on purpose.
    fn may_come_back(&self) -> bool {
        !self.facts.is_terminating && self.facts.durability != Durability::Transient
    }
}

impl Loss {
    /// The keys that a plan depends on, in order. A census of just these gives the same loss.
    ///
    /// Beside the selected objects, they are their owners and containers, and the opaque objects that they may own.
    pub fn keys(&self) -> Vec<&[u8]> {
        let namespaces = HashSet::<_>::from_iter(self.selected().map(|(_, it)| it.namespace));
        let opaque = self
            .nodes
            .iter()
            .filter(|it| it.facts.is_opaque() && namespaces.contains(&it.namespace));
        let mut keys = Vec::from_iter(opaque.map(|it| &it.key[..]));
        for (position, node) in self.selected() {
            let related = node.containers().chain(node.owners.iter().copied());
            keys.extend(related.chain([position]).map(|it| &self.nodes[it].key[..]));
        }
        keys.sort_unstable();
        keys.dedup();
        keys
    }

    /// Whether a key, or a prefix that ends with a slash, names an object to restore.
    pub fn selects(&self, name: &[u8]) -> bool {
        self.selected().any(|(_, it)| is_named_by(&it.key, name))
    }

    pub(super) fn selected(&self) -> impl Iterator<Item = (usize, &Node)> {
        self.nodes
            .iter()
            .enumerate()
            .filter(|(_, it)| it.is_selected)
    }

    pub(super) fn is_namespace(&self, node: &Node) -> bool {
        self.is_in_folder(node, NAMESPACES_FOLDER)
    }

    pub(super) fn is_definition(&self, node: &Node) -> bool {
        self.is_in_folder(node, DEFINITIONS_FOLDER)
    }

    fn is_in_folder(&self, node: &Node, folder: &str) -> bool {
        self.root
            .locate(&node.key)
            .is_some_and(|it| it.folder == folder.as_bytes())
    }
}

pub(super) fn is_named_by(key: &[u8], name: &[u8]) -> bool {
    key == name || name.ends_with(b"/") && key.starts_with(name)
}

fn link(nodes: &mut [Node], root: &Root) {
    let by_key: HashMap<_, _> = nodes
        .iter()
        .enumerate()
        .map(|(at, it)| (&it.key[..], at))
        .collect();
    let uids = nodes
        .iter()
        .enumerate()
        .filter_map(|(at, it)| Some((it.facts.uid()?, at)));
    let by_uid: HashMap<_, _> = uids.collect();
    let links = Vec::from_iter(nodes.iter().map(|node| {
        let with_uid = |uid: &String| by_uid.get(uid.as_str()).copied();
        let with_name = |folder, name: &[u8]| by_key.get(&root.key(folder, name)[..]).copied();
        let location = root.locate(&node.key);
        (
            Vec::from_iter(node.facts.owners.iter().filter_map(with_uid)),
            location.and_then(|it| with_name(NAMESPACES_FOLDER, it.namespace?)),
            location.and_then(|it| with_name(DEFINITIONS_FOLDER, &resource_name(it.folder))),
            node.facts.claim.as_ref().and_then(with_uid),
        )
    }));
    for (node, links) in nodes.iter_mut().zip(links) {
        (node.owners, node.namespace, node.definition, node.claim) = links;
    }
}

/// A custom resource may own a Namespace, and a Namespace a definition, so contents are followed like dependents.
fn select(nodes: &mut [Node], target: usize) {
    let mut dependents = vec![Vec::new(); nodes.len()];
    for (position, node) in nodes
        .iter()
        .enumerate()
        .filter(|(_, it)| it.may_come_back())
    {
        for parent in node.containers().chain(node.owners.iter().copied()) {
            dependents[parent].push(position);
        }
    }
    let mut pending = vec![target];
    while let Some(position) = pending.pop() {
        nodes[position].is_selected = true;
        pending.append(&mut dependents[position]);
    }
}
