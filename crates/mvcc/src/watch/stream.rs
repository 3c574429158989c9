//! Per-stream and per-watcher state.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use kvorum_proto::ids::Moment;

use super::page::Selection;
use super::slots::Slot;
use super::targets::Target;

/// Identifies a watch stream. The shell never reuses an ID.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct StreamId(pub u64);

impl fmt::Display for StreamId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", self.0)
    }
}

/// A number of messages and bytes: a stream's window, or the used or freed part of it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct OutputAmount {
    /// Messages.
    pub messages: usize,
    /// Bytes, excluding framing.
    pub bytes: usize,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Position {
    /// Shares the hub's cursor, so events that do not match cost nothing.
    Synced,
    /// Needs this revision next, which the hub has already passed.
    Behind(i64),
}

#[derive(Debug)]
pub(super) struct Watcher {
    pub(super) stream: Slot<Stream>,
    /// Unique within the stream.
    pub(super) id: i64,
    pub(super) target: Slot<Target>,
    pub(super) selection: Selection,
    /// A synced watcher is listed in its target, a lagging one in its stream.
    pub(super) position: Position,
    /// The first revision to deliver.
    pub(super) start: i64,
    /// No progress is reported below this revision, which matters for watchers that start in the future.
    pub(super) promise_from: i64,
    /// Large messages may be split.
    pub(super) fragment: bool,
    pub(super) notify: bool,
    /// No event was sent since the progress timer last fired.
    pub(super) idle: bool,
}

impl Watcher {
    pub(super) fn cursor(&self, live_revision: i64) -> i64 {
        match self.position {
            Position::Synced => live_revision + 1,
            Position::Behind(next) => next,
        }
    }
}

/// One stream: many watchers and the window they share.
#[derive(Debug)]
pub(super) struct Stream {
    pub(super) id: StreamId,
    pub(super) requires_leader: bool,
    /// By watch ID.
    pub(super) watchers: BTreeMap<i64, Slot<Watcher>>,
    /// Where the search for an unused watch ID starts.
    pub(super) id_next: i64,
    /// Ordered by cursor.
    pub(super) behind: BTreeSet<(i64, Slot<Watcher>)>,
    /// Time of the next progress notification. Mirrored in the hub's timers.
    pub(super) progress_at: Option<Moment>,
    window: OutputAmount,
    /// Queued, but not yet reported as sent.
    held: OutputAmount,
    flowing: bool,
}

impl Stream {
    pub(super) fn new(id: StreamId, window: OutputAmount, requires_leader: bool) -> Self {
        Self {
            id,
            requires_leader,
            watchers: BTreeMap::new(),
            id_next: 0,
            behind: BTreeSet::new(),
            progress_at: None,
            window,
            held: OutputAmount::default(),
            flowing: true,
        }
    }

    /// The window closes when full and reopens when half empty, so that history is read in large batches.
    pub(super) fn is_flowing(&self) -> bool {
        self.flowing
    }

    pub(super) fn hold(&mut self, bytes: usize) {
        self.held.messages += 1;
        self.held.bytes += bytes;
        if self.held.messages >= self.window.messages || self.held.bytes >= self.window.bytes {
            self.flowing = false;
        }
    }

    pub(super) fn let_go(&mut self, sent: OutputAmount) {
        self.held.messages = self.held.messages.saturating_sub(sent.messages);
        self.held.bytes = self.held.bytes.saturating_sub(sent.bytes);
        self.flowing |= self.held.messages <= self.window.messages / 2
            && self.held.bytes <= self.window.bytes / 2;
    }

    /// Returns `requested`, or an unused ID for 0. Returns `None` if the requested ID is taken.
    pub(super) fn choose_id(&mut self, requested: i64) -> Option<i64> {
        if requested != 0 {
            return (!self.watchers.contains_key(&requested)).then_some(requested);
        }
        while self.watchers.contains_key(&self.id_next) {
            self.id_next += 1;
        }
        self.id_next += 1;
        Some(self.id_next - 1)
    }
}
