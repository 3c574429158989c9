//! `watch`: watches one key or range, or several in interactive mode.
//!
//! Source: v3.7.1 `etcdctl/ctlv3/command/watch_command.go`.

use kvorum_client::{Client, Error, KeyRange, Watcher};
use kvorum_proto::etcdserverpb::{WatchCreateRequest, WatchResponse};
use kvorum_proto::mvccpb::Event;
use tokio::sync::mpsc::{UnboundedReceiver, UnboundedSender, unbounded_channel};

use super::{format_exit_status, spawn_user_command};
use crate::failure::connection_failure;
use crate::flags::WATCH_FLAGS;
use crate::output::{PrintableReply, Printer, yaml};
use crate::settings::GlobalSettings;
use kvorum_cli::failure::{ERROR, INTERRUPTED, INVALID_INPUT, refuse};
use kvorum_cli::words::split_quoted_words;
use kvorum_cli::{CommandError, ParsedArgs, go, input, print_stderr, print_text};

const BAD_COUNT: &str = "bad number of arguments";
const CONFLICT: &str = "bad number of arguments (found conflicting environment key)";
const NO_COMMAND: &str = "bad number of arguments (found separator --, but no commands)";

pub(crate) async fn run_watch(mut line: ParsedArgs) -> Result<(), CommandError> {
    let key = input::env_var("ETCDCTL_WATCH_KEY");
    let range_end = input::env_var("ETCDCTL_WATCH_RANGE_END");
    if key.is_empty() && !range_end.is_empty() {
        let end = go::quote(&range_end);
        let text = format!("ETCDCTL_WATCH_KEY is empty but got ETCDCTL_WATCH_RANGE_END={end}");
        return refuse(text);
    }
    let environment = Vec::from_iter([key, range_end].into_iter().filter(|it| !it.is_empty()));
    if line.bool_flag("interactive") {
        return run_interactive_watch(line, &environment).await;
    }
    let command = command_after_dashes(&input::process_arguments())?;
    let keys = keys_from_args_or_env(&line.arguments, &command, &environment)
        .map_err(CommandError::bad_arguments)?;
    let settings = GlobalSettings::allowing_yaml(&mut line, true).await?;
    let request = build_watch_request(&line, &keys).map_err(CommandError::bad_arguments)?;
    let client = connect_for_watches(&settings).await?;
    let watcher = create_watcher(&settings, &client, request).await?;
    print_events_until_canceled(watcher, &settings.printer, &command, None).await?;
    Err(CommandError::new(
        INTERRUPTED,
        "watch is canceled by the server",
    ))
}

async fn connect_for_watches(settings: &GlobalSettings) -> Result<Client, CommandError> {
    let client = settings.connect_without_timeout().await?;
    settings.warn_while_disconnected(&client);
    Ok(client.with_require_leader())
}

/// Fails if the server does not answer. The inner error is its refusal, which ends only this watch.
async fn create_watcher(
    settings: &GlobalSettings,
    client: &Client,
    request: WatchCreateRequest,
) -> Result<Result<Watcher, Error>, CommandError> {
    let create = async { Ok(client.watch(request).await) };
    let created = settings.limit_step(client, "/etcdserverpb.Watch/Watch", create);
    created.await.map_err(connection_failure)
}

/// The command to run for each watch event: the words after `--`.
fn command_after_dashes(arguments: &[Vec<u8>]) -> Result<Vec<Vec<u8>>, CommandError> {
    match arguments.iter().position(|word| word == b"--") {
        None => Ok(Vec::new()),
        Some(at) if at + 1 == arguments.len() => refuse(NO_COMMAND),
        Some(at) => Ok(arguments[at + 1..].to_vec()),
    }
}

/// `arguments` ends with `command`. `environment` has the key and the range end from variables, as far as they are set.
fn keys_from_args_or_env(
    arguments: &[Vec<u8>],
    command: &[Vec<u8>],
    environment: &[Vec<u8>],
) -> Result<Vec<Vec<u8>>, &'static str> {
    let arguments = &arguments[..arguments.len().saturating_sub(command.len())];
    match (arguments, environment) {
        ([], []) if command.is_empty() => Err(BAD_COUNT),
        (keys, []) | ([], keys) => Ok(keys.to_vec()),
        _ => Err(CONFLICT),
    }
}

