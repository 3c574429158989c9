//! Output of `du`.

use kvorum_cli::json::{self, ObjectBuilder};
use kvorum_cli::{CommandError, print_text};
use kvorum_proto::kvorumpb::{PrefixQuota, UsageRow};

use super::Printer;
use super::changes::ChangePrinter;
use super::columns::{format_bytes, format_count, render_columns};
use super::insight::{headings, print_json};

/// The label of rows that are folders.
const PREFIX: &str = "prefix";

/// The sizes that a source could tell. The number is that of their columns.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum KnownSizes {
    None = 0,
    Live = 1,
    LiveAndHistory = 2,
}

/// The sentence below the table.
pub(crate) enum UsageAdvice {
    None,
    Scan,
    ServerHasNoHistory,
    /// The sizes are those of this revision.
    OneState(i64),
    /// A compaction at this revision would free the history.
    Compact(i64),
    KubernetesCompacts,
}

/// The answer of `du`.
pub(crate) struct Usage {
    pub(crate) rows: Vec<UsageRow>,
    pub(crate) total: UsageRow,
    pub(crate) quotas: Vec<PrefixQuota>,
    pub(crate) sizes: KnownSizes,
    pub(crate) advice: UsageAdvice,
}

/// Has the same formats as `diff`, and shows keys in the same way.
pub(crate) struct UsagePrinter {
    keys: ChangePrinter,
    /// What a row stands for: `prefix`, `namespace` or `kind`.
    label: &'static str,
}

impl UsagePrinter {
    pub(crate) fn new(printer: Printer, label: Option<&'static str>) -> Result<Self, CommandError> {
        Ok(Self {
            keys: ChangePrinter::new(printer)?,
            label: label.unwrap_or(PREFIX),
        })
    }

    pub(crate) fn print(&self, usage: &Usage) {
        if self.keys.is_json {
            let to_json = |row| self.row_to_json(row, usage.sizes);
            return print_json(
                ObjectBuilder::new()
                    .raw_field("rows", json::array(usage.rows.iter().map(to_json)))
                    .raw_field("total", to_json(&usage.total))
                    .array_field("quotas", usage.quotas.iter().map(quota_to_json)),
            );
        }
        print_text(&(self.render_table(usage) + &render_advice(&usage.advice)));
        if !usage.quotas.is_empty() {
            print_text(&format!("\n{}", self.render_quotas(&usage.quotas)));
        }
    }

    fn row_to_json(&self, row: &UsageRow, sizes: KnownSizes) -> ObjectBuilder {
        let named = match self.label {
            PREFIX => ObjectBuilder::new().bytes_field(PREFIX, &row.prefix),
            label => {
                ObjectBuilder::new().string_field(label, &String::from_utf8_lossy(&row.prefix))
            }
        };
        named
            .raw_field("keys", row.keys)
            .raw_field_unless(sizes < KnownSizes::Live, "live_bytes", row.live_bytes)
            .raw_field_unless(
                sizes < KnownSizes::LiveAndHistory,
                "history_bytes",
                row.history_bytes,
            )
    }

    fn render_table(&self, usage: &Usage) -> String {
        let cells = |row: &UsageRow, name: String| {
            vec![
                format_count(row.keys),
                format_bytes(row.live_bytes),
                format_bytes(row.history_bytes),
                name,
            ]
        };
        let heading = self.label.to_uppercase();
        let mut table = vec![headings(["KEYS", "LIVE", "HISTORY", &heading])];
        // Our own labels have a space, so a key of the same name would be quoted.
        table.extend(usage.rows.iter().map(|row| match row.prefix.is_empty() {
            true => cells(row, format!("without a {}", self.label)),
            false => cells(row, self.keys.format_key(&row.prefix)),
        }));
        let others = remainder(&usage.total, &usage.rows);
        if others != UsageRow::default() {
            table.push(cells(&others, "in smaller rows; see --limit".to_owned()));
        }
        table.push(cells(&usage.total, "in total".to_owned()));
        let numbers = 1 + usage.sizes as usize;
        table.iter_mut().for_each(|row| drop(row.drain(numbers..3)));
        render_columns(&table, numbers)
    }

    fn render_quotas(&self, quotas: &[PrefixQuota]) -> String {
        let cell = |used, limit: Option<u64>, format: fn(u64) -> String| match limit {
            Some(limit) => format!("{} of {}", format(used), format(limit)),
            None => format(used),
        };
        let mut table = vec![headings(["KEYS", "WITH HISTORY", "LIMITED PREFIX"])];
        table.extend(quotas.iter().map(|row| {
            vec![
                cell(row.keys, row.keys_max, format_count),
                cell(row.bytes, row.bytes_max, format_bytes),
                self.keys.format_key(&row.prefix),
            ]
        }));
        render_columns(&table, 2)
    }
}

/// The part of `total` that is in none of the `rows`.
pub(crate) fn remainder(total: &UsageRow, rows: &[UsageRow]) -> UsageRow {
    let left = |size: fn(&UsageRow) -> u64| size(total).saturating_sub(rows.iter().map(size).sum());
    UsageRow {
        keys: left(|it| it.keys),
        live_bytes: left(|it| it.live_bytes),
        history_bytes: left(|it| it.history_bytes),
        ..UsageRow::default()
    }
}

fn render_advice(advice: &UsageAdvice) -> String {
    match advice {
        UsageAdvice::None => String::new(),
        UsageAdvice::Scan => {
            "This server reports no sizes. Add --scan to download the values.\n".to_owned()
        }
        UsageAdvice::ServerHasNoHistory => {
            "These are the bytes of keys and values. This server reports no history.\n".to_owned()
        }
        UsageAdvice::OneState(revision) => {
            format!("These are the bytes of keys and values at revision {revision}.\n")
        }
        UsageAdvice::Compact(revision) => {
            format!("To free the history of all keys: etcdctl compaction {revision}\n")
        }
        UsageAdvice::KubernetesCompacts => {
            "Kubernetes frees the history itself, by default every five minutes.\n".to_owned()
        }
    }
}

fn quota_to_json(row: &PrefixQuota) -> ObjectBuilder {
    ObjectBuilder::new()
        .bytes_field("prefix", &row.prefix)
        .raw_field("bytes", row.bytes)
        .optional_field("bytes_max", row.bytes_max)
        .raw_field("keys", row.keys)
        .optional_field("keys_max", row.keys_max)
}
