//! Waits for something to happen in the guest.

use std::process::{Child, ExitStatus};
use std::thread;
use std::time::Duration;

use anyhow::Result;
use kvorum_e2e::machine_time::StallTolerantStopwatch;

/// Only stops a hung test. An emulated processor is many times slower than a real one.
pub(super) const LIMIT: Duration = Duration::from_mins(4);
/// Each probe takes processor time from what it waits for.
pub(super) const PAUSE: Duration = Duration::from_secs(1);

/// Repeats `probe` until it succeeds. After [`LIMIT`], returns its last error.
pub(super) fn wait_until<T>(what: &str, mut probe: impl FnMut() -> Result<T>) -> Result<T> {
    let clock = StallTolerantStopwatch::start();
    loop {
        match probe() {
            Ok(value) => return Ok(value),
            Err(error) if clock.elapsed() > LIMIT => {
                return Err(error.context(format!("timed out waiting until {what}")));
            }
            Err(_) => thread::sleep(PAUSE),
        }
    }
}

/// Kills the process if it still runs after [`LIMIT`].
pub(super) fn wait_for_exit(process: &mut Child) -> Result<ExitStatus> {
    let clock = StallTolerantStopwatch::start();
    while process.try_wait()?.is_none() {
        if clock.elapsed() > LIMIT {
            process.kill()?;
        }
        thread::sleep(Duration::from_millis(20));
    }
    Ok(process.wait()?)
}
