//! A page of watch events that caches their encodings, with and without `prev_kv`.

use std::ops::RangeInclusive;

use bytes::Bytes;
use kvorum_storage::segment::SegmentDamage;

use crate::{EventBatch, KeyEvent, Revision, View};

use super::encode::{self, EncodedEvents};

/// The event types and fields that a watcher requested.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct EventFilter {
    pub(super) puts: bool,
    pub(super) deletes: bool,
    pub(super) prev_kv: bool,
}

impl EventFilter {
    pub(super) fn matches(self, event: &KeyEvent) -> bool {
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

/// The result of [`EventPage::encode_events`].
pub(super) enum PageEncoding {
    /// `None` if no event passes the filter.
    Done(Option<EncodedEvents>),
    /// The events are among these records.
    TooLarge(RangeInclusive<Revision>),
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

    /// Encodes the given events that pass the filter, unless they exceed `bytes_max`.
    ///
    /// # Errors
    ///
    /// [`SegmentDamage`] if a previous pair's segment is corrupt.
    pub(super) fn encode_events(
        &mut self,
        event_indices: &[usize],
        filter: EventFilter,
        view: &View,
        bytes_max: usize,
    ) -> Result<PageEncoding, SegmentDamage> {
        let (Some(first), Some(last)) = (event_indices.first(), event_indices.last()) else {
            return Ok(PageEncoding::Done(None));
        };
        let [first, last] =
            [first, last].map(|index| self.entries[*index].event.record.mod_revision());
        // A live revision may be compacted already, and then exists only here. It has no previous pairs either.
        let mut bytes_left = if first.main < view.compact_revision() {
            usize::MAX
        } else {
            bytes_max
        };
        let mut events = Vec::with_capacity(event_indices.len());
        for index in event_indices {
            let entry = &mut self.entries[*index];
            if !filter.matches(&entry.event) {
                continue;
            }
            let Some(encoded) = entry.encode_cached(filter.prev_kv, view, bytes_left)? else {
                return Ok(PageEncoding::TooLarge(first..=last));
            };
            bytes_left -= encoded.len();
            events.push(encoded);
        }
        Ok(PageEncoding::Done(EncodedEvents::concat(&events)))
    }
}

impl EventWithCachedEncodings {
    /// Returns `None` if the event exceeds `bytes_max`.
    fn encode_cached(
        &mut self,
        with_prev_kv: bool,
        view: &View,
        bytes_max: usize,
    ) -> Result<Option<Bytes>, SegmentDamage> {
        let event = &self.event;
        // An event that creates a key has no previous pair, so its encoding is the same with and without
        // `prev_kv`.
        let needs_previous = with_prev_kv && !event.is_create();
        let cached = match needs_previous {
            true => &mut self.with_previous,
            false => &mut self.plain,
        };
        if cached.is_none() {
            let previous = match needs_previous {
                true => view.previous_pair(event)?,
                false => None,
            };
            let previous_bytes = previous.as_ref().map(|it| it.encoded().len());
            if encode::event_field_len(event, previous_bytes) <= bytes_max {
                *cached = Some(encode::encode_event_field(event, previous.as_ref()));
            }
        }
        Ok(cached.clone().filter(|encoded| encoded.len() <= bytes_max))
    }
}
