//! Output of `diff` and `undo`. Keys are printed as they arrive, also in JSON, so their number is not limited.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use kvorum_cli::json::ObjectBuilder;
use kvorum_cli::{CommandError, go, print_text};
use kvorum_client::{KeyChange, UndoAction, UndoPlan};
use kvorum_kubernetes::{
    DecodeError, FieldChange, Secrets, Stored, Value, compare, decode, describe,
};
use kvorum_proto::mvccpb::KeyValue;
use rayon::prelude::*;
use similar::{Algorithm, capture_diff_slices_deadline, group_diff_ops};

use super::columns::escape;
use super::json::key_value_json;
use super::objects::{ONLY_BOOKKEEPING, field_line, fields_to_json};
use super::{PAIRS_PER_THREAD_MIN, Printer};

const CONTEXT_LINES: usize = 3;
/// After this time, the comparison of two values settles for a longer diff.
const LINE_DIFF_TIME_MAX: Duration = Duration::from_secs(1);
const JSON_START: &str = r#"{"changes":["#;

/// Prints a list of changed keys.
pub(crate) struct ChangePrinter {
    pub(super) is_json: bool,
    pub(super) hex: bool,
    has_json_started: bool,
}

impl ChangePrinter {
    pub(crate) fn new(printer: Printer) -> Result<Self, CommandError> {
        Ok(Self {
            is_json: printer.wants_json()?,
            hex: printer.hex,
            has_json_started: false,
        })
    }

    /// Compares the values on all cores, and prints the result with one write.
    pub(crate) fn print_changes(&mut self, changes: &[KeyChange], with_values: bool) {
        let per_thread = if with_values {
            PAIRS_PER_THREAD_MIN
        } else {
            usize::MAX
        };
        let changes = changes.par_iter().with_min_len(per_thread);
        let items: Vec<_> = changes
            .map(|it| self.format_change(it, with_values))
            .collect();
        let mut text = String::new();
        for item in items {
            if self.is_json {
                text += self.json_separator();
            }
            text += &item;
        }
        print_text(&text);
    }

    fn format_change(&self, change: &KeyChange, with_values: bool) -> String {
        let (sign, name) = match (&change.old, &change.new) {
            (None, _) => ('+', "added"),
            (_, None) => ('-', "deleted"),
            _ => ('~', "changed"),
        };
        if self.is_json {
            let shown = |kv: &Option<_>| kv.as_ref().filter(|_| with_values).map(key_value_json);
            let item = ObjectBuilder::new()
                .bytes_field("key", &change.key)
                .string_field("change", name)
                .optional_field("old", shown(&change.old))
                .optional_field("new", shown(&change.new))
                .optional_field(
                    "fields",
                    with_values.then(|| changed_fields_json(change)).flatten(),
                );
            return item.finish();
        }
        let line = format!("{sign} {}\n", self.format_key(&change.key));
        match with_values {
            true => line + &self.format_values(change),
            false => line,
        }
    }

    pub(crate) fn finish_diff(&self, old_revision: i64, new_revision: i64) {
        if self.is_json {
            self.finish_json(
                ObjectBuilder::new()
                    .raw_field("old_revision", old_revision)
                    .raw_field("new_revision", new_revision),
            );
        }
    }

