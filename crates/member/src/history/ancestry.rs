//! Compares two stores that have no IDs, and no log entries in common.

use kvorum_mvcc::{Interval, REVISION_FIRST, View};

/// The core thread looks at no more keys than this.
const COMPARED_KEYS_MAX: usize = 10_000;

/// Whether `later` cannot be what has become of `earlier`: it has a key from back then that `earlier` does not.
pub(crate) fn cannot_descend_from(later: &View, earlier: &View) -> bool {
    let (then, all) = (earlier.current_revision(), Interval::all());
    let keys = later.live_keys(&all).take(COMPARED_KEYS_MAX);
    // The record of a raised revision was never created.
    let past = REVISION_FIRST + 1..=then;
    let mut old_keys = keys.filter(|(_, change)| past.contains(&change.create_revision()));
    later.current_revision() < then
        || old_keys.any(|(key, change)| {
            earlier.key_metadata(&key.to_slice()).is_none_or(|own| {
                let is_unchanged = change.mod_revision().main <= then;
                own.create_revision() != change.create_revision()
                    || (is_unchanged && own.mod_revision().main != change.mod_revision().main)
            })
        })
}
