//! The v2 store of a cluster that still has members of etcd 3.4 or 3.5.
//!
//! Those members keep v2 data outside the v3 keys, and all members must agree on the v3 keys. So the data waits here, and
//! follows the v2 requests in the log, until the last old member is gone. Then it is sealed and imported.

use std::collections::BTreeMap;

use bytes::Bytes;

use crate::batch::{KeyChange, V2WriteBatch};
use crate::deadlines::NodeExpiries;
use crate::node::NANOS_PER_SECOND;
use crate::tree::V2Tree;
use crate::write::V2Write;
use crate::{layout, path};

/// etcd treats an expiry before the year 2000 as an overflow and makes the node permanent.
const EXPIRY_MIN: i64 = 946_684_800 * NANOS_PER_SECOND;

/// An in-memory v2 tree, held as the v3 keys that the import will write.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LegacyStore {
    pairs: BTreeMap<Bytes, Bytes>,
    deadlines: NodeExpiries,
}

impl Default for LegacyStore {
    /// The v2 store before the first log entry.
    fn default() -> Self {
        Self::from_pairs(BTreeMap::from([(
            layout::INDEX.into(),
            layout::encode_u64(0),
        )]))
    }
}

impl LegacyStore {
    /// Rebuilds a v2 store from the output of [`pairs`](Self::pairs).
    pub fn from_pairs(pairs: BTreeMap<Bytes, Bytes>) -> Self {
        Self {
            deadlines: NodeExpiries::from_tree(&pairs),
            pairs,
        }
    }

    /// All key-value pairs of the v2 store. They can be read as a [`V2Tree`].
    pub fn pairs(&self) -> &BTreeMap<Bytes, Bytes> {
        &self.pairs
    }

    /// Whether the v2 store has keys or users.
    pub fn has_data(&self) -> bool {
        self.pairs.has_children(path::KEYS) || self.pairs.has_children(path::USERS.as_bytes())
    }

    /// Whether the store has any data or events from clients.
    pub fn has_client_data_or_events(&self) -> bool {
        self.has_data() || !self.pairs.scan(layout::EVENTS.into(), 1).is_empty()
    }

    /// Applies a client's v2 write from the Raft log. A write that fails has failed on the etcd members too.
    pub fn apply(&mut self, mut write: V2Write) {
        write.path = path::clean(&write.path).into();
        if write.expiry < EXPIRY_MIN {
            write.expiry = 0;
        }
        let mut batch = V2WriteBatch::new(&self.pairs);
        if let Some(Ok(event)) = batch.try_write(&write) {
            self.deadlines.apply_event(&event);
        }
        let changes = batch.into_changes();
        apply_key_changes(&mut self.pairs, changes);
    }

    /// Removes the nodes that have expired by `time`.
    pub fn expire(&mut self, time: i64) {
        for write in self
            .deadlines
            .writes_to_remove_expired_nodes(&self.pairs, time, usize::MAX)
        {
            self.apply(write);
        }
    }

    /// Skips the v2 indexes that etcd uses for its membership records.
    pub fn skip_indexes(&mut self, count: u64) {
        let index = layout::encode_u64(self.pairs.index() + count);
        self.pairs.insert(layout::INDEX.into(), index);
    }

    /// Freezes the store for import. `log_index` is the same on every member and identifies the import.
    pub fn seal_for_import(&mut self, log_index: u64) {
        self.pairs
            .insert(layout::IMPORT.into(), layout::encode_u64(log_index));
    }

    /// The value for [`layout::IMPORT`], once the store is sealed.
    pub fn import_id(&self) -> Option<Bytes> {
        self.pairs.value(layout::IMPORT)
    }

    /// Whether the import into `target` is complete. It writes its id first and the index last.
    pub fn is_imported(&self, target: &impl V2Tree) -> bool {
        let id = self.import_id();
        id.is_some() && target.value(layout::IMPORT) == id && target.value(layout::INDEX).is_some()
    }
}

fn apply_key_changes(pairs: &mut BTreeMap<Bytes, Bytes>, changes: Vec<KeyChange>) {
    for change in changes {
        match change {
            KeyChange::Put(key, value) => drop(pairs.insert(key, value)),
            KeyChange::Delete(key) => drop(pairs.remove(&key)),
            KeyChange::DeletePrefix(prefix) => {
                for (key, _) in V2Tree::scan(pairs, prefix, usize::MAX) {
                    pairs.remove(&key);
                }
            }
        }
    }
}

impl V2Tree for BTreeMap<Bytes, Bytes> {
    fn value(&self, key: &[u8]) -> Option<Bytes> {
        self.get(key).cloned()
    }

    fn scan(&self, prefix: Bytes, limit: usize) -> Vec<(Bytes, Bytes)> {
        let end = layout::prefix_end(&prefix);
        let pairs = self.range(prefix..end).take(limit);
        pairs
            .map(|(key, value)| (key.clone(), value.clone()))
            .collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the results and the final state of `writes` in batches of at most `size`.
    fn run_in_batches(
        mut writes: &[&V2Write],
        size: usize,
    ) -> impl PartialEq + std::fmt::Debug + use<> {
        let (mut pairs, mut results) = (BTreeMap::new(), Vec::new());
        while !writes.is_empty() {
            let mut batch = V2WriteBatch::new(&pairs);
            let done: Vec<_> = writes
                .iter()
                .take(size)
                .map_while(|write| batch.try_write(write))
                .collect();
            writes = &writes[done.len()..];
            results.extend(done);
            let changes = batch.into_changes();
            apply_key_changes(&mut pairs, changes);
        }
        (results, pairs)
    }

    #[test]
    fn batched_v2_writes_match_sequential_writes() {
        let choices = ["/1/a", "/1/a/b", "/1/a/b/c"].map(|path| {
            [
                V2Write::new("PUT", path),
                V2Write::new("POST", path),
                V2Write {
                    is_directory: true,
                    ..V2Write::new("DELETE", path)
                },
                V2Write {
                    is_recursive: true,
                    ..V2Write::new("DELETE", path)
                },
            ]
        });
        let choices = choices.as_flattened();
        let count = choices.len();
        for number in 0..count.pow(4) {
            let writes = [0, 1, 2, 3].map(|digit| &choices[number / count.pow(digit) % count]);
            assert_eq!(
                run_in_batches(&writes, 4),
                run_in_batches(&writes, 1),
                "{writes:?}"
            );
        }
    }
}
