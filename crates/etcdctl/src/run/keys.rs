//! The `put`, `get`, `del` and `compaction` commands.
//!
//! Source: v3.7.1 `etcdctl/ctlv3/command/put_command.go`, `get_command.go`, `del_command.go`,
//! `compaction_command.go`.

use std::time::Duration;

use bytes::Bytes;
use kvorum_client::KeyRange;
use kvorum_proto::etcdserverpb::range_request::{SortOrder, SortTarget};
use kvorum_proto::etcdserverpb::{DeleteRangeRequest, PutRequest, RangeRequest};

use super::if_lock::{fence_from_flag, from_fence_error};
use super::{is_serializable, load_settings, load_settings_and_connect_with_timeout};
use crate::failure::from_client_error;
use crate::output::{OutputFormat, PrintableReply, Printer};
use crate::settings::GlobalSettings;
use crate::stdin;
use kvorum_cli::failure::{ERROR, refuse};
use kvorum_cli::{CommandError, ParsedArgs, go, print_stderr, print_text};

/// Gives the user time to cancel a range delete issued without `--range`.
const DELETE_PAUSE: Duration = Duration::from_secs(2);

pub(crate) async fn put(mut line: ParsedArgs) -> Result<(), CommandError> {
    let request = put_request(&line, || {
        stdin::read_value(stdin::request_input_bytes_max(&line))
    })?;
    let settings = load_settings(&mut line).await?;
    let (printer, client) = (settings.printer, settings.connect_for_keys().await?);
    let response = match fence_from_flag(&line, &client).await? {
        Some(fence) => fence.put(&client, request).await.map_err(from_fence_error),
        None => client.put(&request).await.map_err(from_client_error),
    }?;
    printer.print(&PrintableReply::Put(response))
}

/// Builds the put request. `input` supplies the value if it is not an argument.
pub(super) fn put_request(
    line: &ParsedArgs,
    input: impl FnOnce() -> Result<Option<Vec<u8>>, CommandError>,
) -> Result<PutRequest, CommandError> {
    let usage = || {
        CommandError::bad_arguments(
            "put command needs 1 argument and input from stdin or 2 arguments",
        )
    };
    let ignore_value = line.bool_flag("ignore-value");
    let (key, value) = match line.arguments.as_slice() {
        [] => return Err(usage()),
        [_, _, ..] if ignore_value => {
            return refuse("put command needs only 1 argument when 'ignore-value' is set");
        }
        [key] if ignore_value => (key, Bytes::new()),
        [key] => (key, Bytes::from(input()?.ok_or_else(usage)?)),
        [key, value, ..] => (key, Bytes::from(value.clone())),
    };
    let lease = go::parse_int(line.string_flag("lease"), 16).map_err(|error| {
        CommandError::bad_arguments(format!("bad lease ID ({error}), expecting ID in Hex"))
    })?;
    Ok(PutRequest {
        key: key.clone().into(),
        value,
        lease,
        prev_kv: line.bool_flag("prev-kv"),
        ignore_value,
        ignore_lease: line.bool_flag("ignore-lease"),
    })
}

/// Reads with one request, as etcd's tool does.
pub(super) async fn get_at_once(
    line: &ParsedArgs,
    settings: &GlobalSettings,
    request: &RangeRequest,
) -> Result<(), CommandError> {
    let client = settings.connect_for_keys().await?;
    let response = match line.bool_flag("stream") {
        true => client.range_stream(request).await,
        false => client.range(request).await,
    }
    .map_err(from_client_error)?;
    range_printer(line, settings.printer)?.print(&PrintableReply::Range(response))
}

/// Checks the flags of `get` that need a certain output format.
pub(super) fn range_printer(
    line: &ParsedArgs,
    mut printer: Printer,
) -> Result<Printer, CommandError> {
    if line.bool_flag("count-only") && printer.format != OutputFormat::Fields {
        return refuse("--count-only is only for `--write-out=fields`");
    }
    if line.bool_flag("print-value-only") {
        if printer.format != OutputFormat::Simple || printer.is_yaml {
            return refuse("print-value-only is only for `--write-out=simple`");
        }
        printer.values_only = true;
    }
    Ok(printer)
}

pub(super) fn range_request_from_args(line: &ParsedArgs) -> Result<RangeRequest, CommandError> {
    if line.arguments.is_empty() {
        let text = "get command needs one argument as key and an optional argument as range_end";
        return refuse(text);
    }
    range_request_from_flags(line)
}

/// Without an argument, the key is empty.
pub(super) fn range_request_from_flags(line: &ParsedArgs) -> Result<RangeRequest, CommandError> {
    reject_conflicting_flags(line, "prefix", "from-key")?;
    reject_conflicting_flags(line, "keys-only", "count-only")?;
    let serializable = is_serializable(line)?;
    let range = key_range_from_args(line)?;
    let sort_order = parse_sort_order(&line.string_flag("order"))?;
    let sort_target = parse_sort_target(&line.string_flag("sort-by"))?;
    let (min_create_revision, max_create_revision) =
        revision_bounds_from_flags(line, "Create", "min-create-rev", "max-create-rev")?;
    let (min_mod_revision, max_mod_revision) =
        revision_bounds_from_flags(line, "Mod", "min-mod-rev", "max-mod-rev")?;
    Ok(RangeRequest {
        key: range.key,
        range_end: range.range_end,
        limit: line.int_flag("limit"),
        revision: line.int_flag("rev").max(0),
        // Keys are already in ascending key order, so spare the server the sort.
        sort_order: match (sort_order, sort_target) {
            (SortOrder::Ascend, SortTarget::Key) => SortOrder::None.into(),
            // Streamed ranges only support key order. Servers reject other targets only if the order is
            // explicit; otherwise they sort each chunk separately, which loses keys.
            (SortOrder::None, target) if target != SortTarget::Key && line.bool_flag("stream") => {
                SortOrder::Ascend.into()
            }
            (order, _) => order.into(),
        },
        sort_target: sort_target.into(),
        serializable,
        keys_only: line.bool_flag("keys-only"),
        count_only: line.bool_flag("count-only"),
        min_mod_revision,
        max_mod_revision,
        min_create_revision,
        max_create_revision,
    })
}

