//! Feeds the timeline from which slow calls get their stages; see [`kvorum_metrics::LogTimeline`].

use std::time::Instant;

use kvorum_member::core::MemberComponent;

use super::CoreThread;

impl CoreThread {
    /// Must run before the step's outputs are dispatched, because these may block on the WAL or answer a call.
    pub(super) fn note_log_positions(&mut self, machine: MemberComponent, now: Instant) {
        let mut positions = self.noted_positions;
        self.first_entry_of_step = positions.applied + 1;
        match machine {
            MemberComponent::Consensus => {
                let log = self.core.status();
                positions.appended = log.last.0;
                positions.durable = log.persisted.0;
                positions.committed = log.committed.0;
            }
            // An entry that takes several steps counts as applied only after the last of them.
            MemberComponent::Apply if !self.core.applied_state().is_mid_entry() => {
                positions.applied = self.core.applied_state().applied_index().0;
            }
            _ => {}
        }
        if positions != self.noted_positions {
            self.noted_positions = positions;
            self.published.metrics().log_timeline.note(now, positions);
        }
    }
}
