//! Runs the scripts in `testdata`, in which each command is followed by the hub's expected output.

use std::fmt::Write as _;
use std::time::Duration;

use bytes::Bytes;
use kvorum_proto::etcdserverpb::WatchCreateRequest;
use kvorum_proto::ids::Term;

use super::super::{MessagesAndBytes, StreamId, WatchHubInput};
use super::harness::{WatchHarness, WriteOp};

#[test]
fn watchers_get_unique_ids_and_are_canceled_once() {
    assert_script_output(include_str!("../testdata/creating.txt"));
}

#[test]
fn watchers_receive_matching_events_of_each_revision_once() {
    assert_script_output(include_str!("../testdata/events.txt"));
}

#[test]
fn full_flow_control_window_pauses_only_its_watch_stream() {
    assert_script_output(include_str!("../testdata/flow_control.txt"));
}

#[test]
fn watchers_that_need_compacted_revisions_are_canceled() {
    assert_script_output(include_str!("../testdata/compaction.txt"));
}

#[test]
fn watch_progress_is_reported_only_for_synced_watchers() {
    assert_script_output(include_str!("../testdata/progress.txt"));
}

#[test]
fn large_watch_responses_are_fragmented_if_watcher_allows() {
    assert_script_output(include_str!("../testdata/fragments.txt"));
}

#[test]
fn watch_streams_requiring_leader_end_after_leader_loss() {
    assert_script_output(include_str!("../testdata/leader.txt"));
}

/// Lines that start with `> ` are commands, those with `#` are comments, and the rest is expected output. For
/// a new script, write the commands and copy the output from the failure.
fn assert_script_output(script: &str) {
    let mut world = WatchHarness::new();
    let mut actual = String::new();
    for line in script.lines() {
        if let Some(command) = line.strip_prefix("> ") {
            writeln!(actual, "{line}").unwrap();
            run_script_command(&mut world, command, &mut actual);
            for output in world.drain_outputs() {
                writeln!(actual, "{output}").unwrap();
            }
            world.hub.check_invariants();
        } else if line.starts_with('#') || line.is_empty() {
            writeln!(actual, "{line}").unwrap();
        }
    }
    assert!(
        actual == script,
        "output differs from the script; actual output:\n{actual}"
    );
}

fn run_script_command(world: &mut WatchHarness, command: &str, output: &mut String) {
    let (verb, rest) = command.split_once(' ').unwrap_or((command, ""));
    let words: Vec<_> = rest.split_whitespace().collect();
    let number = |at: usize| words[at].parse::<u64>().unwrap();
    let stream = || StreamId(number(0));
    let option = |name: &str| {
        words
            .iter()
            .find_map(|word| word.strip_prefix(name)?.strip_prefix('='))
            .map(str::to_owned)
    };
    let amount = |default: usize| MessagesAndBytes {
        messages: option("messages").map_or(default, |value| value.parse().unwrap()),
        bytes: option("bytes").map_or(default, |value| value.parse().unwrap()),
    };
    match verb {
        "open" => world.step(WatchHubInput::StreamOpened {
            stream: stream(),
            window: amount(1 << 30),
            requires_leader: words.contains(&"leader"),
        }),
        "close" => world.step(WatchHubInput::StreamClosed { stream: stream() }),
        "create" => {
            let view = world.store.view();
            let denied = option("denied");
            let request = parse_create_request(&words[1..]);
            world.step(WatchHubInput::Create {
                stream: stream(),
                request,
                view,
                denied,
            });
        }
        "cancel" => {
            world.step(WatchHubInput::Cancel {
                stream: stream(),
                watch_id: words[1].parse().unwrap(),
            });
        }
        "progress" => world.step(WatchHubInput::Progress { stream: stream() }),
        "sent" => world.step(WatchHubInput::WindowFreed {
            stream: stream(),
            sent: amount(0),
        }),
        "txn" => world.write_and_notify_hub(&parse_changes(&words)),
        "unreported" => drop(world.write_without_notifying_hub(&parse_changes(&words))),
        // Like `txn`, but reports the revision to the hub twice.
        "twice" => {
            let batch = world
                .write_without_notifying_hub(&parse_changes(&words))
                .unwrap();
            for _ in 0..2 {
                let view = world.store.view();
                world.step(WatchHubInput::Events {
                    batches: vec![batch.clone()],
                    view,
                });
            }
        }
        "compact" => {
            world.store.compact(words[0].parse().unwrap()).unwrap();
            world.step(WatchHubInput::Compacted {
                view: world.store.view(),
            });
        }
        "tick" => {
            world.now = world.now + Duration::from_secs(number(0));
            world.step(WatchHubInput::Tick);
        }
        "leader" => {
            world.step(WatchHubInput::Leadership {
                term: Term(number(0)),
                has_leader: words[1] == "known",
            });
        }
        "poll" => {
            let budget = words
                .first()
                .map_or(usize::MAX, |budget| budget.parse().unwrap());
            if world.hub.catch_up(budget) {
                writeln!(output, "more to do").unwrap();
            }
        }
        "counts" => {
            let counts = world.hub.stats();
            let (streams, watchers, slow) = (counts.streams, counts.watchers, counts.slow_watchers);
            let events = counts.events_total;
            writeln!(
                output,
                "streams={streams} watchers={watchers} slow={slow} events={events}"
            )
            .unwrap();
        }
        other => panic!("no such command: {other}"),
    }
}

/// Parses a script's watch create command: `KEY`, `KEY..END` or `KEY..`, and options.
fn parse_create_request(words: &[&str]) -> WatchCreateRequest {
    let mut request = WatchCreateRequest::default();
    for word in words {
        let (name, value) = word.split_once('=').unwrap_or((word, ""));
        match name {
            "start" => request.start_revision = value.parse().unwrap(),
            "id" => request.watch_id = value.parse().unwrap(),
            "prev" => request.prev_kv = true,
            "notify" => request.progress_notify = true,
            "fragment" => request.fragment = true,
            "noput" => request.filters.push(0),
            "nodelete" => request.filters.push(1),
            "unknown-filter" => request.filters.push(9),
            "denied" => {}
            keys => {
                let (key, end) = keys.split_once("..").unwrap_or((keys, "none"));
                request.key = Bytes::copy_from_slice(key.as_bytes());
                request.range_end = match end {
                    "none" => Bytes::new(),
                    "" => Bytes::from_static(&[0]),
                    end => Bytes::copy_from_slice(end.as_bytes()),
                };
            }
        }
    }
    request
}

/// Reads `KEY=VALUE` as a put (`KEY=*N` with a value of N bytes) and `-KEY` as a delete.
fn parse_changes(words: &[&str]) -> Vec<WriteOp> {
    let change = |word: &&str| match word.split_once('=') {
        Some((key, value)) => {
            let value = match value.strip_prefix('*') {
                Some(length) => "x".repeat(length.parse().unwrap()),
                None => value.to_owned(),
            };
            WriteOp::Put(key.to_owned(), value)
        }
        None => WriteOp::Delete(word.strip_prefix('-').unwrap().to_owned()),
    };
    words.iter().map(change).collect()
}
