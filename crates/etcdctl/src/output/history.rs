//! Output of `history`.

use bytes::Bytes;
use chrono::{DateTime, Local};
use kvorum_cli::json::{self, ObjectBuilder};
use kvorum_cli::{CommandError, print_text};
use kvorum_kubernetes::{Root, Secrets, Stored, decode_outline};
use kvorum_proto::kvorumpb::{Author, Change};
use kvorum_proto::mvccpb::KeyValue;

use super::Printer;
use super::changes::ChangePrinter;
use super::columns::{escape, format_count, render_columns};
use super::insight::{headings, print_json};
use super::json::key_value_json;
use super::story::{DELETED, Story, tell};

/// Longer values are cut in a table, which then usually fits into 80 columns.
const VALUE_CHARS_MAX: usize = 28;

/// What the user has asked about.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Layout {
    /// One key. Each row has its value.
    Key,
    /// A prefix. Each revision has one row, with its first key.
    Prefix,
    /// Kubernetes objects. Each has a row of its own, also if one revision has changed several.
    Objects,
}

/// Where a history was found.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Origin {
    Member,
    /// Before this revision, short-lived keys may be missing.
    Etcd {
        searched_from: i64,
    },
    Saved,
}

pub(crate) struct History {
    /// Newest first.
    pub(crate) rows: Vec<Row>,
    /// Where the next page starts; 0 after the last.
    pub(crate) next_revision: i64,
    pub(crate) compact_revision: i64,
}

/// A change, and what [`HistoryPrinter::describe`] has made of its values.
pub(crate) struct Row {
    pub(crate) change: Change,
    /// The start of the value, ready to print.
    excerpt: String,
    story: Option<Story>,
}

impl From<Change> for Row {
    fn from(change: Change) -> Self {
        Self {
            change,
            excerpt: String::new(),
            story: None,
        }
    }
}

impl Row {
    pub(crate) fn key(&self) -> &[u8] {
        self.change.kv.as_ref().map_or(&[], |pair| &pair.key)
    }

    fn key_count(&self) -> u64 {
        self.change.puts + self.change.deletes
    }
}

/// Has the same formats as `diff`, and shows keys and values in the same way.
pub(crate) struct HistoryPrinter {
    keys: ChangePrinter,
    layout: Layout,
    secrets: Secrets,
}

impl HistoryPrinter {
    pub(crate) fn new(
        printer: Printer,
        layout: Layout,
        with_values: bool,
    ) -> Result<Self, CommandError> {
        Ok(Self {
            keys: ChangePrinter::new(printer)?,
            layout,
            secrets: if with_values {
                Secrets::Shown
            } else {
                Secrets::Hidden
            },
        })
    }

    /// Below a prefix, only the values at keys like those of Kubernetes are read.
    pub(crate) fn needs_value(&self, row: &Row) -> bool {
        let is_put = row.change.kv.as_ref().is_some_and(|pair| pair.version > 0);
        is_put
            && (self.layout != Layout::Prefix
                || Root::of_prefix(row.key()).locate(row.key()).is_some())
    }

    pub(crate) fn lists_objects(&self) -> bool {
        self.layout == Layout::Objects
    }

    pub(crate) fn needs_previous(&self, pair: &KeyValue) -> bool {
        pair.version > 1
            && !self.keys.hex
            && matches!(decode_outline(&pair.value), Ok(Stored::Object(_)))
    }

    /// Keeps what will be printed of a row's value, and drops the rest.
    pub(crate) fn describe(&self, row: &mut Row, previous: Option<&KeyValue>) {
        let Some(pair) = &mut row.change.kv else {
            return;
        };
        let story = tell(pair, previous, self.secrets);
        let is_hidden =
            self.secrets == Secrets::Hidden && story.as_ref().is_some_and(|it| it.is_confidential);
        if is_hidden || self.layout != Layout::Key {
            pair.value.clear();
        }
        row.story = story.filter(|_| !self.keys.hex);
        row.excerpt = match &row.story {
            Some(story) => escape(story.object.as_bytes()),
            None => shorten(self.keys.format_line(&pair.value)),
        };
        // Both are slices of a message or a file, which they would keep in memory.
        pair.key = Bytes::copy_from_slice(&pair.key);
        pair.value = Bytes::copy_from_slice(if self.keys.is_json { &pair.value } else { &[] });
    }

    pub(crate) fn print(&self, history: &History, origin: Origin) {
        let searched_from = match origin {
            Origin::Etcd { searched_from } => searched_from,
            Origin::Member | Origin::Saved => 0,
        };
        if self.keys.is_json {
            return print_json(
                ObjectBuilder::new()
                    .raw_field("changes", json::array(history.rows.iter().map(row_to_json)))
                    .number_field("next_revision", history.next_revision)
                    .number_field("compact_revision", history.compact_revision)
                    .number_field("searched_from", searched_from),
            );
        }
        let mut text = match (history.rows.is_empty(), self.layout) {
            (false, _) => self.render_table(&history.rows, origin),
            (true, Layout::Prefix | Layout::Objects) => "No changes found.\n".to_owned(),
            (true, Layout::Key) => {
                "No changes found. For all keys that start like this, add --prefix.\n".to_owned()
            }
        };
        if searched_from > history.compact_revision.max(history.next_revision).max(2) {
            text += &format!(
                "Before revision {searched_from}, keys that existed only for a short time may be missing.\n\
                 A snapshot in --from has them all.\n"
            );
        }
        if self.layout == Layout::Objects && history.rows.iter().any(|row| row.key_count() > 1) {
            text += "The last row stands for several objects, and describes only the first. To list all, add --limit 0.\n";
        }
        text += &match (history.next_revision, history.compact_revision) {
            (next @ 1.., _) => format!("For older changes, use --rev {next}.\n"),
            (_, compacted @ 1..) => format!("Revisions before {compacted} are compacted.\n"),
            _ => String::new(),
        };
        if searched_from > 0 && history.rows.iter().all(|row| row.story.is_none()) {
            text += "This server does not tell who made a change.\n";
        }
        print_text(&text);
    }