    /// Returns the start of the JSON document for the first item, and a comma for the others.
    fn json_separator(&mut self) -> &'static str {
        match std::mem::replace(&mut self.has_json_started, true) {
            true => ",",
            false => JSON_START,
        }
    }

    fn print_json_item(&mut self, item: ObjectBuilder) {
        print_text(&format!("{}{}", self.json_separator(), item.finish()));
    }

    /// Closes the list, and ends the document with the fields of `summary`.
    fn finish_json(&self, summary: ObjectBuilder) {
        let before = if self.has_json_started {
            ""
        } else {
            JSON_START
        };
        print_text(&format!(
            "{before}],{}\n",
            summary.finish().trim_start_matches('{')
        ));
    }

    /// Quotes all but plain words, so that no key can look like another.
    pub(super) fn format_key(&self, key: &[u8]) -> String {
        if !self.hex && key.iter().any(|byte| b" \t\"".contains(byte)) {
            return go::quote(key);
        }
        self.format_line(key)
    }

    pub(super) fn format_line(&self, line: &[u8]) -> String {
        if self.hex {
            return line.iter().map(|byte| format!("\\x{byte:02x}")).collect();
        }
        escape(line)
    }

    fn format_values(&self, change: &KeyChange) -> String {
        let sides = [&change.old, &change.new];
        let mut text = String::new();
        let [old_lease, new_lease] = sides.map(|pair| match pair {
            Some(pair) if pair.lease != 0 => format!("{:016x}", pair.lease),
            _ => "none".to_owned(),
        });
        if old_lease != new_lease {
            text += &format!("    lease: {old_lease} -> {new_lease}\n");
        }
        let values = sides.map(|pair| pair.as_ref().map(|pair| &pair.value[..]));
        if self.hex {
            return text + &self.format_lines(values);
        }
        text + &match sides.map(decode_side) {
            [Some(Ok(Stored::Object(old))), Some(Ok(Stored::Object(new)))] => {
                self.format_fields(&compare(&old, &new, Secrets::Shown))
            }
            stored => {
                let [old, new] = stored.map(|side| describe(side?, Secrets::Shown));
                let [old, new] = [old.as_deref(), new.as_deref()].map(|it| it.map(str::as_bytes));
                match self.format_lines([old.or(values[0]), new.or(values[1])]) {
                    // Both sides are encrypted, or damaged, in the same way.
                    lines if lines.is_empty() && old.is_some() => {
                        format!("    cannot compare: {}\n", escape(old.unwrap_or_default()))
                    }
                    lines => lines,
                }
            }
        }
    }

    fn format_fields(&self, changes: &[FieldChange<'_>]) -> String {
        if changes.is_empty() {
            return format!("    {ONLY_BOOKKEEPING}\n");
        }
        let lines = changes.iter().map(|change| {
            let texts = [change.old, change.new].map(|side| side.and_then(Value::as_str));
            match texts {
                // A file in a ConfigMap is compared line by line.
                [Some(old), Some(new)] if old.contains('\n') && new.contains('\n') => {
                    let lines = self.format_lines(texts.map(|it| it.map(str::as_bytes)));
                    format!("    {}:\n{lines}", escape(change.path.as_bytes()))
                }
                _ => format!("    {}\n", field_line(change, usize::MAX)),
            }
        });
        lines.collect()
    }

    fn format_lines(&self, sides: [Option<&[u8]>; 2]) -> String {
        let [old, new]: [Vec<&[u8]>; 2] = sides.map(|value| {
            let is_line_break = |byte: &u8| *byte == b'\n' && !self.hex;
            let lines = value.into_iter().flat_map(|it| it.split(is_line_break));
            lines.collect()
        });
        let mut text = String::new();
        let deadline = Instant::now() + LINE_DIFF_TIME_MAX;
        let edits = capture_diff_slices_deadline(Algorithm::Myers, &old, &new, Some(deadline));
        for hunk in group_diff_ops(edits, CONTEXT_LINES) {
            if let Some(start @ 1..) = hunk.first().map(|edit| edit.old_range().start) {
                text += &format!("    @@ line {}\n", start + 1);
            }
            for line in hunk.iter().flat_map(|edit| edit.iter_changes(&old, &new)) {
                text += &format!("    {}{}\n", line.tag(), self.format_line(line.value()));
            }
        }
        text
    }
}

fn decode_side(pair: &Option<KeyValue>) -> Option<Result<Stored<'_>, DecodeError>> {
    pair.as_ref().map(|it| decode(&it.value, it.mod_revision))
}

fn changed_fields_json(change: &KeyChange) -> Option<String> {
    match [&change.old, &change.new].map(decode_side) {
        [Some(Ok(Stored::Object(old))), Some(Ok(Stored::Object(new)))] => {
            Some(fields_to_json(&compare(&old, &new, Secrets::Shown)))
        }
        _ => None,
    }
}

/// Prints the keys of an undo, and then a summary.
pub(crate) struct UndoPrinter {
    list: ChangePrinter,
    counts: BTreeMap<UndoAction, usize>,
    terminating: usize,
    /// The old revision, if it was found from a time or in a backup.
    pub(crate) found_revision: Option<i64>,
    /// The value of `--to`, if that is a revision of this cluster.
    pub(crate) kept_revision: Option<i64>,
}

