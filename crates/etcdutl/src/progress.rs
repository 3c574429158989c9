//! Progress for conversions, which do not report their own.

use std::io::IsTerminal as _;
use std::path::Path;
use std::sync::mpsc::{self, RecvTimeoutError};
use std::time::Duration;

use kvorum_cli::progress::{ProgressBar, ProgressUnit};

const MEASURE_INTERVAL: Duration = Duration::from_millis(200);

/// Runs `work`, and shows on a terminal how much it has added to `directory`. It must print nothing itself.
pub(crate) fn show_growth<T>(label: &'static str, directory: &Path, work: impl FnOnce() -> T) -> T {
    if !std::io::stderr().is_terminal() {
        return work();
    }
    let mut smallest = bytes_below(directory);
    std::thread::scope(|scope| {
        let (_is_working, done) = mpsc::channel::<()>();
        scope.spawn(move || {
            let mut bar = ProgressBar::start(label, ProgressUnit::Bytes, 0);
            while done.recv_timeout(MEASURE_INTERVAL) == Err(RecvTimeoutError::Timeout) {
                // The work may begin by deleting files.
                let bytes = bytes_below(directory);
                smallest = smallest.min(bytes);
                bar.set_position(bytes - smallest);
            }
        });
        work()
    })
}

fn bytes_below(directory: &Path) -> u64 {
    let entries = std::fs::read_dir(directory).into_iter().flatten().flatten();
    let sizes = entries.map(|entry| match entry.metadata() {
        Ok(metadata) if metadata.is_dir() => bytes_below(&entry.path()),
        metadata => metadata.map_or(0, |it| it.len()),
    });
    sizes.sum()
}
