//! The state of the store at each revision, replayed from the published changes.

use std::collections::BTreeMap;
use std::ops::Bound;

use bytes::Bytes;

use crate::history::{KeySpan, KeyValuePair, RecordedKeyChange, RunHistory};

/// The store's contents at one revision.
pub(super) struct ModelStore<'a> {
    history: &'a RunHistory,
    revision: i64,
    pairs: BTreeMap<Bytes, KeyValuePair>,
}

impl<'a> ModelStore<'a> {
    /// The empty store at revision 1.
    pub(super) fn new(history: &'a RunHistory) -> Self {
        Self {
            history,
            revision: 1,
            pairs: BTreeMap::new(),
        }
    }

    /// Moves the model store to a revision. Seeking backwards replays from the start.
    pub(super) fn seek_to_revision(&mut self, revision: i64) {
        if revision < self.revision {
            *self = Self::new(self.history);
        }
        let passed = (Bound::Excluded(self.revision), Bound::Included(revision));
        for (_, (_, changes)) in self.history.published.range(passed) {
            for change in changes {
                match change {
                    RecordedKeyChange::Put(pair) => {
                        self.pairs.insert(pair.key.clone(), pair.clone());
                    }
                    RecordedKeyChange::Delete(key) => {
                        self.pairs.remove(key);
                    }
                }
            }
        }
        self.revision = revision;
    }

    pub(super) fn get(&self, key: &[u8]) -> Option<&KeyValuePair> {
        self.pairs.get(key)
    }

    pub(super) fn all_pairs(&self) -> Vec<KeyValuePair> {
        self.pairs.values().cloned().collect()
    }

    pub(super) fn pairs_in_range(&self, keys: &KeySpan) -> Vec<KeyValuePair> {
        self.pairs
            .values()
            .filter(|pair| keys.contains(&pair.key))
            .cloned()
            .collect()
    }
}