fn build_watch_request(
    line: &ParsedArgs,
    keys: &[Vec<u8>],
) -> Result<WatchCreateRequest, &'static str> {
    let prefix = line.bool_flag("prefix");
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
        start_revision: line.int_flag("rev"),
        prev_kv: line.bool_flag("prev-kv"),
        progress_notify: line.bool_flag("progress-notify"),
        ..WatchCreateRequest::default()
    })
}

/// Prints watch events and runs `command` for each. Each message on `progress` requests a progress
/// notification.
async fn print_events_until_canceled(
    watcher: Result<Watcher, Error>,
    printer: &Printer,
    command: &[Vec<u8>],
    mut progress: Option<UnboundedReceiver<()>>,
) -> Result<(), CommandError> {
    let mut watcher = match watcher {
        Ok(watcher) => watcher,
        Err(error) => return print_watch_cancellation(&error, printer),
    };
    loop {
        let progress_requested = async { progress.as_mut()?.recv().await };
        tokio::select! {
            Some(()) = progress_requested => {
                if let Err(error) = watcher.request_progress().await {
                    return print_watch_cancellation(&error, printer);
                }
            }
            next = watcher.next() => match next {
                Ok(Some(response)) => print_response_and_run_command(response, printer, command).await?,
                Ok(None) => return Ok(()),
                Err(error) => return print_watch_cancellation(&error, printer),
            }
        }
    }
}

fn print_watch_cancellation(error: &Error, printer: &Printer) -> Result<(), CommandError> {
    print_stderr(&format!("watch was canceled ({error})"));
    let response = match error {
        // If creating the watch failed, only the `canceled` flag is printed.
        Error::WatchCanceled(response) if !response.created => WatchResponse::clone(response),
        _ => WatchResponse {
            canceled: true,
            ..WatchResponse::default()
        },
    };
    printer.print(&PrintableReply::Watch(response))
}

async fn print_response_and_run_command(
    response: WatchResponse,
    printer: &Printer,
    command: &[Vec<u8>],
) -> Result<(), CommandError> {
    let revision = response.header.as_ref().map_or(0, |header| header.revision);
    if response.events.is_empty() && !printer.is_yaml {
        print_text(&format!("progress notify: {revision}\n"));
    }
    let events = if command.is_empty() {
        Vec::new()
    } else {
        response.events.clone()
    };
    match printer.is_yaml {
        true => yaml::print_watch_response(&response),
        false => printer.print(&PrintableReply::Watch(response))?,
    }
    for event in events {
        run_command_for_event(&event, revision, command).await?;
    }
    Ok(())
}

async fn run_command_for_event(
    event: &Event,
    revision: i64,
    command: &[Vec<u8>],
) -> Result<(), CommandError> {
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
    let error = match spawn_user_command(command, variables) {
        Ok(mut running) => match running.wait().await {
            Ok(status) if status.success() => return Ok(()),
            Ok(status) => format_exit_status(status),
            Err(error) => go::format_os_error(&error),
        },
        Err(error) => error,
    };
    let words: Vec<String> = command.iter().map(|word| go::quote(word)).collect();
    print_stderr(&format!("command [{}] error ({error})", words.join(" ")));
    Err(CommandError::silent(ERROR))
}

