//! The `import` command. It reads the whole input, drops the keys that exist, and checks the rest against the
//! server's limits. Only then does it write.

use std::fs::File;
use std::io;

use kvorum_cli::failure::{INTERRUPTED, refuse};
use kvorum_cli::{CommandError, ParsedArgs, go, input, print_stderr, print_text};
use kvorum_client::bulk::{self, BulkError, KeyWrite, Oversized, WriteOutcome, WriteQueue};
use kvorum_client::{Client, Error, Txn};
use kvorum_proto::etcdserverpb::response_op::Response;
use kvorum_proto::etcdserverpb::{RangeRequest, TxnResponse};

use super::input::for_each_object;
use super::line;
use crate::failure::from_client_error;
use crate::output::changes::count_keys;
use crate::run::{if_lock, load_settings};
use crate::signals::ShutdownSignal;
use crate::stdin::request_input_bytes_max;

/// Below the default of `--max-request-bytes`.
const BATCH_BYTES_MAX: usize = 1 << 20;
const PERMISSION_DENIED: &str = "etcdserver: permission denied";

#[derive(Default)]
struct Counts {
    written: usize,
    same: usize,
    different: usize,
    leased: usize,
    unselected: usize,
}

pub(crate) async fn import(mut line: ParsedArgs) -> Result<(), CommandError> {
    if_lock::refuse_guard("import")?;
    // Read before the environment, so that no variable can allow an overwrite.
    let overwrites = line.bool_flag("overwrite");
    let mut counts = Counts::default();
    let input = read_input(&line, overwrites, &mut counts)?;
    let mut writes = new_queue(&line);
    let client = load_settings(&mut line)
        .await?
        .without_default_request_limit(&line)
        .connect_with_response_timeout()
        .await?;
    let planned = plan(&client, input, &mut writes, &mut counts).await;
    planned.map_err(explain_refusal)?;
    let mut stop = ShutdownSignal::new()?;
    let outcome = tokio::select! {
        outcome = write_all(&client, writes, &mut counts) => outcome.map_err(from_bulk_error),
        () = stop.wait_for_signal() => Err(CommandError::new(INTERRUPTED, "interrupted")),
    };
    report(&counts, outcome)
}

fn report(counts: &Counts, outcome: Result<(), CommandError>) -> Result<(), CommandError> {
    let mut text = format!("Wrote {}.\n", count_keys(counts.written));
    for (count, reason) in [
        (counts.unselected, "outside of --prefix"),
        (counts.same, "with the same value"),
        (
            counts.leased,
            "with a lease; --drop-leases imports them for good",
        ),
    ] {
        if count > 0 {
            text += &format!("Skipped {} {reason}.\n", count_keys(count));
        }
    }
    print_text(&text);
    match outcome {
        Err(mut failure) => {
            failure.text += "\nThe import is incomplete. It is safe to run it again.";
            Err(failure)
        }
        Ok(()) if counts.different > 0 => Err(CommandError::error(format!(
            "skipped {} with another value; add --overwrite to replace them",
            count_keys(counts.different)
        ))),
        Ok(()) => Ok(()),
    }
}

fn new_queue(line: &ParsedArgs) -> WriteQueue {
    WriteQueue::new(line.uint_flag("max-txn-ops") as usize, BATCH_BYTES_MAX)
}

fn read_input(
    line: &ParsedArgs,
    overwrites: bool,
    counts: &mut Counts,
) -> Result<WriteQueue, CommandError> {
    let (name, reader): (String, Box<dyn io::Read>) = match line.arguments.as_slice() {
        [] => ("standard input".to_owned(), Box::new(io::stdin())),
        [dash] if dash == b"-" => ("standard input".to_owned(), Box::new(io::stdin())),
        [path] => {
            let file = File::open(input::bytes_to_path(path));
            let name = input::display_bytes(path);
            let file = file.map_err(|error| {
                CommandError::error(format!("open {name}: {}", go::format_os_error(&error)))
            })?;
            (name, Box::new(file))
        }
        _ => return refuse("import takes one file, or reads standard input"),
    };
    let invalid =
        |problem: String| CommandError::error(format!("{name}: {problem}\nNothing was written."));
    let (prefix, dest_prefix) = (line.bytes_flag("prefix"), line.bytes_flag("dest-prefix"));
    let mut writes = new_queue(line);
    let mut number = 0;
    for_each_object(reader, request_input_bytes_max(line), invalid, |object| {
        number += 1;
        let pair = line::decode(&object)
            .map_err(|problem| invalid(format!("object {number}: {problem}")))?;
        let key = match pair.key.strip_prefix(&prefix[..]) {
            None => {
                counts.unselected += 1;
                return Ok(());
            }
            Some(rest) if line.is_flag_set("dest-prefix") => [&dest_prefix, rest].concat().into(),
            Some(_) => pair.key,
        };
        // It may be a lock, which nobody would release.
        if pair.lease != 0 && !line.bool_flag("drop-leases") {
            counts.leased += 1;
            return Ok(());
        }
        let write = KeyWrite {
            key,
            value: Some(pair.value),
            guard: (!overwrites).then_some(0),
            is_new: false,
        };
        if write.key.is_empty() {
            return Err(invalid(format!(
                "object {number}: the key is empty without its prefix"
            )));
        }
        writes
            .push(&write)
            .map_err(|error| explain_refusal(error.into()))
    })?;
    if number == 0 {
        print_stderr(&format!(
            "Warning: {name} is empty. Either the export has found no key, or it has failed before the first one."
        ));
    }
    Ok(writes)
}

