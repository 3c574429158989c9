//! Checks that compaction removes only history below the compaction revision.

use super::state::ModelStore;
use crate::history::{ClientRequest, RequestOutcome, RunHistory};

/// At the end of a run, each member's readable revisions match the published changes, and no member has
/// compacted further than requested.
pub(super) fn check_retained_history(history: &RunHistory) -> Result<(), String> {
    let requested = history.operations.iter();
    let requested =
        requested.filter(|operation| !matches!(operation.outcome, RequestOutcome::Refused(_)));
    let requested = requested.filter_map(|operation| match operation.request {
        ClientRequest::Compact { revision } => Some(revision),
        _ => None,
    });
    let furthest = requested.max().unwrap_or_default();
    let mut sample: Vec<_> = history.revision_samples.iter().collect();
    sample.sort_by_key(|sample| sample.revision);
    let mut state = ModelStore::new(history);
    for sample in sample {
        if sample.compacted > furthest {
            return Err(format!(
                "member {} compacted to {}, but the highest requested revision is {furthest}",
                sample.member, sample.compacted
            ));
        }
        state.seek_to_revision(sample.revision);
        let expected = state.all_pairs();
        if sample.pairs != expected {
            return Err(format!(
                "member {} (compacted to {}) has the wrong key-value pairs at revision {}: {:?}, expected {expected:?}",
                sample.member, sample.compacted, sample.revision, sample.pairs
            ));
        }
    }
    Ok(())
}
