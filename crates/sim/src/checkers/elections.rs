//! Checks that only the oldest candidate of an election acts as its leader.

use super::state::State;
use crate::history::{Change, History, Keys};
use crate::workload::elections::{CANDIDATES, SPEECH};
use crate::workload::said;

/// Every proclamation comes from the candidate with the lowest create revision.
pub(super) fn the_first_speaks(history: &History) -> Result<(), String> {
    let candidates = Keys {
        start: CANDIDATES.into(),
        end: "e0".into(),
    };
    let mut state = State::new(history);
    for (revision, (_, changes)) in &history.published {
        for change in changes {
            let Change::Put(pair) = change else { continue };
            if pair.key != SPEECH {
                continue;
            }
            state.go_to(revision - 1);
            let current = state.select(&candidates);
            let first = current.iter().min_by_key(|pair| pair.create_revision);
            if first.is_none_or(|first| first.key != said(&pair.value)) {
                return Err(format!(
                    "revision {revision}: {:?} proclaimed, but the oldest candidate was {first:?}",
                    pair.value
                ));
            }
        }
    }
    Ok(())
}
