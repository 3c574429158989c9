//! Per-stream and per-watcher state.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use kvorum_proto::ids::Moment;

use super::page::EventFilter;
use super::slab::SlabKey;
use super::targets::WatchTarget;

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
pub struct MessagesAndBytes {
    /// Number of watch responses.
    pub messages: usize,
    /// Total size of the responses, excluding framing.
    pub bytes: usize,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum WatcherCursor {
    /// The watcher is up to date and shares the hub's cursor, so events that it does not match cost nothing.
    Synced,
    /// The watcher is behind: it needs this revision next, which the hub has already passed.
    Lagging(i64),
}

#[derive(Debug)]
pub(super) struct WatcherState {
    pub(super) stream: SlabKey<HubStream>,
    /// The watch ID, unique within the stream.
    pub(super) id: i64,
    pub(super) target: SlabKey<WatchTarget>,
    pub(super) selection: EventFilter,
    /// Whether the watcher is synced or lagging. A synced one is listed with its key range, a lagging one
    /// with its stream.
    pub(super) position: WatcherCursor,
    /// The first revision to deliver to the watcher.
    pub(super) start: i64,
    /// No progress is reported below this revision, which matters for watchers that start in the future.
    pub(super) min_progress_revision: i64,
    /// Whether large watch responses may be split into fragments.
    pub(super) fragment: bool,
    pub(super) progress_notify: bool,
    /// No event was sent since the progress timer last fired.
    pub(super) idle: bool,
}

impl WatcherState {
    pub(super) fn next_revision(&self, live_revision: i64) -> i64 {
        match self.position {
            WatcherCursor::Synced => live_revision + 1,
            WatcherCursor::Lagging(next) => next,
        }
    }
}

/// One watch stream: its watchers and the flow control window that they share.
#[derive(Debug)]
pub(super) struct HubStream {
    pub(super) id: StreamId,
    pub(super) requires_leader: bool,
    /// The stream's watchers by watch ID.
    pub(super) watchers: BTreeMap<i64, SlabKey<WatcherState>>,
    /// Where the search for an unused watch ID starts.
    pub(super) next_watch_id: i64,
    /// The watchers that are behind, ordered by their next revision.
    pub(super) lagging: BTreeSet<(i64, SlabKey<WatcherState>)>,
    /// Time of the next progress notification. Mirrored in the hub's timers.
    pub(super) progress_at: Option<Moment>,
    window: MessagesAndBytes,
    /// Responses that are queued but not yet reported as sent.
    unsent: MessagesAndBytes,
    window_open: bool,
}

impl HubStream {
    pub(super) fn new(id: StreamId, window: MessagesAndBytes, requires_leader: bool) -> Self {
        Self {
            id,
            requires_leader,
            watchers: BTreeMap::new(),
            next_watch_id: 0,
            lagging: BTreeSet::new(),
            progress_at: None,
            window,
            unsent: MessagesAndBytes::default(),
            window_open: true,
        }
    }

    /// The flow control window closes when full and reopens when half empty, so that history is read in large
    /// batches.
    pub(super) fn is_window_open(&self) -> bool {
        self.window_open
    }

    pub(super) fn consume_window(&mut self, bytes: usize) {
        self.unsent.messages += 1;
        self.unsent.bytes += bytes;
        if self.unsent.messages >= self.window.messages || self.unsent.bytes >= self.window.bytes {
            self.window_open = false;
        }
    }

    pub(super) fn close_window(&mut self) {
        self.window_open = false;
    }

    pub(super) fn free_window(&mut self, sent: MessagesAndBytes) {
        self.unsent.messages = self.unsent.messages.saturating_sub(sent.messages);
        self.unsent.bytes = self.unsent.bytes.saturating_sub(sent.bytes);
        self.window_open |= self.unsent.messages <= self.window.messages / 2
            && self.unsent.bytes <= self.window.bytes / 2;
    }

    /// Returns `requested`, or an unused ID for 0. Returns `None` if the requested ID is taken.
    pub(super) fn allocate_watch_id(&mut self, requested: i64) -> Option<i64> {
        if requested != 0 {
            return (!self.watchers.contains_key(&requested)).then_some(requested);
        }
        while self.watchers.contains_key(&self.next_watch_id) {
            self.next_watch_id += 1;
        }
        self.next_watch_id += 1;
        Some(self.next_watch_id - 1)
    }
}
