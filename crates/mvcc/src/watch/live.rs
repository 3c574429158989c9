//! Advances the live revision and delivers new events to synced watchers.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;

use kvorum_storage::segment::SegmentDamage;

use crate::{EventBatch, HistoryPageLimits, StoreReadError, View};

use super::body::{MatchedEvents, match_large_revision};
use super::hub::WatchHub;
use super::page::EventPage;
use super::slab::SlabKey;
use super::stream::{WatcherCursor, WatcherState};
use super::targets::WatchTarget;

/// Revisions in one page of history. etcd sends at most this many in one message.
pub(super) const PAGE_REVISIONS_MAX: usize = 1000;

/// Record bytes per history page, exceeded by at most one revision. Bounds the watch response size and the
/// work per step.
pub(super) const PAGE_BYTES_MAX: usize = 1 << 20;

/// Maximum number of events and responses in one step of replaying revisions that the watch hub missed.
const GAP_STEP_MAX: usize = 10_000;

impl WatchHub {
    pub(super) fn page_limits(&self) -> HistoryPageLimits {
        HistoryPageLimits {
            revisions_max: PAGE_REVISIONS_MAX,
            bytes_max: PAGE_BYTES_MAX,
            revision_events_max: self.deferral.revision_events_max,
        }
    }

    /// Delivers the batches that directly follow the live revision. Any other is a duplicate or comes after a
    /// gap, in which case [`WatchHub::catch_up`] reads it from the history.
    pub(super) fn handle_event_batches(&mut self, batches: &[EventBatch], view: View) {
        self.update_view_if_newer(view);
        for batch in batches {
            if batch.revision != self.live_revision + 1
                || batch.revision > self.view.current_revision()
            {
                continue;
            }
            let result =
                if batch.omitted == 0 && batch.events.len() <= self.deferral.revision_events_max {
                    self.deliver_to_synced_watchers(batch)
                } else if batch.revision >= self.view.compact_revision() {
                    self.deliver_large_revision(batch.revision).map(drop)
                } else {
                    // Its events are gone. As a gap, it cancels its watchers.
                    continue;
                };
            self.stop_if_damaged(result);
        }
    }

    pub(super) fn has_missed_revisions(&self) -> bool {
        self.live_revision < self.view.current_revision()
    }

    /// Delivers one page of missed revisions. Returns the cost in events and responses.
    pub(super) fn replay_missed_revisions(&mut self) -> usize {
        let history = match self
            .view
            .history_page(self.live_revision + 1, self.page_limits())
        {
            Ok(history) => history,
            Err(StoreReadError::Damaged(damage)) => return self.stop_on_damage(damage),
            Err(_) => return self.skip_compacted_revisions(),
        };
        if let Some(revision) = history.large_revision(&self.view) {
            let cost = self.deliver_large_revision(revision);
            return cost.unwrap_or_else(|damage| self.stop_on_damage(damage));
        }
        let outputs_before = self.outputs.len();
        let mut events = 0;
        for batch in &history.batches {
            if let Err(damage) = self.deliver_to_synced_watchers(batch) {
                return self.stop_on_damage(damage);
            }
            events += batch.events.len();
            let cost = events + self.outputs.len() - outputs_before;
            if cost >= GAP_STEP_MAX {
                return cost;
            }
        }
        self.live_revision = history.next_revision - 1;
        events + self.outputs.len() - outputs_before
    }

    /// Advances the watch hub past revisions that were compacted before it delivered them. Watchers that
    /// needed one are marked as lagging, and catch-up then cancels them. Returns their number.
    fn skip_compacted_revisions(&mut self) -> usize {
        let compacted = self.view.compact_revision();
        let first_lost = self.live_revision + 1;
        self.live_revision = compacted - 1;
        let affected: Vec<_> = (self.watchers.iter())
            .filter(|(_, watcher)| watcher.position == WatcherCursor::Synced)
            .map(|(slot, watcher)| (slot, watcher.start.max(first_lost)))
            .filter(|(_, next)| *next < compacted)
            .collect();
        for (slot, next) in &affected {
            self.set_watcher_next_revision(*slot, *next);
        }
        affected.len()
    }

    fn deliver_to_synced_watchers(&mut self, batch: &EventBatch) -> Result<(), SegmentDamage> {
        self.live_revision = batch.revision;
        let mut matches: Vec<(SlabKey<WatchTarget>, usize)> = Vec::new();
        for (index, event) in batch.events.iter().enumerate() {
            (self.targets.by_key())
                .for_each_containing(event.record.key(), |target| matches.push((target, index)));
        }
        if matches.is_empty() {
            return Ok(());
        }
        matches.sort_unstable();
        let mut page = EventPage::new(
            batch.revision,
            batch.revision + 1,
            std::slice::from_ref(batch),
        );
        let mut event_indices = Vec::new();
        for matched in matches.chunk_by(|one, other| one.0 == other.0) {
            event_indices.clear();
            event_indices.extend(matched.iter().map(|(_, index)| *index));
            self.deliver_to_target(
                matched[0].0,
                MatchedEvents::InPage(&mut page, &event_indices),
            )?;
        }
        Ok(())
    }

    /// Returns the cost in events.
    fn deliver_large_revision(&mut self, revision: i64) -> Result<usize, SegmentDamage> {
        self.live_revision = revision;
        let (matched, cost) = match_large_revision(&self.view, revision, self.targets.by_key())?;
        for (target, records) in matched {
            self.deliver_to_target(target, MatchedEvents::Among(records))?;
        }
        Ok(cost)
    }

    /// Sends events to the synced watchers of one key range. Those with a full flow control window fall behind.
    fn deliver_to_target(
        &mut self,
        target: SlabKey<WatchTarget>,
        mut matched: MatchedEvents<'_>,
    ) -> Result<(), SegmentDamage> {
        let watchers: Vec<_> = self.targets[target].synced.iter().copied().collect();
        let mut bodies = BTreeMap::new();
        for slot in watchers {
            let WatcherState {
                stream,
                start,
                selection,
                ..
            } = self.watchers[slot];
            if start > self.live_revision {
                continue;
            }
            let body = match bodies.entry(selection) {
                Entry::Occupied(entry) => entry.into_mut(),
                Entry::Vacant(entry) => {
                    entry.insert(self.prepare_events(&mut matched, target, selection)?)
                }
            };
            let Some(body) = body else { continue };
            if self.streams[stream].is_window_open() {
                self.send_events(slot, body)?;
            } else {
                self.set_watcher_next_revision(slot, self.live_revision);
            }
        }
        Ok(())
    }
}
