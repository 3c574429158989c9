//! Passes the journal of apply on to the authors and the audit log. Runs on the thread that drives the core.
//!
//! Recording at apply sees every write: also those through other members, and those whose client gave up.

use std::net::IpAddr;
use std::sync::Arc;

use chrono::Utc;
use kvorum_member::core::Core;
use kvorum_proto::ids::RequestId;

use crate::audit::{LINE_KEYS_MAX, Origin};
use crate::authors::Proposer;
use crate::state::Insight;

/// Records what a [`Core`] applies. Dropping it closes the audit log.
pub struct Recorder {
    insight: Arc<Insight>,
    /// The proposals that were answered since the last record, in order, with their clients' addresses.
    replies: Vec<(RequestId, Option<IpAddr>)>,
}

impl Recorder {
    /// Enables the journal of a core that has not been stepped yet.
    pub fn new(core: &mut Core, insight: Arc<Insight>) -> Self {
        core.enable_journal(insight.audit.as_ref().map_or(0, |_| LINE_KEYS_MAX));
        if let Some(audit) = &insight.audit {
            audit.lock().start(
                core.applied_state().applied_index(),
                core.status().last,
                Utc::now(),
            );
            // Nobody has written to a log that ends with the founding entries.
            if !core.is_first_start() {
                audit.lock().skip_replay_if_new(core.status().committed);
            }
        }
        Self {
            insight,
            replies: Vec::new(),
        }
    }

    /// Notes where a proposal came from, which its log entry does not say.
    pub fn note_reply(&mut self, id: RequestId, address: Option<IpAddr>) {
        self.replies.push((id, address));
    }

    /// Ends a step of any machine other than apply. Its replies belong to no applied entry.
    pub fn skip_step(&mut self) {
        self.replies.clear();
    }

    /// Ends a step of apply, after its replies were noted.
    pub fn record_step(&mut self, core: &mut Core) {
        let (state, bounds) = (core.applied_state(), core.revision_times().last_step());
        let applied = self
            .insight
            .audit
            .as_ref()
            .map(|_| Utc::now())
            .unwrap_or_default();
        let mut authors = self.insight.authors.lock();
        let mut audit = self.insight.audit.as_ref().map(|audit| audit.lock());
        let mut replies = &self.replies[..];
        for entry in state.journal() {
            let address = take_address(&mut replies, entry.id);
            if entry.revision != 0 {
                authors.push(entry, address);
            }
            if let Some(audit) = &mut audit {
                let member = Proposer::of(entry.id).name(&state.cluster().membership);
                audit.add_entry(
                    entry,
                    &Origin {
                        applied,
                        earliest: bounds.earliest,
                        address,
                        member,
                    },
                );
            }
        }
        if let Some(audit) = &mut audit {
            audit.skip_to(state.applied_index());
        }
        core.clear_journal();
        self.replies.clear();
    }
}

impl Drop for Recorder {
    fn drop(&mut self) {
        if let Some(audit) = &self.insight.audit {
            audit.close();
        }
    }
}

/// Replies are in log order, so the one for a proposal of this member is nearly always the first.
fn take_address(replies: &mut &[(RequestId, Option<IpAddr>)], id: RequestId) -> Option<IpAddr> {
    if Proposer::of(replies.first()?.0) != Proposer::of(id) {
        return None;
    }
    let position = replies.iter().position(|(replied, _)| *replied == id)?;
    let (_, address) = replies[position];
    *replies = &replies[position + 1..];
    address
}
