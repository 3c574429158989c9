//! The reserved v3 keys that hold v2 data. `docs/formats/v2.md` describes them.

use bytes::Bytes;
pub use kvorum_proto::prefix_end;

use crate::path;

/// The prefix of all reserved keys. No other key sorts after them.
pub const PREFIX: &[u8] = &[0xff; 16];

/// The number of events in the v2 event history.
pub const HISTORY_EVENTS: u64 = 1000;

/// The key that holds the current v2 index.
pub const INDEX: &[u8] = &reserved_key(b'i');
/// The key prefix of v2 nodes.
pub const NODES: &[u8] = &reserved_key(b'n');
/// The key prefix of v2 events.
pub const EVENTS: &[u8] = &reserved_key(b'e');
/// The key prefix under which members queue for the next v2 write.
pub const CLAIMS: &[u8] = &reserved_key(b'c');
/// The key that identifies the latest import of v2 data. Sorts after the other reserved keys.
pub const IMPORT: &[u8] = &reserved_key(b'z');

const fn reserved_key(tag: u8) -> [u8; 17] {
    let mut key = [0xff; 17];
    key[PREFIX.len()] = tag;
    key
}

/// The v3 key of a v2 node. The double slash keeps the children of a directory next to each other.
pub fn node_key(path: &[u8]) -> Bytes {
    let (parent, name) = path::split(path);
    [NODES, parent, b"//", name].concat().into()
}

/// The inverse of [`node_key`].
pub(crate) fn path_from_key(key: &[u8]) -> Bytes {
    let (parent, name) = path::split(&key[NODES.len()..]);
    [parent, name].concat().into()
}

/// The v3 key prefix of a v2 directory's children.
pub(crate) fn children_prefix(directory: &[u8]) -> Bytes {
    [NODES, directory, b"//"].concat().into()
}

/// The v3 key prefix of all nodes below a v2 directory.
pub fn descendants_prefix(directory: &[u8]) -> Bytes {
    [NODES, directory, b"/"].concat().into()
}

/// The v3 key of a v2 event. The keys form a ring buffer, so old events need no delete.
pub(crate) fn event_key(index: u64) -> Bytes {
    let slot = (index % HISTORY_EVENTS) as u16;
    [EVENTS, &slot.to_be_bytes()].concat().into()
}

pub(crate) fn encode_u64(number: u64) -> Bytes {
    Bytes::copy_from_slice(&number.to_be_bytes())
}