fn from_bulk_error(error: BulkError) -> CommandError {
    match error {
        BulkError::Client(error) => from_client_error(error),
        error => CommandError::error(error.to_string()),
    }
}

fn explain_refusal(error: BulkError) -> CommandError {
    let advice = match &error {
        BulkError::Client(error) | BulkError::Refused(_, error)
            if error.has_status_message(PERMISSION_DENIED) =>
        {
            "\nAn import needs write permission, and without --overwrite also read permission."
        }
        BulkError::Refused(..) => "\nLeave the key out, or raise --max-request-bytes.",
        _ => "",
    };
    let mut failure = from_bulk_error(error);
    failure.text += &format!("{advice}\nNothing was written.");
    failure
}

/// Moves the keys that need a write from `input` to `writes`, so that a repeated import needs no space for the others.
async fn plan(
    client: &Client,
    mut input: WriteQueue,
    writes: &mut WriteQueue,
    counts: &mut Counts,
) -> Result<(), BulkError> {
    while let Some(needed) = take_needed(client, &mut input, counts).await? {
        needed.iter().try_for_each(|write| writes.push(write))?;
    }
    bulk::check(client, writes).await
}

async fn write_all(
    client: &Client,
    mut writes: WriteQueue,
    counts: &mut Counts,
) -> Result<(), BulkError> {
    while let Some(outcome) = bulk::write_front(client, &mut writes, Oversized::Split).await? {
        match outcome {
            WriteOutcome::Written { keys, .. } => counts.written += keys,
            // Another client, or an earlier line of the input, has created one of the keys since the plan.
            WriteOutcome::Conflict => {
                let needed = take_needed(client, &mut writes, counts).await?;
                writes.push_front(needed.unwrap_or_default());
            }
        }
    }
    Ok(())
}

/// Removes the front batch, and returns those of its keys that need a write.
async fn take_needed(
    client: &Client,
    queue: &mut WriteQueue,
    counts: &mut Counts,
) -> Result<Option<Vec<KeyWrite>>, BulkError> {
    let get = |write: &KeyWrite, txn: Txn| {
        txn.and_then(RangeRequest {
            keys_only: write.guard.is_none(),
            ..write.to_get()
        })
    };
    let Some((mut batch, found)) = bulk::send_front(client, queue, Oversized::Split, get).await?
    else {
        return Ok(None);
    };
    queue.pop_front();
    match found {
        // An overwrite reads only to count the new keys for a quota. Like a put, it works without that permission.
        Err(error) if batch[0].guard.is_none() && error.has_status_message(PERMISSION_DENIED) => {}
        found => drop_existing(&mut batch, found?, counts)?,
    }
    Ok(Some(batch))
}

fn drop_existing(
    batch: &mut Vec<KeyWrite>,
    found: TxnResponse,
    counts: &mut Counts,
) -> Result<(), Error> {
    let mut responses = found.responses.into_iter();
    for mut write in std::mem::take(batch) {
        let Some(Response::ResponseRange(mut range)) = responses.next().and_then(|it| it.response)
        else {
            return Err(Error::Protocol("a transaction lacks the result of a read"));
        };
        write.is_new = range.kvs.is_empty();
        match range.kvs.pop().filter(|_| write.guard.is_some()) {
            Some(pair) if Some(&pair.value) == write.value.as_ref() => counts.same += 1,
            Some(_) => counts.different += 1,
            None => batch.push(write),
        }
    }
    Ok(())
}