    fn render_table(&self, rows: &[Row], origin: Origin) -> String {
        let has_objects =
            self.layout == Layout::Objects || rows.iter().any(|row| row.story.is_some());
        let has_authors = rows.iter().any(|row| row.change.author.is_some());
        // Saved data has times at most.
        let has_callers = has_authors && origin != Origin::Saved;
        let last = if self.layout == Layout::Key {
            "VALUE"
        } else {
            "KEY"
        };
        let mut table = vec![headings([
            "REVISION", "CHANGE", "TIME", "USER", "FROM", "MANAGER", last,
        ])];
        table.extend(rows.iter().map(|row| self.cells(row, has_objects)));
        for cells in &mut table {
            let mut is_shown = [
                true,
                true,
                has_authors,
                has_callers,
                has_callers,
                has_objects,
                true,
            ]
            .into_iter();
            cells.retain(|_| is_shown.next() == Some(true));
        }
        let (table, mut text) = (render_columns(&table, 0), String::new());
        // No cell has a line break, and the first line is the heading.
        let stories = [None]
            .into_iter()
            .chain(rows.iter().map(|row| row.story.as_ref()));
        for (line, story) in table.split_inclusive('\n').zip(stories) {
            text += line;
            for detail in story.into_iter().flat_map(|it| &it.lines) {
                text.extend(["    ", detail, "\n"]);
            }
        }
        text
    }

    fn cells(&self, row: &Row, has_objects: bool) -> Vec<String> {
        let change = &row.change;
        let author = change.author.clone().unwrap_or_default();
        let kind = match (change.puts, change.deletes, &row.story) {
            (1, 0, Some(story)) => story.event,
            (_, 0, _) => "put",
            (0, ..) if has_objects => DELETED,
            (0, ..) => "delete",
            _ => "both",
        };
        let from = match (author.address.as_str(), author.member.as_str()) {
            ("", "") => "-".to_owned(),
            ("", member) => format!("via {}", escape(member.as_bytes())),
            (address, _) => escape(address.as_bytes()),
        };
        let key = self.keys.format_key(row.key());
        let mut last = match row.key_count() {
            _ if self.layout == Layout::Key => row.excerpt.clone(),
            ..=1 => key,
            keys => format!("{key} and {} more", format_count(keys - 1)),
        };
        if author.lease != 0 {
            last = format!("{last} (lease {:016x})", author.lease)
                .trim_start()
                .to_owned();
        }
        let or_dash = |name: &str| escape(if name.is_empty() { "-" } else { name }.as_bytes());
        vec![
            change.revision.to_string(),
            kind.to_owned(),
            format_time(author.time),
            or_dash(&author.user),
            from,
            or_dash(row.story.as_ref().map_or("", |story| &story.manager)),
            last,
        ]
    }
}

fn shorten(value: String) -> String {
    match value.chars().nth(VALUE_CHARS_MAX) {
        Some(_) => value
            .chars()
            .take(VALUE_CHARS_MAX - 3)
            .chain("...".chars())
            .collect(),
        None => value,
    }
}

/// Local time, with the date if it is more than half a day ago.
fn format_time(seconds: i64) -> String {
    let Some(time) = DateTime::from_timestamp(seconds, 0).filter(|_| seconds != 0) else {
        return "-".to_owned();
    };
    let time = time.with_timezone(&Local);
    let is_recent = (Local::now() - time).num_hours() < 12;
    time.format(if is_recent { "%H:%M:%S" } else { "%b %d %H:%M" })
        .to_string()
}

fn row_to_json(row: &Row) -> ObjectBuilder {
    let author = |author: &Author| {
        ObjectBuilder::new()
            .number_field("time", author.time)
            .string_field("user", &author.user)
            .string_field("address", &author.address)
            .string_field("member", &author.member)
            .number_field("lease", author.lease)
    };
    let story = |story: &Story| {
        ObjectBuilder::new()
            .string_field("event", story.event)
            .string_field("object", &story.object)
            .string_field("manager", &story.manager)
            .optional_field("fields", story.fields_json.as_ref())
    };
    let change = &row.change;
    ObjectBuilder::new()
        .raw_field("revision", change.revision)
        .raw_field("puts", change.puts)
        .raw_field("deletes", change.deletes)
        .optional_field("kv", change.kv.as_ref().map(key_value_json))
        .optional_field("author", change.author.as_ref().map(author))
        .optional_field("kubernetes", row.story.as_ref().map(story))
}
