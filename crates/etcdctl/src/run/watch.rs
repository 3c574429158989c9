//! `watch`: watches one key or range, or several in interactive mode.
//!
//! Source: v3.7.1 `etcdctl/ctlv3/command/watch_command.go`.

use std::io::{self, BufRead as _};
use std::sync::Arc;

use kvorum_client::{Client, Error, KeyRange, Watcher};
use kvorum_proto::etcdserverpb::{WatchCreateRequest, WatchResponse};
use kvorum_proto::mvccpb::Event;
use tokio::sync::mpsc::{UnboundedReceiver, UnboundedSender, unbounded_channel};

use super::txn::words;
use super::{ending, start_command};
use crate::commands::TOOL;
use crate::output::{Printer, Reply};
use crate::settings::Settings;
use kvorum_cli::Failure;
use kvorum_cli::Line;
use kvorum_cli::failure::{BAD_ARGS, ERROR, INTERRUPTED, INVALID_INPUT};
use kvorum_cli::{complain, go, input, print_text};

const BAD_COUNT: &str = "bad number of arguments";
const CONFLICT: &str = "bad number of arguments (found conflicting environment key)";
const NO_COMMAND: &str = "bad number of arguments (found separator --, but no commands)";

/// Empty if unset.
struct Environment {
    key: Vec<u8>,
    range_end: Vec<u8>,
}

/// A watch request and the command to run for each event.
#[derive(Debug)]
struct Wanted {
    request: WatchCreateRequest,
    command: Vec<Vec<u8>>,
}

pub(super) async fn run(mut line: Line) -> Result<(), Failure> {
    let environment = Environment {
        key: input::variable("ETCDCTL_WATCH_KEY"),
        range_end: input::variable("ETCDCTL_WATCH_RANGE_END"),
    };
    if environment.key.is_empty() && !environment.range_end.is_empty() {
        let end = go::quote(&environment.range_end);
        let text = format!("ETCDCTL_WATCH_KEY is empty but got ETCDCTL_WATCH_RANGE_END={end}");
        return Err(Failure::arguments(text));
    }
    if line.flag("interactive") {
        return interactive(line, &environment).await;
    }
    let command = command_after_dashes(&input::arguments())?;
    let key_count = line.arguments.len() - command.len().min(line.arguments.len());
    let keys = keys(&line.arguments[..key_count], !command.is_empty(), &environment)
        .map_err(Failure::arguments)?;
    let settings = Settings::read(&mut line, true).await?;
    let client = settings.patient_client().await?.with_require_leader();
    let request = request(&line, &keys).map_err(Failure::arguments)?;
    let watcher = client.watch(request).await;
    follow(watcher, &settings.printer, &command, None).await?;
    Err(Failure::new(INTERRUPTED, "watch is canceled by the server"))
}

/// The words after `--`.
fn command_after_dashes(arguments: &[Vec<u8>]) -> Result<Vec<Vec<u8>>, Failure> {
    match arguments.iter().position(|word| word == b"--") {
        None => Ok(Vec::new()),
        Some(at) if at + 1 == arguments.len() => Err(Failure::arguments(NO_COMMAND)),
        Some(at) => Ok(arguments[at + 1..].to_vec()),
    }
}

fn keys(
    arguments: &[Vec<u8>],
    has_command: bool,
    environment: &Environment,
) -> Result<Vec<Vec<u8>>, &'static str> {
    if environment.key.is_empty() {
        return if arguments.is_empty() && !has_command {
            Err(BAD_COUNT)
        } else {
            Ok(arguments.to_vec())
        };
    }
    if !arguments.is_empty() {
        return Err(CONFLICT);
    }
    let both = [environment.key.clone(), environment.range_end.clone()];
    Ok(both.into_iter().filter(|key| !key.is_empty()).collect())
}