impl UndoPrinter {
    pub(crate) fn new(printer: Printer) -> Result<Self, CommandError> {
        Ok(Self {
            list: ChangePrinter::new(printer)?,
            counts: BTreeMap::new(),
            terminating: 0,
            found_revision: None,
            kept_revision: None,
        })
    }

    pub(crate) fn print_key(&mut self, key: &[u8], action: UndoAction) {
        *self.counts.entry(action).or_default() += 1;
        let (sign, name, note) = match action {
            UndoAction::Restore => ('+', "restore", ""),
            UndoAction::Change => ('~', "change", ""),
            UndoAction::Delete => ('-', "delete", ""),
            UndoAction::SkipLeased => ('!', "skip_leased", " (leased)"),
            UndoAction::SkipChanged => ('!', "skip_changed", " (changed since)"),
        };
        self.print_line(key, sign, name, note);
    }

    /// Prints a Kubernetes object that is skipped, because its versions from before its deletion are compacted.
    pub(crate) fn print_terminating_key(&mut self, key: &[u8]) {
        self.terminating += 1;
        self.print_line(key, '!', "skip_terminating", " (already terminating)");
    }

    fn print_line(&mut self, key: &[u8], sign: char, name: &str, note: &str) {
        if self.list.is_json {
            self.list.print_json_item(
                ObjectBuilder::new()
                    .bytes_field("key", key)
                    .string_field("action", name),
            );
        } else {
            print_text(&format!("{sign} {}{note}\n", self.list.format_key(key)));
        }
    }

    pub(crate) fn finish_preview(&self, plan: &UndoPlan, base_revision: i64, check: &str) {
        if self.list.is_json {
            return self.finish_undo(plan, base_revision, None);
        }
        self.print_summary(plan, ["Would restore", "change", "delete", "Skips"]);
        let flags = match self.found_revision {
            Some(revision) => format!("--to {revision} --confirm {base_revision}-{check}"),
            None => format!("--confirm {base_revision}-{check}"),
        };
        match plan.transactions() {
            0 => {
                let is_empty = self.counts.is_empty() && self.terminating == 0;
                if let Some(to) = self.kept_revision.filter(|to| is_empty && *to > 1) {
                    print_text(&format!(
                        "--to {to} keeps what that revision did. To revert it, use --revision {to}.\n"
                    ));
                } else if let Some(found) = self.found_revision.filter(|_| is_empty) {
                    print_text(&format!(
                        "This compares with revision {found}. If the mistake is not newer than that, give an earlier --to.\n"
                    ));
                }
            }
            1 => print_text(&format!("To apply, add {flags}\n")),
            count => print_text(&format!(
                "This takes {count} transactions, so it is not atomic.\n\
                 To apply, add --batches {flags}\n"
            )),
        }
    }

    /// `revision` is that of the last write, or `None` unless the whole plan was applied.
    pub(crate) fn finish_undo(&self, plan: &UndoPlan, base_revision: i64, revision: Option<i64>) {
        if self.list.is_json {
            let summary = ObjectBuilder::new()
                .number_field("to", self.found_revision.unwrap_or_default())
                .raw_field("confirm", base_revision)
                .raw_field("transactions", plan.transactions())
                .raw_field("written", plan.keys_written())
                .number_field("revision", revision.unwrap_or_default());
            self.list.finish_json(summary);
        } else if let Some(revision) = revision {
            self.print_summary(plan, ["Restored", "changed", "deleted", "Skipped"]);
            if plan.transactions() > 0 {
                print_text(&format!("The new revision is {revision}.\n"));
            }
        }
    }

    fn print_summary(&self, plan: &UndoPlan, [restore, change, delete, skip]: [&str; 4]) {
        let count = |action| self.counts.get(&action).copied().unwrap_or_default();
        let mut text = match plan.transactions() {
            0 => "Nothing to undo.".to_owned(),
            _ => format!(
                "{restore} {}, {change} {} and {delete} {}.",
                count_keys(count(UndoAction::Restore)),
                count(UndoAction::Change),
                count(UndoAction::Delete)
            ),
        };
        if let skipped @ 1.. =
            count(UndoAction::SkipLeased) + count(UndoAction::SkipChanged) + self.terminating
        {
            text += &format!(" {skip} {}.", count_keys(skipped));
        }
        print_text(&(text + "\n"));
    }
}

pub(crate) fn count_keys(count: usize) -> String {
    format!("{count} {}", if count == 1 { "key" } else { "keys" })
}
