//! Catches up lagging watchers from the history, in bounded steps.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::ops::Bound;

use kvorum_storage::segment::SegmentDamage;

use crate::{HistoryPage, StoreReadError};

use super::body::{MatchedEvents, match_large_revision};
use super::hub::WatchHub;
use super::interface::WatchResponseKind;
use super::page::EventPage;
use super::slab::SlabKey;
use super::stream::{HubStream, WatcherState};
use super::targets::{IntervalIndex, WatchTarget};

/// Maximum number of lagging watchers served in one catch-up step.
const GROUP_WATCHERS_MAX: usize = 512;

const SMALL_PAGE_BYTES_MAX: usize = 32 << 10;

type WatchersByTarget = BTreeMap<SlabKey<WatchTarget>, Vec<SlabKey<WatcherState>>>;

impl WatchHub {
    /// Chooses whether lagging watchers get their events in small pages, which saves memory and costs CPU.
    pub fn use_small_pages(&mut self, small: bool) {
        if std::mem::replace(&mut self.uses_small_pages, small) != small {
            self.cached_page = None;
        }
    }

    /// Whether [`WatchHub::catch_up`] has anything to do.
    pub fn has_catch_up_work(&self) -> bool {
        !self.stopped && (self.has_missed_revisions() || !self.ready_streams.is_empty())
    }

    /// Catches up lagging watchers for about `budget` events, and at least one step. Returns whether work
    /// remains.
    ///
    /// A step reads one page (1000 revisions, 1 MiB) for up to 512 watchers of one stream. Streams are served
    /// round-robin, so a large backlog delays the others by only one step.
    pub fn catch_up(&mut self, budget: usize) -> bool {
        let mut spent = 0;
        while self.has_catch_up_work() {
            // A catch-up step that finds no event still counts against the budget.
            spent += 1 + if self.has_missed_revisions() {
                self.replay_missed_revisions()
            } else {
                self.catch_up_next_stream()
            };
            if spent >= budget {
                break;
            }
        }
        if self.ready_streams.is_empty() {
            self.cached_page = None;
        }
        self.has_catch_up_work()
    }

    /// Sends missed events to the next watch stream's lagging watchers. Returns the cost in events.
    fn catch_up_next_stream(&mut self) -> usize {
        let after = (Bound::Excluded(self.last_served_stream), Bound::Unbounded);
        let next = self
            .ready_streams
            .range(after)
            .next()
            .or_else(|| self.ready_streams.first());
        let Some(stream) = next.copied() else {
            return 0;
        };
        self.last_served_stream = stream;
        let first = self.streams[stream].lagging.first();
        let (first, _) =
            *first.expect("a watch stream scheduled for catch-up must have a lagging watcher");
        let mut page = match self
            .cached_page
            .take()
            .filter(|page| page.contains_revision(first))
        {
            Some(page) => page,
            None => match self.read_history_page(first) {
                Ok(history) => match history.large_revision(&self.view) {
                    None => EventPage::new(first, history.next_revision, &history.batches),
                    Some(revision) => {
                        let cost = self.send_large_revision(stream, revision);
                        return cost.unwrap_or_else(|damage| self.stop_on_damage(damage));
                    }
                },
                Err(StoreReadError::Damaged(damage)) => return self.stop_on_damage(damage),
                Err(_) => return self.cancel_compacted_watchers(stream),
            },
        };
        let group = self.select_lagging_watchers(stream, page.next_revision());
        let cost = page.len() + group.len();
        let served = self.send_page_to_watchers(stream, &group, &mut page);
        self.cached_page = Some(page);
        self.stop_if_damaged(served);
        cost
    }

    /// Cancels watchers whose next revision is compacted, until the stream's window is full.
    ///
    /// Source: etcd v3.7.1, `server/storage/mvcc/watcher_group.go` (`chooseAll`); the revision of
    /// the header is 0 there too.
    fn cancel_compacted_watchers(&mut self, stream: SlabKey<HubStream>) -> usize {
        let compacted = self.view.compact_revision();
        let lost = self.streams[stream]
            .lagging
            .range(..(compacted, SlabKey::MIN));
        let lost: Vec<_> = lost
            .take(GROUP_WATCHERS_MAX)
            .map(|(_, slot)| *slot)
            .collect();
        for slot in &lost {
            if !self.streams[stream].is_window_open() {
                break;
            }
            let mut end = self.new_response(0, self.watchers[*slot].id);
            end.canceled = true;
            end.compact_revision = compacted;
            self.remove_watcher(*slot);
            self.send_response(stream, WatchResponseKind::Compacted, &end);
        }
        lost.len()
    }

