//! Output of `du`, `history` and `top`.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use bytes::Bytes;
use chrono::{DateTime, Local};
use kvorum_cli::json::{self, ObjectBuilder};
use kvorum_cli::{CommandError, go, print_text};
use kvorum_proto::kvorumpb::top_request::Grouping;
use kvorum_proto::kvorumpb::{Author, Change, HistoryResponse, PrefixQuota, TopRequest, UsageRow};

use super::Printer;
use super::changes::ChangePrinter;
use super::columns::{escape, format_bytes, format_count, render_columns};
use super::json::key_value_json;
use super::kubernetes::describe_object;

/// Longer values are cut in a table, which then usually fits into 80 columns.
const VALUE_CHARS_MAX: usize = 28;

/// The sizes that a server could tell. The number is that of their columns.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum KnownSizes {
    None = 0,
    Live = 1,
    LiveAndHistory = 2,
}

/// Amounts per second.
#[derive(Default)]
pub(crate) struct Rates {
    pub(crate) reads: f64,
    pub(crate) writes: f64,
    pub(crate) received_bytes: f64,
    pub(crate) sent_bytes: f64,
}

/// One screen of `top`.
#[derive(Default)]
pub(crate) struct Load {
    pub(crate) seen: BTreeSet<String>,
    /// Members or endpoints, each with the reason.
    pub(crate) not_seen: BTreeMap<String, String>,
    pub(crate) rows: Vec<(Bytes, Rates)>,
    pub(crate) total: Rates,
}

/// Has the same formats as `diff`, and shows keys and values in the same way.
pub(crate) struct InsightPrinter(ChangePrinter);

impl InsightPrinter {
    pub(crate) fn new(printer: Printer) -> Result<Self, CommandError> {
        ChangePrinter::new(printer).map(Self)
    }

    pub(crate) fn is_json(&self) -> bool {
        self.0.is_json
    }

    pub(crate) fn print_usage(
        &self,
        rows: &[UsageRow],
        total: &UsageRow,
        quotas: &[PrefixQuota],
        (sizes, revision): (KnownSizes, i64),
    ) {
        if self.is_json() {
            let to_json = |row: &UsageRow| {
                ObjectBuilder::new()
                    .bytes_field("prefix", &row.prefix)
                    .raw_field("keys", row.keys)
                    .raw_field_unless(sizes < KnownSizes::Live, "live_bytes", row.live_bytes)
                    .raw_field_unless(
                        sizes < KnownSizes::LiveAndHistory,
                        "history_bytes",
                        row.history_bytes,
                    )
            };
            let list = json::array(rows.iter().map(to_json));
            return print_json(
                ObjectBuilder::new()
                    .raw_field("rows", list)
                    .raw_field("total", to_json(total))
                    .array_field("quotas", quotas.iter().map(quota_to_json)),
            );
        }
        let cells = |row: &UsageRow, name: String| {
            vec![
                format_count(row.keys),
                format_bytes(row.live_bytes),
                format_bytes(row.history_bytes),
                name,
            ]
        };
        let mut table = vec![headings(["KEYS", "LIVE", "HISTORY", "PREFIX"])];
        let mut others = total.clone();
        for row in rows {
            table.push(cells(row, self.0.format_key(&row.prefix)));
            others.keys = others.keys.saturating_sub(row.keys);
            others.live_bytes = others.live_bytes.saturating_sub(row.live_bytes);
            others.history_bytes = others.history_bytes.saturating_sub(row.history_bytes);
        }
        // These labels have a space, so a key of the same name would be quoted.
        if others != UsageRow::default() {
            table.push(cells(&others, "in smaller rows; see --limit".to_owned()));
        }
        table.push(cells(total, "in total".to_owned()));
        let numbers = 1 + sizes as usize;
        table.iter_mut().for_each(|row| drop(row.drain(numbers..3)));
        print_text(&render_columns(&table, numbers));
        let compaction =
            format!("To free the history of all keys: etcdctl compaction {revision}\n");
        print_text(match sizes {
            KnownSizes::None => {
                "This server reports no sizes. Add --scan to download the values.\n"
            }
            KnownSizes::Live => {
                "These are the bytes of keys and values. This server reports no history.\n"
            }
            KnownSizes::LiveAndHistory if total.history_bytes > 0 => &compaction,
            KnownSizes::LiveAndHistory => "",
        });
        if !quotas.is_empty() {
            self.print_quotas(quotas);
        }
    }

