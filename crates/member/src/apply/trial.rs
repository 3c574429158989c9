//! What apply does for a member on [trial](crate::trial).

use super::Apply;
use crate::trial::TrialFacts;

impl Apply {
    /// The input of [`Trial::poll`](crate::trial::Trial::poll).
    pub fn trial_facts(&self) -> TrialFacts {
        let view = self.read_view();
        TrialFacts {
            revision: view.keys.current_revision(),
            applied: view.applied,
            restored: self.state.restored,
            bytes: view.keys.sizes().total_bytes,
            compaction: view.keys.compaction_hashes().pop(),
        }
    }
}
