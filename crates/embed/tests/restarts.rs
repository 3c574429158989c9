//! Counts the threads, files and mappings of the whole process, so it must stay the only test of this program.

#![allow(clippy::unwrap_used)] // Test code.

use std::fs;
use std::path::Path;
use std::sync::Mutex;
use std::time::{Duration, Instant};

use kvorum_client::FluentClient;
use kvorum_embed::{Server, StopReason};
use tracing::{Event, Subscriber};
use tracing_subscriber::layer::{Context, Layer, SubscriberExt as _};
use tracing_subscriber::registry::LookupSpan;

/// The targets of the events that were logged inside a member's span.
static LOGGED: Mutex<Vec<&str>> = Mutex::new(Vec::new());

struct MemberEvents;

impl<S: Subscriber + for<'a> LookupSpan<'a>> Layer<S> for MemberEvents {
    fn on_event(&self, event: &Event<'_>, context: Context<'_, S>) {
        if context
            .event_span(event)
            .is_some_and(|span| span.name() == "member")
        {
            LOGGED.lock().unwrap().push(event.metadata().target());
        }
    }
}

#[test]
fn hundred_restarts_leak_no_thread_file_or_mapping() {
    let subscriber = tracing_subscriber::registry().with(MemberEvents);
    tracing::subscriber::set_global_default(subscriber).unwrap();
    let folder = tempfile::tempdir().unwrap();
    let threads = count_entries("/proc/self/task");
    // The first runtime opens tokio's signal pipe, which stays.
    let mut has_mapped_data = run_once(folder.path(), 1);
    let files = count_entries("/proc/self/fd");
    for run in 2..=101 {
        has_mapped_data |= run_once(folder.path(), run);
        assert_eq!(count_entries("/proc/self/fd"), files, "run {run}");
        assert!(!has_mappings_in(folder.path()), "run {run}");
    }
    assert!(has_mapped_data, "no run had a segment to leak");
    // The kernel lists a thread for a moment after it was joined.
    let started = Instant::now();
    while count_entries("/proc/self/task") != threads {
        assert!(started.elapsed() < Duration::from_secs(60), "threads leak");
        std::thread::yield_now();
    }
    for source in ["kvorum_logging", "kvorum_embed", "kvorum_runtime::driver"] {
        let logged = LOGGED.lock().unwrap();
        assert!(
            logged.iter().any(|target| target.starts_with(source)),
            "{source}"
        );
    }
}

/// Returns whether the member had mapped a file.
#[tokio::main(flavor = "current_thread")]
async fn run_once(directory: &Path, run: i64) -> bool {
    let server = Server::builder()
        .data_dir(directory)
        .free_ports()
        .flag("enable-v2", "true")
        .flag("snapshot-count", "2")
        .flag("unsafe-no-fsync", "true")
        .start()
        .unwrap();
    server.ready().await.unwrap();
    let client = FluentClient::new(server.client_urls()).unwrap();
    let client = client.with_timeout(Duration::from_secs(60));
    // An open call delays a shutdown, so only some runs have one.
    let _watcher = match run % 25 {
        0 => Some(client.watch("runs").await.unwrap()),
        _ => None,
    };
    client.put("runs", vec![0; 100_000]).await.unwrap();
    assert_eq!(client.get("runs").await.unwrap().kvs[0].version, run);
    let has_mapped_data = has_mappings_in(directory);
    server.stop();
    assert_eq!(server.stopped().await, StopReason::Requested);
    has_mapped_data
}

fn count_entries(directory: &str) -> usize {
    fs::read_dir(directory).unwrap().count()
}

fn has_mappings_in(directory: &Path) -> bool {
    let mappings = fs::read_to_string("/proc/self/maps").unwrap();
    mappings.contains(directory.to_str().unwrap())
}
