//! A sorted map for other replicated state that readers share with the writer.

use std::fmt;
use std::ops::Bound;

use crate::btree::{CowBTree, KeyRef, PackedKeys, Weighted};

/// A map from byte strings. A clone takes constant time, and a change after it copies O(log n) values.
#[derive(Clone)]
pub struct SharedMap<V>(CowBTree<PackedKeys, Unweighted<V>>);

#[derive(Clone)]
struct Unweighted<V>(V);

impl<V> Weighted for Unweighted<V> {
    const REUSES_NODES: bool = false;

    fn weight(&self) -> i64 {
        0
    }
}

impl<V: Clone> SharedMap<V> {
    /// Returns the value of `key`.
    pub fn get(&self, key: &[u8]) -> Option<&V> {
        self.0.get(key).map(|value| &value.0)
    }

    /// Returns the value of the last key at or below `key`.
    pub fn floor(&self, key: &[u8]) -> Option<&V> {
        self.0.floor(key).map(|(_, value)| &value.0)
    }

    /// Sets the value of `key`.
    pub fn insert(&mut self, key: impl AsRef<[u8]>, value: V) {
        self.0.insert(key.as_ref(), Unweighted(value));
    }

    /// Removes `key` and returns its value.
    pub fn remove(&mut self, key: &[u8]) -> Option<V> {
        self.0.remove(key).map(|value| value.0)
    }

    /// All entries, ascending.
    pub fn iter(&self) -> impl Iterator<Item = (KeyRef<'_>, &V)> {
        self.iter_from(&[])
    }

    /// The entries at and above `key`, ascending.
    pub fn iter_from<'a>(
        &'a self,
        key: &[u8],
    ) -> impl Iterator<Item = (KeyRef<'a>, &'a V)> + use<'a, V> {
        let entries = self.0.iter_ascending(Bound::Included(key));
        entries.map(|(key, value)| (key, &value.0))
    }

    /// The contents, which unlike the shape of the tree do not depend on the order of changes.
    fn contents(&self) -> impl Iterator<Item = (bytes::Bytes, &V)> {
        self.iter().map(|(key, value)| (key.to_bytes(), value))
    }
}

impl<V> Default for SharedMap<V> {
    fn default() -> Self {
        Self(CowBTree::default())
    }
}

impl<V: Clone + PartialEq> PartialEq for SharedMap<V> {
    fn eq(&self, other: &Self) -> bool {
        self.contents().eq(other.contents())
    }
}

impl<V: Clone + Eq> Eq for SharedMap<V> {}

impl<V: Clone + fmt::Debug> fmt::Debug for SharedMap<V> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_map().entries(self.contents()).finish()
    }
}
