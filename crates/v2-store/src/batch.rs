//! Executes v2 writes in batches.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use prost::Message as _;

use crate::error::{Error, V2ErrorCode};
use crate::node::{Action, V2Event, V2Node};
use crate::tree::{V2Tree, find_node_with_lookup};
use crate::write::V2Write;
use crate::{layout, path};

/// A batch takes no more writes once it has this many events, or bytes.
const EVENTS_MAX: usize = 500;
const BYTES_MAX: usize = 1 << 20;
const _: () = assert!(EVENTS_MAX as u64 <= layout::HISTORY_EVENTS);

/// A change to the reserved v3 keys that hold the v2 data.
#[derive(Debug)]
pub enum KeyChange {
    /// Sets a key to a value.
    Put(Bytes, Bytes),
    /// Deletes a key.
    Delete(Bytes),
    /// Deletes all keys with a prefix.
    DeletePrefix(Bytes),
}

/// A batch of v2 writes on top of a tree. Each write sees the earlier ones.
///
/// Invariant: no changed node is below a removed directory. So the batch changes no key twice.
pub struct V2WriteBatch<'a, T> {
    tree: &'a T,
    index: u64,
    /// Changed v2 nodes by key; `None` if removed.
    nodes: BTreeMap<Bytes, Option<V2Node>>,
    removed_directories: BTreeSet<Bytes>,
    events: Vec<KeyChange>,
    bytes: usize,
}

impl<'a, T: V2Tree> V2WriteBatch<'a, T> {
    /// Creates an empty batch of v2 writes.
    pub fn new(tree: &'a T) -> Self {
        Self {
            tree,
            index: tree.index(),
            nodes: BTreeMap::new(),
            removed_directories: BTreeSet::new(),
            events: Vec::new(),
            bytes: 0,
        }
    }

    /// Runs a v2 write whose path is normalized. Returns `None` if it has to wait for the next batch, which
    /// never happens to the first write.
    pub fn try_write(&mut self, write: &V2Write) -> Option<Result<V2Event, Error>> {
        self.can_add_write_to_batch(write).then(|| {
            self.execute_write(write)
                .map_err(|error| error.with_index(self.index))
        })
    }

    /// Returns the keys to change; none if all writes failed. Events are in the order of their indexes.
    pub fn into_changes(self) -> Vec<KeyChange> {
        let mut changes = self.events;
        if changes.is_empty() {
            return changes;
        }
        changes.push(KeyChange::Put(
            layout::INDEX.into(),
            layout::encode_u64(self.index),
        ));
        changes.extend(self.nodes.into_iter().map(|(key, node)| match node {
            Some(node) => KeyChange::Put(key, node.encode_to_vec().into()),
            None => KeyChange::Delete(key),
        }));
        let directories = self.removed_directories.iter();
        changes.extend(
            directories.map(|path| KeyChange::DeletePrefix(layout::descendants_prefix(path))),
        );
        changes
    }

    fn can_add_write_to_batch(&self, write: &V2Write) -> bool {
        let is_full = self.events.len() >= EVENTS_MAX || self.bytes >= BYTES_MAX;
        let mut directories = path::ancestors(&write.path).chain([&write.path[..]]);
        if is_full || directories.any(|path| self.removed_directories.contains(path)) {
            return false;
        }
        if !write.action().removes_node() {
            return true;
        }
        let below = layout::descendants_prefix(&write.path);
        let end = layout::prefix_end(&below);
        self.nodes.range(below..end).next().is_none()
    }

