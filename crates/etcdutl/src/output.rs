//! The output formats of etcdutl's `--write-out`.
//!
//! Source: v3.7.1 `etcdutl/etcdutl/printer*.go`.

use kvorum_cli::frame::{render_ascii_table, render_table};
use kvorum_cli::json::ObjectBuilder;
use kvorum_cli::{CommandError, OutputFormat, go, print_text};
use kvorum_mvcc::HashKv;

/// The tool whose output is reproduced.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ToolStyle {
    Etcdutl,
    /// etcdctl 3.4 and 3.5: tables are ASCII, and a snapshot's status has no version and counts all records.
    Etcdctl35,
}

/// The table header, the name and value for `fields`, and the value for `simple` and `table`.
type Column = (&'static str, &'static str, String, String);

/// A column that has the same value in all formats.
fn column(head: &'static str, name: &'static str, value: impl ToString) -> Column {
    (head, name, value.to_string(), value.to_string())
}

fn print_row(
    format: OutputFormat,
    style: ToolStyle,
    columns: &[Column],
    json: ObjectBuilder,
) -> Result<(), CommandError> {
    let row = Vec::from_iter(columns.iter().map(|(.., cell)| cell.clone()));
    let text = match format {
        OutputFormat::Fields => columns
            .iter()
            .map(|(_, name, value, _)| format!("\"{name}\" : {value}\n"))
            .collect(),
        OutputFormat::Json => format!("{}\n", json.finish()),
        OutputFormat::Simple => format!("{}\n", row.join(", ")),
        OutputFormat::Table => {
            let head: Vec<&str> = columns.iter().map(|(head, ..)| *head).collect();
            match style {
                ToolStyle::Etcdutl => render_table(&head, &[row]),
                ToolStyle::Etcdctl35 => render_ascii_table(&head, &[row]),
            }
        }
        OutputFormat::Protobuf => {
            let text = "protobuf not supported as output format";
            return Err(CommandError::bad_feature(text));
        }
    };
    print_text(&text);
    Ok(())
}

/// The result of `snapshot status`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct SnapshotFileStatus {
    /// CRC-32C of the bucket names, keys and values, in file order.
    pub(crate) hash: u32,
    /// Revision of the last change; 0 if there is none.
    pub(crate) revision: i64,
    /// Number of keys in the snapshot that are not deleted.
    pub(crate) total_keys: usize,
    /// Number of records in all buckets, including old revisions and metadata.
    pub(crate) total_pairs: usize,
    /// Total size of the snapshot's database pages, in bytes.
    pub(crate) total_size: u64,
    /// Storage version; empty in files from before etcd 3.6.
    pub(crate) version: String,
}

pub(crate) fn print_status(
    format: OutputFormat,
    style: ToolStyle,
    status: &SnapshotFileStatus,
) -> Result<(), CommandError> {
    let total_keys = match style {
        ToolStyle::Etcdutl => status.total_keys,
        ToolStyle::Etcdctl35 => status.total_pairs,
    };

    let mut columns = vec![
        (
            "HASH",
            "Hash",
            status.hash.to_string(),
            format!("{:x}", status.hash),
        ),
        column("REVISION", "Revision", status.revision),
        column("TOTAL KEYS", "Keys", total_keys),
        (
            "TOTAL SIZE",
            "Size",
            status.total_size.to_string(),
            go::humanize_bytes(status.total_size),
        ),
    ];
    let mut json = ObjectBuilder::new()
        .raw_field("hash", status.hash)
        .raw_field("revision", status.revision)
        .raw_field("totalKey", total_keys)
        .raw_field("totalSize", status.total_size);
    if style == ToolStyle::Etcdutl {
        columns.push(column("VERSION", "Version", &status.version));
        json = json.raw_field("version", go::json_string(&status.version));
    }
    print_row(format, style, &columns, json)
}

pub(crate) fn print_hash(format: OutputFormat, hash: &HashKv) -> Result<(), CommandError> {
    let columns = [
        column("HASH", "Hash", hash.hash),
        column("HASH REVISION", "Hash revision", hash.revision),
        column(
            "COMPACT REVISION",
            "Compact revision",
            hash.compact_revision,
        ),
    ];
    let json = ObjectBuilder::new()
        .raw_field("hash", hash.hash)
        .raw_field("hashRevision", hash.revision)
        .raw_field("compactRevision", hash.compact_revision);
    print_row(format, ToolStyle::Etcdutl, &columns, json)
}
