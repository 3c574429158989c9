//! Chooses between encoding a response's events at once and while it is sent, and queues the response.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;
use std::sync::Arc;

use bytes::Bytes;
use kvorum_storage::segment::SegmentDamage;
use prost::Message as _;

use super::deferred::{DeferredEvents, EventSelection};
use super::encode::{self, EncodedEvents, FRAGMENT_FLAG_BYTES};
use super::hub::WatchHub;
use super::interface::WatchResponseKind;
use super::page::{EventFilter, EventPage, PageEncoding};
use super::slab::SlabKey;
use super::stream::WatcherState;
use super::targets::{IntervalIndex, WatchTarget};
use crate::{BATCH_EVENTS_MAX, Revision, View};

/// When events are deferred. Tests make these tiny.
#[derive(Clone, Copy, Debug)]
pub(super) struct DeferralLimits {
    /// A revision with more events is *large*: it is scanned in the history, and never held in a page.
    pub(super) revision_events_max: usize,
    /// Events up to this size are always encoded at once, because a view may keep more memory alive.
    pub(super) bytes_min: usize,
    /// Events above this size are never encoded at once. A full page of history stays below it.
    pub(super) bytes_max: usize,
}

impl Default for DeferralLimits {
    fn default() -> Self {
        Self {
            revision_events_max: BATCH_EVENTS_MAX,
            bytes_min: 16 << 10,
            bytes_max: 4 << 20,
        }
    }
}

/// The events that match one target.
pub(super) enum MatchedEvents<'a> {
    /// These entries of a page.
    InPage(&'a mut EventPage, &'a [usize]),
    /// Some of these records of a large revision.
    Among(RangeInclusive<Revision>),
}

/// The events of a response, shared by the watchers that receive the same ones.
#[expect(
    clippy::large_enum_variant,
    reason = "the large variant is the usual one"
)]
pub(super) enum EventBody {
    Encoded(EncodedEvents),
    Deferred(Arc<DeferredEvents>),
}

/// The first and last record of a large revision that match each target.
pub(super) type MatchedRecords<T> = BTreeMap<T, RangeInclusive<Revision>>;

/// Scans a large revision, which must not be compacted. Also returns its number of records.
pub(super) fn match_large_revision<T: Copy + Ord>(
    view: &View,
    revision: i64,
    targets: &IntervalIndex<T>,
) -> Result<(MatchedRecords<T>, usize), SegmentDamage> {
    let (mut matched, mut scanned) = (MatchedRecords::new(), 0);
    for record in view.records_from(Revision::start_of(revision)) {
        let record = record?;
        let at = record.mod_revision();
        if at.main != revision {
            break;
        }
        scanned += 1;
        targets.for_each_containing(record.key(), |target| {
            let records = matched.entry(target).or_insert(at..=at);
            *records = *records.start()..=at;
        });
    }
    Ok((matched, scanned))
}

impl WatchHub {
    /// Says how many bytes of events may be encoded until the next call. Further large responses are deferred.
    pub fn set_memory_left(&mut self, bytes: usize) {
        self.memory_left = bytes;
    }

    /// Returns `None` if no event passes the filter.
    pub(super) fn prepare_events(
        &mut self,
        matched: &mut MatchedEvents<'_>,
        target: SlabKey<WatchTarget>,
        filter: EventFilter,
    ) -> Result<Option<EventBody>, SegmentDamage> {
        let bytes_max = self
            .memory_left
            .clamp(self.deferral.bytes_min, self.deferral.bytes_max);
        let records = match matched {
            MatchedEvents::InPage(page, indices) => {
                match page.encode_events(indices, filter, &self.view, bytes_max)? {
                    PageEncoding::Done(events) => return Ok(self.count_encoded(events)),
                    PageEncoding::TooLarge(records) => records,
                }
            }
            MatchedEvents::Among(records) => records.clone(),
        };
        let selection = EventSelection {
            view: self.view.clone(),
            keys: self.targets[target].interval.clone(),
            filter,
            records,
        };
        Ok(match selection.measure(usize::MAX)?.pop() {
            Some(small) if small.bytes <= self.deferral.bytes_min => {
                self.count_encoded(small.selection.encode_now()?)
            }
            large => large.map(|it| EventBody::Deferred(Arc::new(it))),
        })
    }

    fn count_encoded(&mut self, events: Option<EncodedEvents>) -> Option<EventBody> {
        let events = events?;
        self.memory_left = self.memory_left.saturating_sub(events.len());
        Some(EventBody::Encoded(events))
    }

    /// Sends events to a watcher, fragmenting a large response if the watcher allows it.
    pub(super) fn send_events(
        &mut self,
        slot: SlabKey<WatcherState>,
        body: &mut EventBody,
    ) -> Result<(), SegmentDamage> {
        self.watchers[slot].idle = false;
        let WatcherState {
            stream,
            id,
            fragment,
            ..
        } = self.watchers[slot];
        let (kind, limit) = (WatchResponseKind::Events, self.config.message_bytes_max);
        let mut head = self.new_response(self.live_revision, id);
        match body {
            EventBody::Encoded(events) if fragment => {
                for part in events.split_into_fragments(head.encoded_len(), limit) {
                    head.fragment = part.fragment;
                    let message = encode::encode_head_and_body(&head, part.bytes);
                    self.queue_encoded_response(stream, kind, part.event_count, message, None);
                }
            }
            EventBody::Encoded(events) => {
                let message = events.encode_response(&head);
                self.queue_encoded_response(stream, kind, events.event_count(), message, None);
            }
            EventBody::Deferred(events) => {
                let mut parts = vec![Arc::clone(events)];
                if fragment && head.encoded_len() + events.bytes >= limit {
                    let capacity = limit.saturating_sub(head.encoded_len() + FRAGMENT_FLAG_BYTES);
                    parts = events
                        .selection
                        .measure(capacity)?
                        .into_iter()
                        .map(Arc::new)
                        .collect();
                }
                for (left, part) in (0..parts.len()).rev().zip(parts) {
                    head.fragment = left > 0;
                    let message = encode::encode_head_and_body(&head, Bytes::new());
                    self.queue_encoded_response(stream, kind, part.events, message, Some(part));
                }
            }
        }
        Ok(())
    }
}
