//! The reserved v3 keys. `docs/formats/v2.md` describes them.

use bytes::Bytes;

use crate::path;

/// The prefix of all reserved keys. No other key sorts after them.
pub const PREFIX: &[u8] = &[0xff; 16];

/// How many events are kept.
pub const HISTORY_EVENTS: u64 = 1000;

/// Holds the current index.
pub const INDEX: &[u8] = &tagged(b'i');
/// The prefix of nodes.
pub const NODES: &[u8] = &tagged(b'n');
/// The prefix of events.
pub const EVENTS: &[u8] = &tagged(b'e');
/// The prefix of members' claims to the next write.
pub const CLAIMS: &[u8] = &tagged(b'c');
/// Identifies the latest import. Sorts after the other reserved keys.
pub const IMPORT: &[u8] = &tagged(b'z');

const fn tagged(tag: u8) -> [u8; 17] {
    let mut key = [0xff; 17];
    key[PREFIX.len()] = tag;
    key
}

/// The key of a node. The double slash keeps the children of a directory next to each other.
pub fn node(path: &[u8]) -> Bytes {
    let (parent, name) = path::split(path);
    [NODES, parent, b"//", name].concat().into()
}

/// The inverse of [`node`].
pub(crate) fn path_of(key: &[u8]) -> Bytes {
    let (parent, name) = path::split(&key[NODES.len()..]);
    [parent, name].concat().into()
}

/// The prefix of a directory's children.
pub(crate) fn children(directory: &[u8]) -> Bytes {
    [NODES, directory, b"//"].concat().into()
}

/// The prefix of all nodes below a directory.
pub fn descendants(directory: &[u8]) -> Bytes {
    [NODES, directory, b"/"].concat().into()
}

/// The key of an event. The keys form a ring, so old events need no delete.
pub(crate) fn event(index: u64) -> Bytes {
    let slot = (index % HISTORY_EVENTS) as u16;
    [EVENTS, &slot.to_be_bytes()].concat().into()
}

/// The exclusive range end for a prefix from this module. These all end in ASCII, so the increment cannot
/// overflow.
pub fn end_of(prefix: &[u8]) -> Bytes {
    let mut end = prefix.to_vec();
    if let Some(last) = end.last_mut() {
        *last += 1;
    }
    end.into()
}

pub(crate) fn number(number: u64) -> Bytes {
    Bytes::copy_from_slice(&number.to_be_bytes())
}
