//! Reads of the tree.

use bytes::{Buf as _, Bytes};
use kvorum_mvcc::{Interval, View};
use prost::Message as _;

use crate::error::{Code, Error};
use crate::node::{Event, Node};
use crate::{layout, path};

/// The index of a new etcd member. It cannot be 0, which clients use to mean "from now on".
const FIRST_INDEX: u64 = 3;

/// Reads the tree from the reserved keys.
///
/// Official members let v3 clients overwrite these keys, so a value that does not decode counts as missing.
pub trait Tree {
    /// Returns the value of a key.
    fn value(&self, key: &[u8]) -> Option<Bytes>;

    /// Returns the first `limit` keys with a prefix, and their values.
    fn scan(&self, prefix: Bytes, limit: usize) -> Vec<(Bytes, Bytes)>;

    /// The index of the latest change.
    fn index(&self) -> u64 {
        let stored = self
            .value(layout::INDEX)
            .and_then(|value| value[..].try_into().ok());
        stored.map_or(FIRST_INDEX, u64::from_be_bytes)
    }

    /// The lowest index that the history covers.
    fn oldest_index(&self) -> u64 {
        self.index().saturating_sub(layout::HISTORY_EVENTS) + 1
    }

    /// Returns an event of the history. Indexes that etcd spent on membership changes have none.
    fn event(&self, index: u64) -> Option<Event> {
        let event = Event::decode(self.value(&layout::event(index))?).ok();
        event.filter(|event| event.index() == index)
    }

    /// Returns the node at a clean path.
    fn node(&self, path: &[u8]) -> Option<Node> {
        if path == path::KEYS {
            return Some(Node::directory(0));
        }
        Node::decode(self.value(&layout::node(path))?).ok()
    }

    /// Like [`node`](Self::node), with the error for a client.
    ///
    /// # Errors
    /// Names the topmost part of the path that is missing or is a file.
    fn find(&self, path: &[u8]) -> Result<Node, Error> {
        find_with(path, |path| self.node(path)).map_err(|error| error.at(self.index()))
    }

    /// Returns the names and nodes in a directory, sorted by name, hidden ones included.
    fn children(&self, directory: &[u8]) -> Box<dyn Iterator<Item = (Bytes, Node)>> {
        let prefix = layout::children(directory);
        let name_start = prefix.len();
        let pairs = self.scan(prefix, usize::MAX).into_iter();
        Box::new(pairs.filter_map(move |(mut key, value)| {
            key.advance(name_start);
            Some((key, Node::decode(value).ok()?))
        }))
    }

    /// Whether a directory has any child.
    fn has_children(&self, directory: &[u8]) -> bool {
        !self.scan(layout::children(directory), 1).is_empty()
    }
}

pub(crate) fn find_with(path: &[u8], node: impl Fn(&[u8]) -> Option<Node>) -> Result<Node, Error> {
    if let Some(node) = node(path) {
        return Ok(node);
    }
    for ancestor in path::ancestors(path) {
        let found = node(ancestor).ok_or_else(|| Code::KeyNotFound.about(ancestor))?;
        if !found.is_directory {
            return Err(Code::NotDirectory.about(ancestor));
        }
    }
    Err(Code::KeyNotFound.about(path))
}

impl Tree for View {
    fn value(&self, key: &[u8]) -> Option<Bytes> {
        intact(self.get(key)).map(|record| record.value_bytes())
    }

    fn scan(&self, prefix: Bytes, limit: usize) -> Vec<(Bytes, Bytes)> {
        let end = layout::end_of(&prefix);
        let interval = Interval::from_wire(prefix, end);
        let records = self.live(&interval).take(limit).map(intact);
        records
            .map(|record| (record.key_bytes(), record.value_bytes()))
            .collect()
    }
}

/// A damaged file stops the process, as it does on every other read.
fn intact<T>(read: Result<T, impl std::fmt::Display>) -> T {
    read.unwrap_or_else(|damage| panic!("cannot read v2 data: {damage}"))
}