fn request(line: &Line, keys: &[Vec<u8>]) -> Result<WatchCreateRequest, &'static str> {
    let prefix = line.flag("prefix");
    let range = match keys {
        [] => return Err(BAD_COUNT),
        [_, _] if prefix => return Err("`range_end` and `--prefix` are mutually exclusive"),
        [key, end] => KeyRange::between(key.clone(), end.clone()),
        [key, ..] if prefix => KeyRange::prefix(key.clone()),
        [key, ..] => KeyRange::single(key.clone()),
    };
    Ok(WatchCreateRequest {
        key: range.key,
        range_end: range.range_end,
        start_revision: line.int("rev"),
        prev_kv: line.flag("prev-kv"),
        progress_notify: line.flag("progress-notify"),
        ..WatchCreateRequest::default()
    })
}

/// Each message on `progress` requests a progress notification.
async fn follow(
    watcher: Result<Watcher, Error>,
    printer: &Printer,
    command: &[Vec<u8>],
    mut progress: Option<UnboundedReceiver<()>>,
) -> Result<(), Failure> {
    let mut watcher = match watcher {
        Ok(watcher) => watcher,
        Err(error) => return canceled(&error, printer),
    };
    loop {
        let progress_requested = async {
            match &mut progress {
                Some(progress) => progress.recv().await,
                None => None,
            }
        };
        tokio::select! {
            Some(()) = progress_requested => {
                if let Err(error) = watcher.request_progress().await {
                    return canceled(&error, printer);
                }
            }
            next = watcher.next() => match next {
                Ok(Some(response)) => show(response, printer, command).await?,
                Ok(None) => return Ok(()),
                Err(error) => return canceled(&error, printer),
            }
        }
    }
}

fn canceled(error: &Error, printer: &Printer) -> Result<(), Failure> {
    complain(&format!("watch was canceled ({error})"));
    let response = match error {
        // If creation failed, only the `canceled` flag is printed.
        Error::WatchCanceled(response) if !response.created => WatchResponse::clone(response),
        _ => WatchResponse {
            canceled: true,
            ..WatchResponse::default()
        },
    };
    printer.print(&Reply::Watch(response))
}

async fn show(
    response: WatchResponse,
    printer: &Printer,
    command: &[Vec<u8>],
) -> Result<(), Failure> {
    let revision = response.header.as_ref().map_or(0, |header| header.revision);
    if response.events.is_empty() {
        print_text(&format!("progress notify: {revision}\n"));
    }
    let events = if command.is_empty() {
        Vec::new()
    } else {
        response.events.clone()
    };
    printer.print(&Reply::Watch(response))?;
    for event in events {
        run_for(&event, revision, command).await?;
    }
    Ok(())
}

