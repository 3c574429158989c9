//! Checks that counters lose no increment.

use std::collections::BTreeMap;

use bytes::Bytes;

use crate::history::{RecordedKeyChange, RunHistory};
use crate::workload::counters::{KEYS, parse_counter};

/// Each write adds one to the previous value. A deleted counter restarts at zero.
pub(super) fn check_increments(history: &RunHistory) -> Result<(), String> {
    let mut counters: BTreeMap<&Bytes, u64> = BTreeMap::new();
    for (revision, (_, changes)) in &history.published {
        for change in changes
            .iter()
            .filter(|it| it.key().starts_with(&[KEYS as u8]))
        {
            let RecordedKeyChange::Put(pair) = change else {
                counters.remove(change.key());
                continue;
            };
            let now = parse_counter(&pair.value);
            let before = counters.insert(&pair.key, now).unwrap_or_default();
            if now != before + 1 {
                return Err(format!(
                    "revision {revision}: counter {:?} went from {before} to {now} instead of increasing by one",
                    pair.key
                ));
            }
        }
    }
    Ok(())
}
