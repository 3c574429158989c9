//! Checks that per-entry digests never report a false divergence. Uses no randomness, so it does not change a
//! run.

use std::collections::BTreeMap;

use kvorum_member::divergence::{DigestResponse, DivergenceAudit, EntryChecksums, EntrySpan};
use kvorum_proto::ids::LogIndex;

use super::Simulation;
use super::node::NodeIndex;

/// A member compares digests with its peers once per this many log entries.
const ENTRIES_PER_AUDIT: u64 = 32;

const NO_FALSE_ALARM: &str = "healthy members must have equal digests";

#[derive(Default)]
pub(super) struct DigestChecker {
    /// The digest of each entry on the first member that applied it.
    first_seen: BTreeMap<LogIndex, EntryChecksums>,
    /// The divergence audit of each process, by boot number.
    audits: BTreeMap<u64, DivergenceAudit>,
}

impl Simulation {
    /// Checks the digests of the entries after `from` and up to `to`, which a member has just applied.
    pub(super) fn check_digests(&mut self, node_index: NodeIndex, from: LogIndex, to: LogIndex) {
        let Some(process) = &self.nodes[node_index].process else {
            return;
        };
        let trail = process.core.applied_state().digest_history();
        for index in (from.0 + 1..=to.0).map(LogIndex) {
            // Entries that a snapshot replaced have no digest.
            if let Some(digest) = trail.digest_of_retained_entries(EntrySpan::single(index))
                && *self.digests.first_seen.entry(index).or_insert(digest.sums) != digest.sums
            {
                let details = format!(
                    "member {node_index} has a different digest than other members for log entry {index}"
                );
                return self.report_violation(NO_FALSE_ALARM, details);
            }
        }
        if from.0 / ENTRIES_PER_AUDIT != to.0 / ENTRIES_PER_AUDIT {
            self.audit_peer_digests(node_index);
        }
    }

    /// Runs one round of the server's divergence audit against the running members.
    fn audit_peer_digests(&mut self, node_index: NodeIndex) {
        let node = &self.nodes[node_index];
        let Some(process) = &node.process else {
            return;
        };
        let apply = process.core.applied_state();
        let (trail, membership) = (apply.digest_history(), &apply.cluster().membership);
        let audit = self.digests.audits.entry(process.boot);
        let audit = audit.or_insert_with(|| DivergenceAudit::new(node.id));
        let verified = audit.verified_index();
        for (peer, span) in audit.begin_round(trail, membership) {
            let other = self.nodes.iter().find(|other| other.id == peer);
            let other = other.and_then(|other| other.process.as_ref());
            if let Some(digest) = other.and_then(|other| {
                other
                    .core
                    .applied_state()
                    .digest_history()
                    .digest_of_retained_entries(span)
            }) && audit
                .on_response(trail, peer, DigestResponse::Digest(digest))
                .is_some()
            {
                let details = format!(
                    "member {node_index} has a different digest than peer {peer} for log entries {span:?}"
                );
                return self.report_violation(NO_FALSE_ALARM, details);
            }
        }
        if let Some(finding) = audit.end_round(trail, membership, self.now) {
            self.report_violation(
                NO_FALSE_ALARM,
                format!("member {node_index} falsely reported a divergence: {finding:?}"),
            );
        } else if audit.verified_index() > verified {
            self.count_event("digest audits passed");
        }
    }
}
