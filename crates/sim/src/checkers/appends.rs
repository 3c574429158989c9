//! Checks that lists are append-only.

use std::collections::BTreeMap;

use bytes::Bytes;

use crate::history::{RecordedKeyChange, RunHistory};
use crate::workload::appends::KEYS;
use crate::workload::value_payload;

/// Each write either appends one element or restarts the list with one element.
pub(super) fn check_append_only(history: &RunHistory) -> Result<(), String> {
    let mut lists: BTreeMap<&Bytes, &str> = BTreeMap::new();
    for (revision, (_, changes)) in &history.published {
        for change in changes.iter().filter(|change| is_list_key(change.key())) {
            let RecordedKeyChange::Put(pair) = change else {
                lists.remove(change.key());
                continue;
            };
            let now = value_payload(&pair.value);
            let before = lists.insert(&pair.key, now).unwrap_or_default();
            let added = now.strip_prefix(before).unwrap_or(now);
            let added = added.strip_prefix(',').unwrap_or(added);
            if added.is_empty() || added.contains(',') {
                return Err(format!(
                    "revision {revision} did not append exactly one list element: {before:?} became {now:?}"
                ));
            }
        }
    }
    Ok(())
}

/// List keys are a letter followed by two digits.
fn is_list_key(key: &[u8]) -> bool {
    matches!(key, [letter, b'0'..=b'9', b'0'..=b'9'] if *letter == KEYS as u8)
}