async fn run_for(event: &Event, revision: i64, command: &[Vec<u8>]) -> Result<(), Failure> {
    let kv = event.kv.clone().unwrap_or_default();
    let variables = vec![
        ("ETCD_WATCH_REVISION", revision.to_string().into()),
        (
            "ETCD_WATCH_EVENT_TYPE",
            go::quote(event.r#type().as_str_name().as_bytes()).into(),
        ),
        ("ETCD_WATCH_KEY", go::quote(&kv.key).into()),
        ("ETCD_WATCH_VALUE", go::quote(&kv.value).into()),
    ];
    let error = match start_command(command, variables) {
        Ok(mut running) => match running.wait().await {
            Ok(status) if status.success() => return Ok(()),
            Ok(status) => ending(status),
            Err(error) => go::os_error(&error),
        },
        Err(error) => error,
    };
    let words: Vec<String> = command.iter().map(|word| go::quote(word)).collect();
    complain(&format!("command [{}] error ({error})", words.join(" ")));
    Err(Failure::silent(ERROR))
}

/// Starts a watch for each line on stdin. EOF is an error.
async fn interactive(mut line: Line, environment: &Environment) -> Result<(), Failure> {
    let settings = Settings::read(&mut line, true).await?;
    let client = settings.patient_client().await?.with_require_leader();
    let printer = Arc::new(settings.printer);
    let mut watches: Vec<UnboundedSender<()>> = Vec::new();
    let (failed, mut failures) = unbounded_channel();
    let mut lines = lines_of_input();
    loop {
        let text = tokio::select! {
            text = lines.recv() => text.unwrap_or(Err("EOF".to_owned())),
            Some(failure) = failures.recv() => return Err(failure),
        };
        let text = text.map_err(|error| {
            let text = format!("error reading watch request line: {error}");
            Failure::new(INVALID_INPUT, text)
        })?;
        let words = words(&text).map_err(|error| Failure::new(INVALID_INPUT, error))?;
        let shown = input::shown(&text);
        match words.first().map(Vec::as_slice) {
            None => complain(&format!(
                "Invalid command: {shown} (watch and progress supported)"
            )),
            Some(b"progress") => watches.retain(|watch| watch.send(()).is_ok()),
            Some(b"watch") if words.len() < 2 && environment.key.is_empty() => {
                complain(&format!(
                    "Invalid command {shown} (command type or key is not provided)"
                ));
            }
            Some(b"watch") => {
                let Some(wanted) = wanted(&shown, &words[1..], environment)? else {
                    continue;
                };
                let (progress_sender, progress_receiver) = unbounded_channel();
                watches.push(progress_sender);
                start(&client, wanted, Arc::clone(&printer), progress_receiver, failed.clone()).await;
            }
            Some(_) => complain(&format!("Invalid command {shown} (only support watch)")),
        }
    }
}

async fn start(
    client: &Client,
    spec: Wanted,
    printer: Arc<Printer>,
    progress: UnboundedReceiver<()>,
    failures: UnboundedSender<Failure>,
) {
    let watcher = client.watch(spec.request).await;
    tokio::spawn(async move {
        if let Err(failure) = follow(watcher, &printer, &spec.command, Some(progress)).await {
            // If the receiver is gone, the session has already ended.
            let _ = failures.send(failure);
        }
    });
}

/// Returns `None` after printing a non-fatal error.
fn wanted(
    text: &str,
    words: &[Vec<u8>],
    environment: &Environment,
) -> Result<Option<Wanted>, Failure> {
    let command = command_after_dashes(words)?;
    let table = TOOL
        .root
        .children
        .iter()
        .find(|command| command.name == "watch");
    let table =
        table.ok_or_else(|| Failure::new(BAD_ARGS, "watch is not in the table of commands"))?;
    let line = Line::parse_alone(table, words).map_err(Failure::arguments)?;
    let key_count = line.arguments.len() - command.len().min(line.arguments.len());
    let keys = keys(&line.arguments[..key_count], !command.is_empty(), environment)
        .map_err(Failure::arguments)?;
    match request(&line, &keys) {
        Ok(request) => Ok(Some(Wanted { request, command })),
        Err(error) => {
            complain(&format!("Invalid command {text} ({error})"));
            Ok(None)
        }
    }
}

/// The channel closes at EOF.
fn lines_of_input() -> UnboundedReceiver<Result<Vec<u8>, String>> {
    let (sender, receiver) = unbounded_channel();
    std::thread::spawn(move || {
        for line in io::stdin().lock().split(b'\n') {
            let line = line.map_err(|error| error.to_string());
            if sender.send(line).is_err() {
                break;
            }
        }
    });
    receiver
}

#[cfg(test)]
mod tests {
    use super::*;

    fn check(own: &[&str], has_command: bool, key: &str, expected: Result<&[&str], &'static str>) {
        let own: Vec<Vec<u8>> = own.iter().map(|&word| word.into()).collect();
        let environment = Environment {
            key: key.into(),
            range_end: Vec::new(),
        };
        let keys = keys(&own, has_command, &environment);
        let expected = expected.map(|keys| keys.iter().map(|&key| key.into()).collect());
        assert_eq!(keys, expected);
    }

    #[test]
    fn keys_come_from_the_line_or_from_the_environment() {
        check(&["a", "b"], false, "", Ok(&["a", "b"]));
        check(&[], false, "", Err(BAD_COUNT));
        check(&[], false, "k", Ok(&["k"]));
        check(&[], true, "k", Ok(&["k"]));
        check(&["a"], false, "k", Err(CONFLICT));
        check(&["a"], true, "k", Err(CONFLICT));
    }
}
