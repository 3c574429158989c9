//! The `import` command. It checks the whole input before the first write.

use std::fs::File;
use std::io::{self, BufRead, BufReader};

use kvorum_cli::failure::INTERRUPTED;
use kvorum_cli::{CommandError, ParsedArgs, go, input, print_text};
use kvorum_client::{Client, Error, Txn, compare_mod_revision};
use kvorum_proto::etcdserverpb::compare::CompareResult;
use kvorum_proto::etcdserverpb::response_op::Response;
use kvorum_proto::etcdserverpb::{PutRequest, RangeRequest};
use serde_json::Deserializer;

use super::batches::{BatchWriter, Batches};
use super::line;
use crate::failure::from_client_error;
use crate::output::changes::count_keys;
use crate::run::session::ShutdownSignal;
use crate::run::{if_lock, load_settings};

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
    let mut batches = read_input(&line, &mut counts)?;
    let client = load_settings(&mut line)
        .await?
        .connect_with_response_timeout()
        .await?;
    let mut stop = ShutdownSignal::new()?;
    let writing = async {
        while let Some(puts) = batches.next().map_err(temporary_file_error)? {
            let first = go::quote(&puts[0].key);
            write_batch(&client, puts, overwrites, &mut counts)
                .await
                .map_err(|error| {
                    let mut failure = from_client_error(error);
                    failure.text += &format!("\nThe failed transaction begins with {first}.");
                    failure
                })?;
        }
        Ok(())
    };
    let outcome = tokio::select! {
        outcome = writing => outcome,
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

fn read_input(line: &ParsedArgs, counts: &mut Counts) -> Result<Batches, CommandError> {
    let (name, reader): (String, Box<dyn io::Read>) = match line.arguments.as_slice() {
        [] => ("standard input".to_owned(), Box::new(io::stdin())),
        [dash] if dash == b"-" => ("standard input".to_owned(), Box::new(io::stdin())),
        [path] => {
            let (file, name) = (
                File::open(input::bytes_to_path(path)),
                input::display_bytes(path),
            );
            let file = file.map_err(|error| {
                CommandError::error(format!("open {name}: {}", go::format_os_error(&error)))
            })?;
            (name, Box::new(file))
        }
        _ => {
            return Err(CommandError::bad_arguments(
                "import takes one file, or reads standard input",
            ));
        }
    };
    let invalid =
        |problem: String| CommandError::error(format!("{name}: {problem}\nNothing was written."));
    let mut reader = BufReader::new(reader);
    skip_byte_order_mark(&mut reader).map_err(invalid)?;
    let (prefix, dest_prefix) = (line.bytes_flag("prefix"), line.bytes_flag("dest-prefix"));
    let mut batches = BatchWriter::new(line.uint_flag("max-txn-ops").max(1) as usize)
        .map_err(temporary_file_error)?;
    for (object, number) in Deserializer::from_reader(reader)
        .into_iter::<line::Fields>()
        .zip(1..)
    {
        let object = object.map_err(|error| invalid(format!("invalid JSON: {error}")))?;
        let pair = line::decode(&object)
            .map_err(|problem| invalid(format!("object {number}: {problem}")))?;
        let key = match pair.key.strip_prefix(&prefix[..]) {
            None => {
                counts.unselected += 1;
                continue;
            }
            Some(rest) if line.is_flag_set("dest-prefix") => [&dest_prefix, rest].concat().into(),
            Some(_) => pair.key,
        };
        // It may be a lock, which nobody would release.
        if pair.lease != 0 && !line.bool_flag("drop-leases") {
            counts.leased += 1;
            continue;
        }
        let put = PutRequest {
            key,
            value: pair.value,
            ..PutRequest::default()
        };
        batches.push(put).map_err(temporary_file_error)?;
    }
    batches.finish().map_err(temporary_file_error)
}

fn skip_byte_order_mark(reader: &mut impl BufRead) -> Result<(), String> {
    match reader
        .fill_buf()
        .map_err(|error| go::format_os_error(&error))?
    {
        [0xef, 0xbb, 0xbf, ..] => reader.consume(3),
        [0xff, 0xfe, ..] | [0xfe, 0xff, ..] | [_, 0, ..] | [0, ..] => {
            return Err("the input is UTF-16 or binary; save it as UTF-8".to_owned());
        }
        [0x1f, 0x8b, ..] => {
            return Err("the input is compressed; pipe it through gunzip".to_owned());
        }
        _ => {}
    }
    Ok(())
}

fn temporary_file_error(error: io::Error) -> CommandError {
    CommandError::error(format!(
        "cannot keep the input in a temporary file (check TMPDIR): {error}"
    ))
}

async fn write_batch(
    client: &Client,
    mut puts: Vec<PutRequest>,
    overwrites: bool,
    counts: &mut Counts,
) -> Result<(), Error> {
    // Each further round has fewer keys.
    while !puts.is_empty() {
        let mut txn = Txn::new();
        for put in &puts {
            txn = txn.and_then(put.clone());
            if !overwrites {
                let get = RangeRequest {
                    key: put.key.clone(),
                    ..RangeRequest::default()
                };
                txn = txn
                    .when(compare_mod_revision(
                        put.key.clone(),
                        CompareResult::Equal,
                        0,
                    ))
                    .or_else(get);
            }
        }
        let response = client.txn(&txn.build()).await?;
        if response.succeeded {
            counts.written += puts.len();
            break;
        }
        let mut found = response.responses.into_iter().map(|it| match it.response {
            Some(Response::ResponseRange(mut range)) => range.kvs.pop(),
            _ => None,
        });
        let before = puts.len();
        puts.retain(|put| {
            let existing = found.next().flatten();
            match &existing {
                Some(pair) if pair.value == put.value => counts.same += 1,
                Some(_) => counts.different += 1,
                None => {}
            }
            existing.is_none()
        });
        if puts.len() == before {
            return Err(Error::Protocol(
                "a transaction failed although none of its keys exists",
            ));
        }
    }
    Ok(())
}