    fn print_quotas(&self, quotas: &[PrefixQuota]) {
        let cell = |used, limit: Option<u64>, format: fn(u64) -> String| match limit {
            Some(limit) => format!("{} of {}", format(used), format(limit)),
            None => format(used),
        };
        let mut table = vec![headings(["KEYS", "WITH HISTORY", "LIMITED PREFIX"])];
        table.extend(quotas.iter().map(|row| {
            vec![
                cell(row.keys, row.keys_max, format_count),
                cell(row.bytes, row.bytes_max, format_bytes),
                self.0.format_key(&row.prefix),
            ]
        }));
        print_text(&format!("\n{}", render_columns(&table, 2)));
    }

    /// `searched_from` is set after a search with etcd's API.
    pub(crate) fn print_history(
        &self,
        found: &HistoryResponse,
        is_prefix: bool,
        searched_from: Option<i64>,
    ) {
        if self.is_json() {
            return print_json(
                ObjectBuilder::new()
                    .raw_field(
                        "changes",
                        json::array(found.changes.iter().map(change_to_json)),
                    )
                    .number_field("next_revision", found.next_revision)
                    .number_field("compact_revision", found.compact_revision)
                    .number_field("searched_from", searched_from.unwrap_or(0)),
            );
        }
        let last = if is_prefix { "KEY" } else { "VALUE" };
        let mut table = vec![headings([
            "REVISION", "CHANGE", "TIME", "USER", "FROM", last,
        ])];
        table.extend(
            found
                .changes
                .iter()
                .map(|change| self.change_cells(change, is_prefix)),
        );
        if found.changes.iter().all(|change| change.author.is_none()) {
            table.iter_mut().for_each(|row| drop(row.drain(2..5)));
        }
        print_text(&match (found.changes.is_empty(), is_prefix) {
            (false, _) => render_columns(&table, 0),
            (true, true) => "No changes found.\n".to_owned(),
            (true, false) => {
                "No changes found. For all keys that start like this, add --prefix.\n".to_owned()
            }
        });
        print_text(
            &match (found.next_revision, found.compact_revision, searched_from) {
                (next @ 1.., ..) => format!("For older changes, use --rev {next}.\n"),
                (_, compacted @ 1.., _) => format!("Revisions before {compacted} are compacted.\n"),
                (.., Some(first @ 2..)) => format!(
                    "Changes before revision {first} may be missing; use --rev {}.\n",
                    first - 1
                ),
                _ => String::new(),
            },
        );
        if searched_from.is_some() {
            print_text("This server does not tell who made a change.\n");
        }
    }

    fn change_cells(&self, change: &Change, is_prefix: bool) -> Vec<String> {
        let kv = change.kv.clone().unwrap_or_default();
        let author = change.author.clone().unwrap_or_default();
        let kind = match (change.puts, change.deletes) {
            (_, 0) => "put",
            (0, _) => "delete",
            _ => "both",
        };
        let from = match (author.address.as_str(), author.member.as_str()) {
            ("", "") => "-".to_owned(),
            ("", member) => format!("via {}", escape(member.as_bytes())),
            (address, _) => escape(address.as_bytes()),
        };
        let mut last = match change.puts + change.deletes {
            _ if !is_prefix => match describe_object(&kv.value).filter(|_| !self.0.hex) {
                Some(object) => escape(object.as_bytes()),
                None => shorten(self.0.format_line(&kv.value)),
            },
            ..=1 => self.0.format_key(&kv.key),
            keys => format!(
                "{} and {} more",
                self.0.format_key(&kv.key),
                format_count(keys - 1)
            ),
        };
        if author.lease != 0 {
            last = format!("{last} (lease {:016x})", author.lease)
                .trim_start()
                .to_owned();
        }
        let user = if author.user.is_empty() {
            "-"
        } else {
            &author.user
        };
        vec![
            change.revision.to_string(),
            kind.to_owned(),
            format_time(author.time),
            escape(user.as_bytes()),
            from,
            last,
        ]
    }