/// Starts a watch for each line on stdin. EOF is an error.
async fn run_interactive_watch(
    mut line: ParsedArgs,
    environment: &[Vec<u8>],
) -> Result<(), CommandError> {
    let settings = GlobalSettings::allowing_yaml(&mut line, true).await?;
    let client = connect_for_watches(&settings).await?;
    let mut watches: Vec<UnboundedSender<()>> = Vec::new();
    let (failed, mut failures) = unbounded_channel();
    let mut lines = spawn_stdin_line_reader();
    loop {
        let text = tokio::select! {
            text = lines.recv() => text.unwrap_or(Err("EOF".to_owned())),
            Some(failure) = failures.recv() => return Err(failure),
        };
        let text = text.map_err(|error| {
            let text = format!("error reading watch request line: {error}");
            CommandError::new(INVALID_INPUT, text)
        })?;
        let words =
            split_quoted_words(&text).map_err(|error| CommandError::new(INVALID_INPUT, error))?;
        let shown = input::display_bytes(&text);
        match words.first().map(Vec::as_slice) {
            None => print_stderr(&format!(
                "Invalid command: {shown} (watch and progress supported)"
            )),
            Some(b"progress") => watches.retain(|watch| watch.send(()).is_ok()),
            Some(b"watch") if words.len() < 2 && environment.is_empty() => {
                print_stderr(&format!(
                    "Invalid command {shown} (command type or key is not provided)"
                ));
            }
            Some(b"watch") => {
                let command = command_after_dashes(&words[1..])?;
                let typed = ParsedArgs::parse_stdin_command(WATCH_FLAGS, &words[1..])
                    .map_err(CommandError::bad_arguments)?;
                let keys = keys_from_args_or_env(&typed.arguments, &command, environment)
                    .map_err(CommandError::bad_arguments)?;
                let request = match build_watch_request(&typed, &keys) {
                    Ok(request) => request,
                    Err(error) => {
                        print_stderr(&format!("Invalid command {shown} ({error})"));
                        continue;
                    }
                };
                let (progress_sender, progress_receiver) = unbounded_channel();
                watches.push(progress_sender);
                let watcher = create_watcher(&settings, &client, request).await?;
                let (printer, failed) = (settings.printer, failed.clone());
                tokio::spawn(async move {
                    let progress = Some(progress_receiver);
                    let printed =
                        print_events_until_canceled(watcher, &printer, &command, progress);
                    if let Err(failure) = printed.await {
                        // If the receiver is gone, the interactive watch session has already ended.
                        let _ = failed.send(failure);
                    }
                });
            }
            Some(_) => print_stderr(&format!("Invalid command {shown} (only support watch)")),
        }
    }
}

/// Sends each line of stdin to the returned channel, which closes at EOF.
fn spawn_stdin_line_reader() -> UnboundedReceiver<Result<Vec<u8>, String>> {
    let (sender, receiver) = unbounded_channel();
    std::thread::spawn(move || {
        loop {
            let line = match crate::stdin::read_line(crate::stdin::SHORT_LINE_BYTES_MAX) {
                Ok(line) if line.is_empty() => break,
                Ok(line) => Ok(line.strip_suffix(b"\n").unwrap_or(&line).to_vec()),
                Err(error) => Err(error.to_string()),
            };
            let has_failed = line.is_err();
            if sender.send(line).is_err() || has_failed {
                break;
            }
        }
    });
    receiver
}

#[cfg(test)]
mod tests {
    use super::*;

    fn assert_watch_keys(
        own: &[&str],
        has_command: bool,
        key: &str,
        expected: Result<&[&str], &'static str>,
    ) {
        let own: Vec<Vec<u8>> = own.iter().map(|&word| word.into()).collect();
        let environment = Vec::from_iter((!key.is_empty()).then(|| key.as_bytes().to_vec()));
        let command = Vec::from_iter(has_command.then(|| b"echo".to_vec()));
        let keys = keys_from_args_or_env(&[own, command.clone()].concat(), &command, &environment);
        let expected = expected.map(|keys| keys.iter().map(|&key| key.into()).collect());
        assert_eq!(keys, expected);
    }

    #[test]
    fn watch_keys_come_from_either_arguments_or_environment() {
        assert_watch_keys(&["a", "b"], false, "", Ok(&["a", "b"]));
        assert_watch_keys(&[], false, "", Err(BAD_COUNT));
        assert_watch_keys(&[], false, "k", Ok(&["k"]));
        assert_watch_keys(&[], true, "k", Ok(&["k"]));
        assert_watch_keys(&["a"], false, "k", Err(CONFLICT));
        assert_watch_keys(&["a"], true, "k", Err(CONFLICT));
    }
}
