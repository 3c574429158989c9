//! The output formats of etcdutl's `--write-out`.
//!
//! Source: v3.7.1 `etcdutl/etcdutl/printer*.go`.

use kvorum_cli::frame::{render_ascii_table, render_table};
use kvorum_cli::json::ObjectBuilder;
use kvorum_cli::{CommandError, ParsedArgs, failure, go, print_text};
use kvorum_mvcc::HashKv;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum WriteOutFormat {
    Fields,
    Json,
    Protobuf,
    Simple,
    Table,
}

impl WriteOutFormat {
    pub(crate) fn from_flag(line: &ParsedArgs) -> Result<Self, CommandError> {
        Ok(match line.string_flag("write-out").as_str() {
            "fields" => Self::Fields,
            "json" => Self::Json,
            "protobuf" => Self::Protobuf,
            "simple" => Self::Simple,
            "table" => Self::Table,
            _ => {
                let text = "unsupported output format";
                return Err(CommandError::new(failure::BAD_FEATURE, text));
            }
        })
    }
}

/// The tool whose output is reproduced.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ToolStyle {
    Etcdutl,
    /// etcdctl 3.4 and 3.5: tables are ASCII, and a snapshot's status has no version and counts all records.
    Etcdctl35,
}

pub(crate) struct OutputRow<'a> {
    pub(crate) style: ToolStyle,
    /// Per column: table header, name and value for `fields`, and value for `simple` and `table`.
    pub(crate) columns: &'a [(&'a str, &'a str, String, String)],
    pub(crate) json: ObjectBuilder,
}

pub(crate) fn print_row(format: WriteOutFormat, output: OutputRow<'_>) -> Result<(), CommandError> {
    let row = || -> Vec<String> {
        let columns = output.columns.iter();
        columns.map(|(_, _, _, cell)| cell.clone()).collect()
    };
    let text = match format {
        WriteOutFormat::Fields => output
            .columns
            .iter()
            .map(|(_, name, value, _)| format!("\"{name}\" : {value}\n"))
            .collect(),
        WriteOutFormat::Json => format!("{}\n", output.json.finish()),
        WriteOutFormat::Simple => format!("{}\n", row().join(", ")),
        WriteOutFormat::Table => {
            let head: Vec<&str> = output.columns.iter().map(|(head, ..)| *head).collect();
            match output.style {
                ToolStyle::Etcdutl => render_table(&head, &[row()]),
                ToolStyle::Etcdctl35 => render_ascii_table(&head, &[row()]),
            }
        }
        WriteOutFormat::Protobuf => {
            let text = "protobuf not supported as output format";
            return Err(CommandError::new(failure::BAD_FEATURE, text));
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
    format: WriteOutFormat,
    style: ToolStyle,
    status: &SnapshotFileStatus,
) -> Result<(), CommandError> {
    let total_keys = match style {
        ToolStyle::Etcdutl => status.total_keys,
        ToolStyle::Etcdctl35 => status.total_pairs,
    };
    let column = |head, name, value: String| (head, name, value.clone(), value);
    let mut columns = vec![
        (
            "HASH",
            "Hash",
            status.hash.to_string(),
            format!("{:x}", status.hash),
        ),
        column("REVISION", "Revision", status.revision.to_string()),
        column("TOTAL KEYS", "Keys", total_keys.to_string()),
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
        columns.push(column("VERSION", "Version", status.version.clone()));
        json = json.raw_field("version", go::json_string(&status.version));
    }
    let columns = &columns;
    print_row(
        format,
        OutputRow {
            style,
            columns,
            json,
        },
    )
}

pub(crate) fn print_hash(format: WriteOutFormat, hash: &HashKv) -> Result<(), CommandError> {
    let column = |head, name, value: String| (head, name, value.clone(), value);
    let columns = [
        column("HASH", "Hash", hash.hash.to_string()),
        column("HASH REVISION", "Hash revision", hash.revision.to_string()),
        column(
            "COMPACT REVISION",
            "Compact revision",
            hash.compact_revision.to_string(),
        ),
    ];
    let json = ObjectBuilder::new()
        .raw_field("hash", hash.hash)
        .raw_field("hashRevision", hash.revision)
        .raw_field("compactRevision", hash.compact_revision);
    let (style, columns) = (ToolStyle::Etcdutl, &columns);
    print_row(
        format,
        OutputRow {
            style,
            columns,
            json,
        },
    )
}