    pub(crate) fn print_load(&self, load: &Load, request: &TopRequest) {
        if self.is_json() {
            return print_json(load_to_json(load, request.by()));
        }
        let seen: Vec<String> = load
            .seen
            .iter()
            .map(|name| escape(name.as_bytes()))
            .collect();
        let interval = go::format_duration(Duration::from_millis(request.duration_ms.into()));
        let mut text = format!("Counted for {interval} on {}.\n", seen.join(", "));
        for (name, reason) in &load.not_seen {
            text += &format!(
                "Not seen: {} ({}).\n",
                escape(name.as_bytes()),
                escape(reason.as_bytes())
            );
        }
        let cells = |rates: &Rates, name: String| {
            let [received, sent] =
                [rates.received_bytes, rates.sent_bytes].map(|it| format_bytes(it.ceil() as u64));
            vec![
                format_rate(rates.reads),
                format_rate(rates.writes),
                received,
                sent,
                name,
            ]
        };
        let mut table = vec![headings([
            "READS/s",
            "WRITES/s",
            "IN/s",
            "OUT/s",
            request.by().as_str_name(),
        ])];
        table.extend(load.rows.iter().map(|(name, rates)| match name.is_empty() {
            true => cells(rates, "without a key".to_owned()),
            false => cells(rates, self.0.format_key(name)),
        }));
        table.push(cells(&load.total, "in total".to_owned()));
        print_text(&(text + &render_columns(&table, 4)));
    }
}

fn headings<const N: usize>(names: [&str; N]) -> Vec<String> {
    names.map(str::to_owned).into()
}

fn quota_to_json(row: &PrefixQuota) -> ObjectBuilder {
    ObjectBuilder::new()
        .bytes_field("prefix", &row.prefix)
        .raw_field("bytes", row.bytes)
        .optional_field("bytes_max", row.bytes_max)
        .raw_field("keys", row.keys)
        .optional_field("keys_max", row.keys_max)
}

fn print_json(object: ObjectBuilder) {
    print_text(&json::escape_invisible(&(object.finish() + "\n")));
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

/// A rare request must not look like none.
fn format_rate(rate: f64) -> String {
    match rate > 0.0 && rate < 9.95 {
        true => format!("{:.1}", rate.max(0.1)),
        false => format_count(rate.round() as u64),
    }
}

fn change_to_json(change: &Change) -> ObjectBuilder {
    let author = |author: &Author| {
        ObjectBuilder::new()
            .number_field("time", author.time)
            .string_field("user", &author.user)
            .string_field("address", &author.address)
            .string_field("member", &author.member)
            .number_field("lease", author.lease)
    };
    ObjectBuilder::new()
        .raw_field("revision", change.revision)
        .raw_field("puts", change.puts)
        .raw_field("deletes", change.deletes)
        .optional_field("kv", change.kv.as_ref().map(key_value_json))
        .optional_field("author", change.author.as_ref().map(author))
}

fn load_to_json(load: &Load, by: Grouping) -> ObjectBuilder {
    let row = |name: &[u8], rates: &Rates| {
        let named = match by {
            Grouping::Client => {
                ObjectBuilder::new().string_field("client", &String::from_utf8_lossy(name))
            }
            Grouping::Key => ObjectBuilder::new().bytes_field("key", name),
            Grouping::Prefix => ObjectBuilder::new().bytes_field("prefix", name),
        };
        named
            .raw_field("reads_per_second", format!("{:.2}", rates.reads))
            .raw_field("writes_per_second", format!("{:.2}", rates.writes))
            .raw_field("received_bytes_per_second", rates.received_bytes.ceil())
            .raw_field("sent_bytes_per_second", rates.sent_bytes.ceil())
    };
    let not_seen = load.not_seen.iter().map(|(name, reason)| {
        ObjectBuilder::new()
            .string_field("member", name)
            .string_field("reason", reason)
    });
    ObjectBuilder::new()
        .string_array_field("seen", &Vec::from_iter(load.seen.clone()))
        .raw_field("not_seen", json::array(not_seen))
        .raw_field(
            "rows",
            json::array(load.rows.iter().map(|(name, rates)| row(name, rates))),
        )
        .raw_field("total", row(&[], &load.total))
}