fn reject_conflicting_flags(line: &ParsedArgs, one: &str, other: &str) -> Result<(), CommandError> {
    if line.bool_flag(one) && line.bool_flag(other) {
        let text = format!("`--{one}` and `--{other}` cannot be set at the same time, choose one");
        return refuse(text);
    }
    Ok(())
}

fn key_range_from_args(line: &ParsedArgs) -> Result<KeyRange, CommandError> {
    let key = line.arguments.first().cloned().unwrap_or_default();
    let (prefix, from_key) = (line.bool_flag("prefix"), line.bool_flag("from-key"));
    match line.arguments.get(1) {
        Some(_) if prefix || from_key => {
            let text = "too many arguments, only accept one argument when `--prefix` or `--from-key` is set";
            refuse(text)
        }
        Some(end) => Ok(KeyRange::between(key, end.clone())),
        None if prefix => Ok(KeyRange::prefix(key)),
        None if from_key => Ok(KeyRange::from_key(key)),
        None => Ok(KeyRange::single(key)),
    }
}

fn parse_sort_order(text: &str) -> Result<SortOrder, CommandError> {
    match text.to_uppercase().as_str() {
        "" => Ok(SortOrder::None),
        "ASCEND" => Ok(SortOrder::Ascend),
        "DESCEND" => Ok(SortOrder::Descend),
        _ => Err(CommandError::bad_feature(format!("bad sort order {text}"))),
    }
}

fn parse_sort_target(text: &str) -> Result<SortTarget, CommandError> {
    match text.to_uppercase().as_str() {
        "" | "KEY" => Ok(SortTarget::Key),
        "CREATE" => Ok(SortTarget::Create),
        "MODIFY" => Ok(SortTarget::Mod),
        "VALUE" => Ok(SortTarget::Value),
        "VERSION" => Ok(SortTarget::Version),
        _ => Err(CommandError::bad_feature(format!("bad sort target {text}"))),
    }
}

/// Reads the minimum and maximum revision flags; 0 means unbounded.
fn revision_bounds_from_flags(
    line: &ParsedArgs,
    name: &str,
    min: &str,
    max: &str,
) -> Result<(i64, i64), CommandError> {
    let (min, max) = (line.int_flag(min), line.int_flag(max));
    if max > 0 && min > max {
        let text = format!("getMin{name}Rev(={min}) > getMax{name}Rev(={max})");
        return Err(CommandError::bad_feature(text));
    }
    Ok((min.max(0), max.max(0)))
}

pub(crate) async fn delete(mut line: ParsedArgs) -> Result<(), CommandError> {
    let request = delete_request_with_range_warning(&line).await?;
    let settings = load_settings(&mut line).await?;
    let (printer, client) = (settings.printer, settings.connect_for_keys().await?);
    let response = match fence_from_flag(&line, &client).await? {
        Some(fence) => fence
            .delete(&client, request)
            .await
            .map_err(from_fence_error),
        None => client.delete(&request).await.map_err(from_client_error),
    }?;
    printer.print(&PrintableReply::Delete(response))
}

pub(super) async fn delete_request_with_range_warning(
    line: &ParsedArgs,
) -> Result<DeleteRangeRequest, CommandError> {
    if !(1..=2).contains(&line.arguments.len()) {
        let text = "del command needs one argument as key and an optional argument as range_end";
        return refuse(text);
    }
    reject_conflicting_flags(line, "prefix", "from-key")?;
    let range = key_range_from_args(line)?;
    if let [key, end] = line.arguments.as_slice()
        && !line.bool_flag("range")
    {
        let (key, end) = (go::quote(key), go::quote(end));
        print_stderr(&format!(
            "Warning: Keys between {key} and {end} will be deleted. Please interrupt the command within next 2 \
             seconds to cancel. You can provide `--range` flag to avoid the delay."
        ));
        tokio::time::sleep(DELETE_PAUSE).await;
    }
    Ok(DeleteRangeRequest {
        key: range.key,
        range_end: range.range_end,
        prev_kv: line.bool_flag("prev-kv"),
    })
}

pub(crate) async fn compact(mut line: ParsedArgs) -> Result<(), CommandError> {
    let [revision] = &line.exact_arguments("compaction command needs 1 argument")?;
    let revision = go::parse_int(revision, 10).map_err(|error| CommandError::new(ERROR, error))?;
    let (_, client) = load_settings_and_connect_with_timeout(&mut line).await?;
    client
        .compact(revision, line.bool_flag("physical"))
        .await
        .map_err(from_client_error)?;
    print_text(&format!("compacted revision {revision}\n"));
    Ok(())
}