    fn read_history_page(&self, from: i64) -> Result<HistoryPage, StoreReadError> {
        assert!(
            !self.has_missed_revisions(),
            "the watch hub must process the revisions it missed before lagging watchers catch up"
        );
        let mut bounds = self.page_limits();
        if self.uses_small_pages {
            bounds.bytes_max = SMALL_PAGE_BYTES_MAX;
        }
        self.view.history_page(from, bounds)
    }

    /// Selects the stream's most lagging watchers with a cursor below `next`.
    fn select_lagging_watchers(&self, stream: SlabKey<HubStream>, next: i64) -> WatchersByTarget {
        let mut group = WatchersByTarget::new();
        let behind = self.streams[stream].lagging.range(..(next, SlabKey::MIN));
        for (_, slot) in behind.take(GROUP_WATCHERS_MAX) {
            group
                .entry(self.watchers[*slot].target)
                .or_default()
                .push(*slot);
        }
        group
    }

    /// Sends each watcher its events from a history page and advances its cursor past it. Stops when the
    /// stream's flow control window is full.
    fn send_page_to_watchers(
        &mut self,
        stream: SlabKey<HubStream>,
        group: &WatchersByTarget,
        page: &mut EventPage,
    ) -> Result<(), SegmentDamage> {
        let index = self.index_targets(group);
        let mut matched: Vec<Vec<usize>> = vec![Vec::new(); group.len()];
        for (event_index, key) in page.keys().enumerate() {
            index.for_each_containing(key, |number| matched[number].push(event_index));
        }
        for ((target, watchers), event_indices) in group.iter().zip(&matched) {
            let mut bodies = BTreeMap::new();
            for slot in watchers {
                if !self.streams[stream].is_window_open() {
                    return Ok(());
                }
                let watcher = &self.watchers[*slot];
                let cursor = watcher.next_revision(self.live_revision);
                let seen = event_indices
                    .partition_point(|event_index| page.revision_at(*event_index) < cursor);
                let selection = watcher.selection;
                let body = match bodies.entry((seen, selection)) {
                    Entry::Occupied(entry) => entry.into_mut(),
                    Entry::Vacant(entry) => {
                        let mut unseen = MatchedEvents::InPage(page, &event_indices[seen..]);
                        entry.insert(self.prepare_events(&mut unseen, *target, selection)?)
                    }
                };
                if let Some(body) = body {
                    self.send_events(*slot, body)?;
                }
                self.set_watcher_next_revision(*slot, page.next_revision());
            }
        }
        Ok(())
    }

    /// Like [`WatchHub::send_page_to_watchers`], for the next revision of the stream's most lagging watchers. Returns
    /// the cost in events.
    fn send_large_revision(
        &mut self,
        stream: SlabKey<HubStream>,
        revision: i64,
    ) -> Result<usize, SegmentDamage> {
        let group = self.select_lagging_watchers(stream, revision + 1);
        let (matched, cost) =
            match_large_revision(&self.view, revision, &self.index_targets(&group))?;
        for (number, (target, watchers)) in group.into_iter().enumerate() {
            for slot in watchers {
                if !self.streams[stream].is_window_open() {
                    return Ok(cost);
                }
                if let Some(records) = matched.get(&number) {
                    let (mut matched, filter) = (
                        MatchedEvents::Among(records.clone()),
                        self.watchers[slot].selection,
                    );
                    if let Some(mut body) = self.prepare_events(&mut matched, target, filter)? {
                        self.send_events(slot, &mut body)?;
                    }
                }
                self.set_watcher_next_revision(slot, revision + 1);
            }
        }
        Ok(cost)
    }

    /// Numbers only these watchers' key ranges, so that the cost does not depend on other watchers.
    fn index_targets(&self, group: &WatchersByTarget) -> IntervalIndex<usize> {
        let mut index = IntervalIndex::new();
        for (number, target) in group.keys().enumerate() {
            index.insert(&self.targets[*target].interval, number);
        }
        index
    }
}
