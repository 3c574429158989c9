//! Frees the memory that only further writes would otherwise free.

use kvorum_mvcc::watch::WatchHubInput;

use super::CoreThread;

/// A member is idle after this many checks, a second apart, without a new view.
const IDLE_CHECKS: u32 = 3;

/// The number of checks since a view was published.
#[derive(Default)]
pub(super) struct Idleness(u32);

impl CoreThread {
    /// Call it once a second, between two steps.
    pub(super) fn release_unused_memory(&mut self) {
        self.idleness.0 = self.idleness.0.saturating_add(1);
        match self.idleness.0 {
            // Watchers hold the view of the last event, with what has been compacted, written or merged since.
            1 => {
                let view = self.published.keys_view();
                self.published
                    .watch_handle()
                    .forward_core_output(WatchHubInput::Compacted { view });
            }
            IDLE_CHECKS => self.core.release_idle_memory(),
            _ => {}
        }
    }
}
