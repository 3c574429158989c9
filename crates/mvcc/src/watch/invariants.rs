//! Invariant checks, which tests and the simulator run after every step.

use std::collections::BTreeMap;

use super::hub::WatchHub;
use super::stream::WatcherCursor;

impl WatchHub {
    /// Checks every invariant of the hub, at a cost that grows with the number of watchers.
    ///
    /// # Panics
    ///
    /// If an invariant is violated.
    pub fn check_invariants(&self) {
        assert!(
            self.live_revision <= self.view.current_revision(),
            "the last revision dispatched to watchers must not exceed the store's revision"
        );
        self.targets.check_invariants();
        self.check_synced_and_lagging_sets();
        self.check_cross_references();
        self.check_streams_ready_for_catch_up();
        self.check_timers();
    }

    /// Checks that each watcher is either in its key range's synced set or in its stream's lagging set.
    fn check_synced_and_lagging_sets(&self) {
        let mut slow = 0;
        for (slot, watcher) in self.watchers.iter() {
            let synced = self.targets[watcher.target].synced.contains(&slot);
            match watcher.position {
                WatcherCursor::Synced => {
                    assert!(
                        synced,
                        "a synced watcher is missing from its key range's synced set"
                    );
                }
                WatcherCursor::Lagging(next) => {
                    let behind = &self.streams[watcher.stream].lagging;
                    assert!(!synced, "a lagging watcher must not be in the synced set");
                    assert!(
                        behind.contains(&(next, slot)),
                        "a lagging watcher is missing from its stream's lagging set"
                    );
                    assert!(
                        next <= self.live_revision,
                        "a lagging watcher's next revision must not exceed the last dispatched \
                         revision"
                    );
                    slow += 1;
                }
            }
        }
        let behind: usize = self
            .streams
            .iter()
            .map(|(_, stream)| stream.lagging.len())
            .sum();
        assert_eq!(
            slow, behind,
            "the watch streams' lagging sets list watchers that are gone or synced"
        );
        assert_eq!(
            slow, self.counts.slow_watchers,
            "the slow watcher counter differs from the number of lagging watchers"
        );
    }

    /// Checks that the references between watch streams, watchers and watched ranges are consistent.
    fn check_cross_references(&self) {
        assert_eq!(
            self.streams_by_id.len(),
            self.streams.len(),
            "each watch stream must have exactly one ID"
        );
        let mut owned = 0;
        for (stream_id, slot) in &self.streams_by_id {
            let stream = &self.streams[*slot];
            assert_eq!(
                stream.id, *stream_id,
                "a watch stream is registered under the wrong ID"
            );
            for (id, watcher) in &stream.watchers {
                let watcher = &self.watchers[*watcher];
                assert_eq!(
                    (watcher.stream, watcher.id),
                    (*slot, *id),
                    "a watcher must be listed under its own stream and watch ID"
                );
            }
            owned += stream.watchers.len();
            assert!(
                stream.lagging.len() <= stream.watchers.len(),
                "stream has more lagging watchers than watchers"
            );
        }
        assert_eq!(
            owned,
            self.watchers.len(),
            "every watcher must belong to a stream"
        );
        let mut watching = BTreeMap::new();
        for (_, watcher) in self.watchers.iter() {
            *watching.entry(watcher.target).or_insert(0) += 1;
        }
        for (slot, target) in self.targets.iter() {
            assert_eq!(
                watching.get(&slot),
                Some(&target.watcher_count),
                "a watched key range has the wrong watcher count"
            );
            for watcher in &target.synced {
                let watcher = self
                    .watchers
                    .get(*watcher)
                    .expect("a watched key range must list only existing watchers");
                assert_eq!(
                    watcher.target, slot,
                    "a watcher is listed under the wrong key range"
                );
            }
        }
    }

    fn check_streams_ready_for_catch_up(&self) {
        let due = (self.streams.iter())
            .filter(|(_, stream)| stream.is_window_open() && !stream.lagging.is_empty())
            .map(|(slot, _)| slot);
        assert!(
            due.eq(self.ready_streams.iter().copied()),
            "exactly the watch streams with lagging watchers and send capacity must be scheduled \
             for catch-up"
        );
    }

    /// Checks that each progress timer belongs to a watch stream, and that every stream with a
    /// `progress_notify` watcher has one.
    fn check_timers(&self) {
        let mut timers = 0;
        for (slot, stream) in self.streams.iter() {
            let mut watchers = stream
                .watchers
                .values()
                .map(|watcher| &self.watchers[*watcher]);
            match stream.progress_at {
                Some(at) => {
                    assert!(
                        self.timers.contains(&(at, slot)),
                        "stream's progress timer is missing from the timer set"
                    );
                    timers += 1;
                }
                None => assert!(
                    !watchers.any(|watcher| watcher.progress_notify),
                    "progress_notify watcher has no timer"
                ),
            }
        }
        assert_eq!(
            timers,
            self.timers.len(),
            "every progress timer must belong to a stream"
        );
    }
}
