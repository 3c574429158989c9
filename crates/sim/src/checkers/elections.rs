//! Checks that only the oldest candidate of an election acts as its leader.

use super::state::ModelStore;
use crate::history::{KeySpan, RecordedKeyChange, RunHistory};
use crate::workload::elections::{CANDIDATES, PROCLAMATION_KEY};
use crate::workload::value_payload;

/// Checks that only the election candidate with the lowest create revision writes as the leader.
pub(super) fn check_oldest_candidate_leads(history: &RunHistory) -> Result<(), String> {
    let candidates = KeySpan {
        start: CANDIDATES.into(),
        end: "e0".into(),
    };
    let mut state = ModelStore::new(history);
    for (revision, (_, changes)) in &history.published {
        for change in changes {
            let RecordedKeyChange::Put(pair) = change else {
                continue;
            };
            if pair.key != PROCLAMATION_KEY {
                continue;
            }
            state.seek_to_revision(revision - 1);
            let current = state.pairs_in_range(&candidates);
            let first = current.iter().min_by_key(|pair| pair.create_revision);
            if first.is_none_or(|first| first.key != value_payload(&pair.value)) {
                return Err(format!(
                    "revision {revision}: candidate {:?} acted as election leader, but the oldest candidate was {first:?}",
                    pair.value
                ));
            }
        }
    }
    Ok(())
}