    fn execute_write(&mut self, write: &V2Write) -> Result<V2Event, Error> {
        let (action, index) = (write.action(), self.index + 1);
        let path: Bytes = match write.method.as_str() {
            "POST" => path::join(&write.path, format!("{index:020}").as_bytes()).into(),
            _ => write.path.clone(),
        };
        if path == path::KEYS && action != Action::CompareAndDelete {
            return Err(V2ErrorCode::RootReadOnly.with_cause("/"));
        }
        let is_refresh = write.is_refresh && action != Action::Create && !action.removes_node();
        let creates = matches!(action, Action::Set | Action::Create);
        let previous = match find_node_with_lookup(&path, |path| self.node(path)) {
            Err(error) if error.code == V2ErrorCode::KeyNotFound && creates && !is_refresh => None,
            found => Some(found?),
        };
        let mut node = V2Node {
            created: index,
            modified: index,
            expiry: write.expiry,
            is_directory: write.is_directory,
            value: Some(write.value.clone()),
        };
        if let Some(previous) = &previous {
            self.check_against_existing_node(write, &path, previous)?;
            if is_refresh {
                node.value.clone_from(&previous.value);
            }
            if !creates {
                node.created = previous.created;
                node.is_directory = previous.is_directory;
            }
        }
        if action.removes_node() {
            node.expiry = 0;
        }
        if action.removes_node() || node.is_directory {
            node.value = None;
        }
        let event = V2Event {
            action: action.into(),
            path,
            node,
            previous,
            is_refresh,
            time: write.time,
        };
        self.apply_event_and_add_to_history(&event);
        Ok(event)
    }

    fn check_against_existing_node(
        &self,
        write: &V2Write,
        path: &[u8],
        node: &V2Node,
    ) -> Result<(), Error> {
        let code = match (write.action(), node.is_directory) {
            (Action::Create, _) => V2ErrorCode::NodeExists,
            (Action::Expire, _) if (1..=write.time).contains(&node.expiry) => return Ok(()),
            (Action::Expire, _) => V2ErrorCode::CompareFailed,
            (_, false) => return check_prev_value_and_index(write, node),
            (Action::Update, true) if write.value.is_empty() => return Ok(()),
            (Action::Delete, true) if write.is_recursive => return Ok(()),
            (Action::Delete, true) if write.is_directory => {
                if !self.tree.has_children(path) {
                    return Ok(());
                }
                V2ErrorCode::DirectoryNotEmpty
            }
            (_, true) => V2ErrorCode::NotFile,
        };
        Err(code.with_path(path))
    }

    fn apply_event_and_add_to_history(&mut self, event: &V2Event) {
        self.index = event.index();
        if event.previous.is_none() {
            for ancestor in path::ancestors(&event.path) {
                if self.node(ancestor).is_none() {
                    self.set_node(ancestor, Some(V2Node::directory(self.index)));
                }
            }
        }
        let mut node = event.node.clone();
        if node.is_directory {
            // In etcd, a new TTL does not change the stored index of a directory.
            node.modified = node.created;
        }
        self.set_node(
            &event.path,
            (!event.action().removes_node()).then_some(node),
        );
        if event.removes_directory() {
            self.removed_directories.insert(event.path.clone());
        }
        let encoded = event.encode_to_vec();
        self.bytes += encoded.len();
        self.events.push(KeyChange::Put(
            layout::event_key(self.index),
            encoded.into(),
        ));
    }

    fn node(&self, path: &[u8]) -> Option<V2Node> {
        match self.nodes.get(&layout::node_key(path)) {
            Some(changed) => changed.clone(),
            None => self.tree.node(path),
        }
    }

    fn set_node(&mut self, path: &[u8], node: Option<V2Node>) {
        let key = layout::node_key(path);
        self.bytes += key.len() + node.as_ref().map_or(0, V2Node::encoded_len);
        self.nodes.insert(key, node);
    }
}

fn check_prev_value_and_index(write: &V2Write, file: &V2Node) -> Result<(), Error> {
    let mut failures = Vec::new();
    let value = file.value.as_deref().unwrap_or_default();
    if !write.previous_value.is_empty() && write.previous_value != value {
        failures.push([b"[".as_slice(), &write.previous_value, b" != ", value, b"]"].concat());
    }
    if write.previous_index != 0 && write.previous_index != file.modified {
        failures.push(format!("[{} != {}]", write.previous_index, file.modified).into_bytes());
    }
    if failures.is_empty() {
        return Ok(());
    }
    Err(V2ErrorCode::CompareFailed.with_cause(failures.join(&b' ')))
}
