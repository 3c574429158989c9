//! A page of watch events that caches their encodings, with and without `prev_kv`.

use bytes::Bytes;
use kvorum_storage::segment::SegmentDamage;

use crate::{EventBatch, KeyEvent, View};

use super::encode::{self, EncodedEvents};

/// The event types and fields that a watcher requested.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct EventFilter {
    pub(super) puts: bool,
    pub(super) deletes: bool,
    pub(super) prev_kv: bool,
}

impl EventFilter {
    fn matches(self, event: &KeyEvent) -> bool {
        if event.is_delete() {
            self.deletes
        } else {
            self.puts
        }
    }
}

#[derive(Debug)]
struct EventWithCachedEncodings {
    revision: i64,
    event: KeyEvent,
    plain: Option<Bytes>,
    with_previous: Option<Bytes>,
}

/// The events of revisions `from..next`, in order.
///
/// A live revision's page is shared by all watchers, a history page by all streams at that position.
#[derive(Debug)]
pub(super) struct EventPage {
    from: i64,
    next: i64,
    entries: Vec<EventWithCachedEncodings>,
}

impl EventPage {
    /// Builds a page from event batches, whose revisions must be within `from..next`.
    pub(super) fn new(from: i64, next: i64, batches: &[EventBatch]) -> Self {
        let mut entries = Vec::with_capacity(batches.iter().map(|batch| batch.events.len()).sum());
        for batch in batches {
            assert!(
                (from..next).contains(&batch.revision),
                "a batch of watch events is outside the revision range of its event page"
            );
            entries.extend(batch.events.iter().map(|event| EventWithCachedEncodings {
                revision: batch.revision,
                event: event.clone(),
                plain: None,
                with_previous: None,
            }));
        }
        Self {
            from,
            next,
            entries,
        }
    }

    pub(super) fn contains_revision(&self, revision: i64) -> bool {
        (self.from..self.next).contains(&revision)
    }

    pub(super) fn next_revision(&self) -> i64 {
        self.next
    }

    pub(super) fn len(&self) -> usize {
        self.entries.len()
    }

    pub(super) fn keys(&self) -> impl Iterator<Item = &[u8]> {
        self.entries.iter().map(|entry| entry.event.record.key())
    }

    pub(super) fn revision_at(&self, index: usize) -> i64 {
        self.entries[index].revision
    }

    /// Encodes the given events that pass the filter. Returns `None` if none do.
    ///
    /// # Errors
    ///
    /// [`SegmentDamage`] if a previous pair's segment is corrupt.
    pub(super) fn encode_events(
        &mut self,
        event_indices: &[usize],
        filter: EventFilter,
        view: &View,
    ) -> Result<Option<EncodedEvents>, SegmentDamage> {
        let mut events = Vec::with_capacity(event_indices.len());
        for index in event_indices {
            let entry = &mut self.entries[*index];
            if filter.matches(&entry.event) {
                events.push(entry.encode_cached(filter.prev_kv, view)?);
            }
        }
        Ok(EncodedEvents::concat(&events))
    }
}

impl EventWithCachedEncodings {
    fn encode_cached(&mut self, with_prev_kv: bool, view: &View) -> Result<Bytes, SegmentDamage> {
        let event = &self.event;
        // An event that creates a key has no previous pair, so its encoding is the same with and without
        // `prev_kv`.
        if !with_prev_kv || event.is_create() {
            let plain = self
                .plain
                .get_or_insert_with(|| encode::encode_event_field(event, None));
            return Ok(plain.clone());
        }
        if let Some(encoded) = &self.with_previous {
            return Ok(encoded.clone());
        }
        let encoded = encode::encode_event_field(event, view.previous_pair(event)?.as_ref());
        self.with_previous = Some(encoded.clone());
        Ok(encoded)
    }
}
