//! Watches: delivers each change to every matching watcher, exactly once and in order.
//!
//! # Design
//!
//! A **watcher** is a cursor into the store's history, not a queue. The hub has its own cursor, the **live**
//! revision: the newest one delivered to synced watchers.
//!
//! - A **synced** watcher has seen everything up to the live revision and shares the hub's cursor. A new
//!   revision touches only the watchers that match its keys.
//! - A watcher is **lagging** if it starts in the past or an event found its stream's window full. It then
//!   has its own cursor, and [`WatchHub::catch_up`] serves it from the history until it is synced.
//!
//! A slow client therefore costs only its cursors and delays nobody.
//!
//! Each stream has a window that limits its unsent messages and bytes. The shell reports sent messages with
//! [`WatchHubInput::WindowFreed`].
//!
//! Watchers of the same keys share a **target**. Events are matched against targets: single keys in a map,
//! ranges in an interval tree. An event is encoded at most twice, with and without its previous pair.
//! Watchers that receive the same events share one response body. A large one is encoded only while it is sent
//! ([`DeferredEvents`]).
//!
//! # Example
//!
//! The store is at revision 7, compacted at 4. Watcher 0 watches `a` from revision 5 and so starts lagging.
//! Watcher 1 watches `a`..`c` from now on and is synced. Revision 8 puts `b`, which is sent to watcher 1.
//! `catch_up` reads revisions 5 to 8 and sends watcher 0 all changes of `a` in one response, after which it
//! is synced. A watcher from revision 3 would be canceled with `compact_revision` 4.
//!
//! # Invariants
//!
//! - A watcher is either in its target's synced set or, under its cursor, in its stream's lagging set.
//! - A lagging watcher's cursor is at most the live revision.
//! - Exactly the matching events before a watcher's cursor have been queued. Progress notifications rely on
//!   this: they use the same queue and are sent only for synced watchers.
//! - A stream is ready if and only if it has an open window and a lagging watcher.
//!
//! A watcher canceled by compaction is removed immediately. etcd keeps its ID reserved, and sends no progress
//! notifications on the stream, until the client cancels it.
//!
//! Source: etcd v3.7.1, `server/storage/mvcc/watchable_store.go` and
//! `server/etcdserver/api/v3rpc/watch.go`.

mod body;
mod catch_up;
mod deferred;
mod encode;
mod hub;
mod interface;
mod interval_tree;
mod invariants;
mod live;
mod page;
mod progress;
mod slab;
mod stream;
mod targets;

#[cfg(test)]
mod tests;

pub use deferred::DeferredEvents;
pub use hub::{FRAGMENT_OVERHEAD_BYTES, WatchHub};
pub use interface::{
    EncodedWatchResponse, PROGRESS_INTERVAL_DEFAULT, PROGRESS_INTERVAL_MIN, WatchHubConfig,
    WatchHubInput, WatchHubOutput, WatchHubStats, WatchResponseKind,
};
pub use stream::{MessagesAndBytes, StreamId};

/// Maps a number to a pseudo-random one, deterministically and without collisions.
const fn splitmix64(number: u64) -> u64 {
    let mut mixed = number.wrapping_mul(0x9e37_79b9_7f4a_7c15);
    mixed = (mixed ^ (mixed >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    mixed ^ (mixed >> 31)
}
