//! The v2 nodes that have a TTL, ordered by expiry.

use std::collections::BTreeSet;

use bytes::Bytes;
use prost::Message as _;

use crate::layout;
use crate::node::{V2Event, V2Node};
use crate::tree::V2Tree;
use crate::write::V2Write;

/// Expiry times and paths. Entries of nodes that were removed with their directory stay until they are due.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct NodeExpiries(BTreeSet<(i64, Bytes)>);

impl NodeExpiries {
    /// Collects the expiry times of all nodes in a tree.
    pub fn from_tree(tree: &impl V2Tree) -> Self {
        let pairs = tree.scan(layout::NODES.into(), usize::MAX).into_iter();
        let deadlines = pairs.filter_map(|(key, value)| {
            let expiry = V2Node::decode(value).ok()?.expiry;
            (expiry != 0).then(|| (expiry, layout::path_from_key(&key)))
        });
        Self(deadlines.collect())
    }

    /// Updates the expiry times of v2 nodes after an event.
    pub fn apply_event(&mut self, event: &V2Event) {
        if let Some(previous) = &event.previous {
            self.0.remove(&(previous.expiry, event.path.clone()));
        }
        if event.node.expiry != 0 {
            // Copy the path, so that the entry does not keep the whole event in memory.
            self.0
                .insert((event.node.expiry, Bytes::copy_from_slice(&event.path)));
        }
    }

    /// Returns up to `limit` writes that remove the nodes due at `time`, oldest first. `tree` must contain all observed
    /// events.
    pub fn writes_to_remove_expired_nodes(
        &mut self,
        tree: &impl V2Tree,
        time: i64,
        limit: usize,
    ) -> Vec<V2Write> {
        let (mut writes, mut stale) = (Vec::new(), Vec::new());
        for (expiry, path) in &self.0 {
            if *expiry > time || writes.len() == limit {
                break;
            }
            if tree.node(path).is_some_and(|node| node.expiry == *expiry) {
                writes.push(V2Write {
                    time,
                    ..V2Write::new("SYNC", path.clone())
                });
            } else {
                stale.push((*expiry, path.clone()));
            }
        }
        for entry in stale {
            self.0.remove(&entry);
        }
        writes
    }
}
