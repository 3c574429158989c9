//! Read access to the v2 tree.

use bytes::{Buf as _, Bytes};
use kvorum_mvcc::{Interval, View};
use prost::Message as _;

use crate::error::{Error, V2ErrorCode};
use crate::node::{V2Event, V2Node};
use crate::{layout, path};

/// The initial v2 index of a new etcd member. It cannot be 0, which clients use to mean "from now on".
const FIRST_INDEX: u64 = 3;

/// Reads the v2 tree from the reserved v3 keys.
///
/// Official members let v3 clients overwrite these keys, so a value that does not decode counts as missing.
pub trait V2Tree {
    /// Returns the value of a key.
    fn value(&self, key: &[u8]) -> Option<Bytes>;

    /// Returns the first `limit` keys with a prefix, and their values.
    fn scan(&self, prefix: Bytes, limit: usize) -> Vec<(Bytes, Bytes)>;

    /// The v2 index of the latest change.
    fn index(&self) -> u64 {
        let stored = self
            .value(layout::INDEX)
            .and_then(|value| value[..].try_into().ok());
        stored.map_or(FIRST_INDEX, u64::from_be_bytes)
    }

    /// The lowest index in the v2 event history.
    fn oldest_index(&self) -> u64 {
        self.index().saturating_sub(layout::HISTORY_EVENTS) + 1
    }

    /// Returns the v2 event at an index. Indexes that etcd used for membership changes have none.
    fn event(&self, index: u64) -> Option<V2Event> {
        let event = V2Event::decode(self.value(&layout::event_key(index))?).ok();
        event.filter(|event| event.index() == index)
    }

    /// Returns the v2 node at a normalized path.
    fn node(&self, path: &[u8]) -> Option<V2Node> {
        if path == path::KEYS {
            return Some(V2Node::directory(0));
        }
        V2Node::decode(self.value(&layout::node_key(path))?).ok()
    }

    /// Like [`node`](Self::node), but returns a v2 API error if the node is missing.
    ///
    /// # Errors
    /// Names the topmost part of the path that is missing or is a file.
    fn find(&self, path: &[u8]) -> Result<V2Node, Error> {
        find_node_with_lookup(path, |path| self.node(path))
            .map_err(|error| error.with_index(self.index()))
    }

    /// Returns the names and nodes in a directory, sorted by name, hidden ones included.
    fn children(&self, directory: &[u8]) -> Box<dyn Iterator<Item = (Bytes, V2Node)>> {
        let prefix = layout::children_prefix(directory);
        let name_start = prefix.len();
        let pairs = self.scan(prefix, usize::MAX).into_iter();
        Box::new(pairs.filter_map(move |(mut key, value)| {
            key.advance(name_start);
            Some((key, V2Node::decode(value).ok()?))
        }))
    }

    /// Whether a directory has any child.
    fn has_children(&self, directory: &[u8]) -> bool {
        !self.scan(layout::children_prefix(directory), 1).is_empty()
    }
}

pub(crate) fn find_node_with_lookup(
    path: &[u8],
    node: impl Fn(&[u8]) -> Option<V2Node>,
) -> Result<V2Node, Error> {
    if let Some(node) = node(path) {
        return Ok(node);
    }
    for ancestor in path::ancestors(path) {
        let found = node(ancestor).ok_or_else(|| V2ErrorCode::KeyNotFound.with_path(ancestor))?;
        if !found.is_directory {
            return Err(V2ErrorCode::NotDirectory.with_path(ancestor));
        }
    }
    Err(V2ErrorCode::KeyNotFound.with_path(path))
}

impl V2Tree for View {
    fn value(&self, key: &[u8]) -> Option<Bytes> {
        panic_if_corrupt(self.get(key)).map(|record| record.value_bytes())
    }

    fn scan(&self, prefix: Bytes, limit: usize) -> Vec<(Bytes, Bytes)> {
        let end = layout::prefix_end(&prefix);
        let interval = Interval::from_wire(prefix, end);
        let records = self
            .live_records(&interval)
            .take(limit)
            .map(panic_if_corrupt);
        records
            .map(|record| (record.key_bytes(), record.value_bytes()))
            .collect()
    }
}

/// Like [`V2Tree::children`], but reads only a few children ahead.
pub fn children_lazily(
    view: &View,
    directory: &[u8],
) -> impl Iterator<Item = (Bytes, V2Node)> + Send + use<> {
    const PAGE_NODES: usize = 64;
    let (view, prefix) = (view.clone(), layout::children_prefix(directory));
    let (name_start, end) = (prefix.len(), layout::prefix_end(&prefix));
    let mut start = Some(prefix);
    let pages = std::iter::from_fn(move || {
        let interval = Interval::from_wire(start.take()?, end.clone());
        let page: Vec<_> = view
            .live_records(&interval)
            .take(PAGE_NODES)
            .map(panic_if_corrupt)
            .collect();
        start = page
            .get(PAGE_NODES - 1)
            .map(|last| [&last.key_bytes()[..], &[0]].concat().into());
        Some(page)
    });
    pages.flatten().filter_map(move |record| {
        Some((
            record.key_bytes().slice(name_start..),
            V2Node::decode(record.value_bytes()).ok()?,
        ))
    })
}

/// A damaged file stops the process, as it does on every other read.
fn panic_if_corrupt<T>(read: Result<T, kvorum_mvcc::SegmentDamage>) -> T {
    read.unwrap_or_else(|damage| damage.stop_member())
}
