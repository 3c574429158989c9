//! Output of `top`.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use bytes::Bytes;
use kvorum_cli::json::{self, ObjectBuilder};
use kvorum_cli::{CommandError, go, print_text};
use kvorum_proto::kvorumpb::TopRequest;
use kvorum_proto::kvorumpb::top_request::Grouping;

use super::Printer;
use super::changes::ChangePrinter;
use super::columns::{escape, format_bytes, format_count, render_columns};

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

pub(super) fn headings<const N: usize>(names: [&str; N]) -> Vec<String> {
    names.map(str::to_owned).into()
}

pub(super) fn print_json(object: ObjectBuilder) {
    print_text(&json::escape_invisible(object.finish() + "\n"));
}

/// A rare request must not look like none.
fn format_rate(rate: f64) -> String {
    match rate > 0.0 && rate < 9.95 {
        true => format!("{:.1}", rate.max(0.1)),
        false => format_count(rate.round() as u64),
    }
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
