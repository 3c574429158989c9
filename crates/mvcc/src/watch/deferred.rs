//! Events that are encoded while they are sent.
//!
//! A revision is never split between responses, and one delete can have more events and previous values than fit into
//! memory. Such a response holds a view instead, and reads its events again as the client takes them.

use std::collections::VecDeque;
use std::ops::RangeInclusive;
use std::sync::Arc;

use bytes::Bytes;
use kvorum_storage::segment::SegmentDamage;

use super::encode::{self, EncodedEvents};
use super::page::EventFilter;
use crate::{Interval, KeyEvent, KvRecord, Revision, View};

/// Target size of a chunk.
const CHUNK_BYTES: usize = 32 << 10;

/// A pair of at least this size becomes a chunk of its own, which saves a copy.
const UNCOPIED_PAIR_BYTES_MIN: usize = 4 << 10;

/// A chunk ends after this many records, even if none matched, so that its thread can do other work.
const CHUNK_RECORDS_MAX: usize = 4096;

/// The events of one watcher among some records of the history.
#[derive(Clone, Debug)]
pub(super) struct EventSelection {
    pub(super) view: View,
    pub(super) keys: Interval,
    pub(super) filter: EventFilter,
    /// Must not be compacted in `view`.
    pub(super) records: RangeInclusive<Revision>,
}

impl EventSelection {
    /// All records from `start` on, each as an event if it is selected.
    fn scan_from(
        &self,
        start: Revision,
    ) -> impl Iterator<Item = Result<(KeyEvent, bool), SegmentDamage>> {
        let is_inside = |at: Revision| at <= *self.records.end();
        let records = self.view.records_from(start);
        let records = records
            .take_while(move |it| it.as_ref().map_or(true, |it| is_inside(it.mod_revision())));
        records.map(|record| {
            let event = KeyEvent { record: record? };
            let is_selected = self.filter.matches(&event) && self.keys.contains(event.record.key());
            Ok((event, is_selected))
        })
    }

    /// Splits the events into parts below `bytes_max`, unless one event is larger. Reads no previous value.
    pub(super) fn measure(&self, bytes_max: usize) -> Result<Vec<DeferredEvents>, SegmentDamage> {
        let mut parts: Vec<DeferredEvents> = Vec::new();
        for scanned in self.scan_from(*self.records.start()) {
            let (event, true) = scanned? else { continue };
            let previous = self
                .view
                .previous_change(&event)
                .filter(|_| self.filter.prev_kv);
            let bytes =
                encode::event_field_len(&event, previous.map(|it| it.stored_bytes() as usize));
            let at = event.record.mod_revision();
            match parts.last_mut() {
                Some(part) if part.bytes + bytes < bytes_max => {
                    part.selection.records = *part.selection.records.start()..=at;
                    (part.bytes, part.events) = (part.bytes + bytes, part.events + 1);
                }
                _ => parts.push(DeferredEvents {
                    selection: Self {
                        records: at..=at,
                        ..self.clone()
                    },
                    first_key: event.record.key_bytes(),
                    bytes,
                    events: 1,
                }),
            }
        }
        Ok(parts)
    }

    pub(super) fn encode_now(&self) -> Result<Option<EncodedEvents>, SegmentDamage> {
        let mut encoded = Vec::new();
        for scanned in self.scan_from(*self.records.start()) {
            let (event, true) = scanned? else { continue };
            let previous = self.previous_pair(&event)?;
            encoded.push(encode::encode_event_field(&event, previous.as_ref()));
        }
        Ok(EncodedEvents::concat(&encoded))
    }

    fn previous_pair(&self, event: &KeyEvent) -> Result<Option<KvRecord>, SegmentDamage> {
        match self.filter.prev_kv {
            true => self.view.previous_pair(event),
            false => Ok(None),
        }
    }
}

/// The `events` field of a `WatchResponse`, not yet encoded.
#[derive(Debug)]
pub struct DeferredEvents {
    pub(super) selection: EventSelection,
    first_key: Bytes,
    pub(super) bytes: usize,
    pub(super) events: usize,
}

impl DeferredEvents {
    /// The key of the first event.
    pub fn first_key(&self) -> &[u8] {
        &self.first_key
    }

    /// Encodes the events chunk by chunk. A chunk may be empty. After an error the process must stop.
    pub fn chunks(
        self: &Arc<Self>,
    ) -> impl Iterator<Item = Result<Bytes, SegmentDamage>> + Send + use<> {
        let (events, mut ready) = (Arc::clone(self), VecDeque::new());
        let mut next = Some(*self.selection.records.start());
        std::iter::from_fn(move || {
            if ready.is_empty() {
                match events.encode_step(next.take()?, &mut ready) {
                    Ok(rest) => next = rest,
                    Err(damage) => return Some(Err(damage)),
                }
            }
            ready.pop_front().map(Ok)
        })
    }

    /// Adds at least one chunk to `ready`, and returns where to continue.
    fn encode_step(
        &self,
        start: Revision,
        ready: &mut VecDeque<Bytes>,
    ) -> Result<Option<Revision>, SegmentDamage> {
        let (mut buffer, mut rest) = (Vec::new(), None);
        for (visited, scanned) in self.selection.scan_from(start).enumerate() {
            let (event, is_selected) = scanned?;
            if buffer.len() >= CHUNK_BYTES || !ready.is_empty() || visited == CHUNK_RECORDS_MAX {
                rest = Some(event.record.mod_revision());
                break;
            }
            if !is_selected {
                continue;
            }
            let previous = self.selection.previous_pair(&event)?;
            encode::put_event_field(&event, previous.as_ref(), &mut buffer, |pair, buffer| {
                match pair.len() >= UNCOPIED_PAIR_BYTES_MIN {
                    true => ready.extend([std::mem::take(buffer).into(), pair.clone()]),
                    false => buffer.extend_from_slice(pair),
                }
            });
        }
        if ready.is_empty() || !buffer.is_empty() {
            ready.push_back(buffer.into());
        }
        Ok(rest)
    }
}
