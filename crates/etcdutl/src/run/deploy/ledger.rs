//! What a host remembers of earlier deploys, so that an old copy of the directory, or a repeated command, undoes nothing.
//!
//! Each deploy that changes a host raises a number, its *generation*, both there and in the member's folder of the
//! directory. A lower one in the directory shows a copy that has missed a deploy. That alone does no harm, as in a fresh
//! checkout. And a value that the host has had before is an ordinary revert if the directory is current. Only both together
//! show that an old copy is about to take a change back.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

/// A host forgets the oldest of its replaced values beyond this number.
const REPLACED_VALUES_MAX: usize = 2_000;
/// Likewise for its restores.
const EARLIER_RESTORES_MAX: usize = 100;

/// `docs/formats/deploy.md` describes the file.
#[derive(Debug, Default, PartialEq, Serialize, Deserialize)]
pub(super) struct Ledger {
    format: Format,
    pub(super) generation: u64,
    /// The fingerprints of the values and files that deploys have replaced, oldest first.
    replaced: Vec<String>,
    /// The last restore that a deploy has started here.
    restore: Option<StartedRestore>,
    /// The requests of the restores that were carried out before that one, oldest first.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    earlier_restores: Vec<String>,
    /// The names of the files that deploys have installed. Only these are ever removed.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub(super) files: BTreeSet<String>,
}

#[derive(Debug, Default, PartialEq, Serialize, Deserialize)]
enum Format {
    #[default]
    #[serde(rename = "kvorum-deployed 1")]
    First,
}

#[derive(Debug, PartialEq, Serialize, Deserialize)]
struct StartedRestore {
    /// The fingerprint of its source and options.
    request: String,
    /// The member's last restore before it.
    after: Option<String>,
}

impl Ledger {
    /// A damaged ledger proves nothing, and the next change replaces it.
    pub(super) fn parse(text: &[u8]) -> Self {
        serde_json::from_slice(text).unwrap_or_default()
    }

    /// Whether a directory of this `generation` would take a change back by installing `value`.
    pub(super) fn is_roll_back(&self, generation: u64, value: &String) -> bool {
        generation < self.generation && self.replaced.contains(value)
    }

    /// Notes a deploy from a directory of this `generation`, which replaces the `old` values.
    pub(super) fn note_changes(&mut self, generation: u64, old: Vec<String>) {
        if !old.is_empty() {
            self.generation = self.generation.max(generation) + 1;
            self.replaced.retain(|it| !old.contains(it));
            self.replaced.extend(old);
            self.replaced
                .drain(..self.replaced.len().saturating_sub(REPLACED_VALUES_MAX));
        }
    }

    pub(super) fn note_restore(&mut self, request: &str, last_restore: Option<&str>) {
        let previous = self.restore.as_ref().map(|it| it.request.clone());
        if let Some(done) = previous.filter(|it| self.has_restored(it, last_restore)) {
            self.earlier_restores.retain(|it| *it != done);
            self.earlier_restores.push(done);
            let surplus = self
                .earlier_restores
                .len()
                .saturating_sub(EARLIER_RESTORES_MAX);
            self.earlier_restores.drain(..surplus);
        }
        self.restore = Some(StartedRestore {
            request: request.to_owned(),
            after: last_restore.map(str::to_owned),
        });
    }

    /// Whether this `request` has restored the member before. A restore that was canceled does not count, and none does
    /// once the data has been lost.
    pub(super) fn has_restored(&self, request: &str, last_restore: Option<&str>) -> bool {
        let started = self.restore.as_ref().filter(|it| it.request == request);
        last_restore.is_some()
            && (started.is_some_and(|it| last_restore != it.after.as_deref())
                || self.earlier_restores.iter().any(|it| it == request))
    }
}

#[cfg(test)]
mod tests {
    use super::Ledger;

    const FORMAT_1: &str = r#"{"format":"kvorum-deployed 1","generation":3,"replaced":["a"],"restore":{"request":"r","after":"7"}}"#;

    #[test]
    fn first_format_is_written_and_read() {
        let mut ledger = Ledger::default();
        ledger.note_changes(2, vec!["a".to_owned()]);
        ledger.note_changes(9, Vec::new());
        ledger.note_restore("r", Some("7"));
        assert_eq!(serde_json::to_string(&ledger).unwrap(), FORMAT_1);
        assert_eq!(serde_json::from_str::<Ledger>(FORMAT_1).unwrap(), ledger);
    }

    /// A command from the shell's history restored again, once another restore had come between.
    #[test]
    fn restore_is_remembered_behind_later_ones_unless_it_was_canceled() {
        let mut ledger = Ledger::default();
        ledger.note_restore("first", None);
        ledger.note_restore("canceled", Some("1"));
        ledger.note_restore("last", Some("1"));
        let known = ["first", "canceled", "last"].map(|it| ledger.has_restored(it, Some("2")));
        assert_eq!(known, [true, false, true]);
        assert!(!ledger.has_restored("first", None));
    }

    #[test]
    fn restore_counts_only_while_the_member_has_its_data() {
        let ledger: Ledger = serde_json::from_str(FORMAT_1).unwrap();
        for (request, last_restore, has_restored) in [
            ("r", Some("8"), true),
            ("r", Some("7"), false),
            ("r", None, false),
            ("other", Some("8"), false),
        ] {
            assert_eq!(
                ledger.has_restored(request, last_restore),
                has_restored,
                "{request} {last_restore:?}"
            );
        }
    }
}
