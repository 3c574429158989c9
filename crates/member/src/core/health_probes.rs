//! Lets health checks pass an entry that takes long to apply.
//!
//! All members apply a large delete at about the same time. If their checks waited for it, a load balancer would
//! drop them all at once. A check returns no data, so it is enough that a quorum has confirmed the leader and that
//! this member has the entries.

use kvorum_proto::ids::LogIndex;

use crate::consensus::{PENDING_APPLY_ENTRIES_MAX, RaftStatus, ReadToken};

/// Set in the tokens of health checks. The bit above it marks the core's own reads.
const PROBE_TOKENS: u64 = 1 << 62;

impl ReadToken {
    /// Marks the read as a health check. It may be reported ready before its index is applied, and again afterwards.
    #[must_use]
    pub fn for_health_probe(self) -> Self {
        assert!(self.0 < PROBE_TOKENS, "the top bits of tokens are reserved");
        Self(self.0 | PROBE_TOKENS)
    }
}

/// Health checks that have their read index and wait for apply.
#[derive(Debug, Default)]
pub(super) struct HealthProbes(Vec<(ReadToken, LogIndex)>);

impl HealthProbes {
    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub(super) fn on_confirmed(&mut self, tokens: &[ReadToken], index: LogIndex) {
        let is_probe = |token: &&ReadToken| (PROBE_TOKENS..2 * PROBE_TOKENS).contains(&token.0);
        let probes = tokens.iter().filter(is_probe);
        self.0.extend(probes.map(|token| (*token, index)));
    }

    pub(super) fn on_answered(&mut self, tokens: &[ReadToken]) {
        self.0.retain(|(token, _)| !tokens.contains(token));
    }

    /// Removes the checks that may pass while apply is in the middle of an entry.
    pub(super) fn take_passing(&mut self, log: &RaftStatus) -> Vec<ReadToken> {
        // A member that is further behind refuses writes, so it is not healthy.
        let last = (log.applied.0 + PENDING_APPLY_ENTRIES_MAX).min(log.committed.0);
        let passing = self.0.extract_if(.., |(_, index)| index.0 <= last);
        passing.map(|(token, _)| token).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn probe_does_not_pass_on_a_lagging_member() {
        for (index, committed, passes) in [(20, 20, true), (20, 19, false), (9_000, 9_000, false)] {
            let mut probes = HealthProbes::default();
            probes.on_confirmed(&[ReadToken(1).for_health_probe()], LogIndex(index));
            let log = RaftStatus {
                applied: LogIndex(10),
                committed: LogIndex(committed),
                ..RaftStatus::default()
            };
            assert_eq!(probes.take_passing(&log).len(), usize::from(passes));
        }
    }
}
