//! Advances the live revision and delivers new events to synced watchers.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;

use kvorum_storage::segment::Damage;

use crate::{EventBatch, HistoryBounds, ReadError, View};

use super::hub::WatchHub;
use super::page::Page;
use super::slots::Slot;
use super::stream::{Position, Watcher};
use super::targets::Target;

/// Revisions in one page of history. etcd sends at most this many in one message.
pub(super) const PAGE_REVISIONS_MAX: usize = 1000;

/// Record bytes per page, exceeded by at most one revision. Bounds the response size and the work per step.
pub(super) const PAGE_BYTES_MAX: usize = 1 << 20;

/// A gap-filling step ends after this many events and responses.
const GAP_STEP_MAX: usize = 10_000;

pub(super) const PAGE_BOUNDS: HistoryBounds = HistoryBounds {
    revisions_max: PAGE_REVISIONS_MAX,
    bytes_max: PAGE_BYTES_MAX,
};

impl WatchHub {
    /// Delivers the batches that directly follow the live revision. Any other is a duplicate or comes after a
    /// gap, in which case [`WatchHub::poll`] reads it from the history.
    pub(super) fn events(&mut self, batches: &[EventBatch], view: View) {
        self.adopt(view);
        for batch in batches {
            if batch.revision == self.live + 1 && batch.revision <= self.view.current_revision() {
                let result = self.show(batch);
                self.stop_if_damaged(result);
            }
        }
    }

    pub(super) fn has_gap(&self) -> bool {
        self.live < self.view.current_revision()
    }

    /// Delivers one page of missed revisions. Returns the cost in events and responses.
    pub(super) fn fill_gap(&mut self) -> usize {
        let history = match self.view.history(self.live + 1, PAGE_BOUNDS) {
            Ok(history) => history,
            Err(ReadError::Damaged(damage)) => return self.stop(damage),
            Err(_) => return self.lose_compacted_history(),
        };
        let outputs_before = self.outputs.len();
        let mut events = 0;
        for batch in &history.batches {
            if let Err(damage) = self.show(batch) {
                return self.stop(damage);
            }
            events += batch.events.len();
            let cost = events + self.outputs.len() - outputs_before;
            if cost >= GAP_STEP_MAX {
                return cost;
            }
        }
        self.live = history.next_revision - 1;
        events + self.outputs.len() - outputs_before
    }

    /// Watchers that needed one of the skipped revisions are marked as lagging, and catch-up then cancels
    /// them.
    fn lose_compacted_history(&mut self) -> usize {
        let compacted = self.view.compact_revision();
        let first_lost = self.live + 1;
        self.live = compacted - 1;
        let affected: Vec<_> = (self.watchers.iter())
            .filter(|(_, watcher)| watcher.position == Position::Synced)
            .map(|(slot, watcher)| (slot, watcher.start.max(first_lost)))
            .filter(|(_, next)| *next < compacted)
            .collect();
        for (slot, next) in &affected {
            self.place(*slot, *next);
        }
        affected.len()
    }

    fn show(&mut self, batch: &EventBatch) -> Result<(), Damage> {
        self.live = batch.revision;
        let mut matches: Vec<(Slot<Target>, usize)> = Vec::new();
        for (index, event) in batch.events.iter().enumerate() {
            self.targets
                .matching(event.record.key(), |target| matches.push((target, index)));
        }
        if matches.is_empty() {
            return Ok(());
        }
        matches.sort_unstable();
        let mut page = Page::new(
            batch.revision,
            batch.revision + 1,
            std::slice::from_ref(batch),
        );
        let mut event_indices = Vec::new();
        let mut blocked = Vec::new();
        for matched in matches.chunk_by(|one, other| one.0 == other.0) {
            event_indices.clear();
            event_indices.extend(matched.iter().map(|(_, index)| *index));
            self.show_target(matched[0].0, &mut page, &event_indices, &mut blocked)?;
        }
        for watcher in blocked {
            self.place(watcher, batch.revision);
        }
        Ok(())
    }

    /// Sends the events to a target's synced watchers. Those with a full window are added to `blocked`.
    fn show_target(
        &mut self,
        target: Slot<Target>,
        page: &mut Page,
        event_indices: &[usize],
        blocked: &mut Vec<Slot<Watcher>>,
    ) -> Result<(), Damage> {
        let watchers: Vec<_> = self.targets[target].synced.iter().copied().collect();
        let mut bodies = BTreeMap::new();
        for slot in watchers {
            let Watcher {
                stream,
                start,
                selection,
                ..
            } = self.watchers[slot];
            if start > self.live {
                continue;
            }
            let body = match bodies.entry(selection) {
                Entry::Occupied(entry) => entry.into_mut(),
                Entry::Vacant(entry) => entry.insert(page.body(event_indices, selection, &self.view)?),
            };
            let Some(body) = body else { continue };
            if self.streams[stream].is_flowing() {
                self.send_events(slot, body);
            } else {
                blocked.push(slot);
            }
        }
        Ok(())
    }
}
