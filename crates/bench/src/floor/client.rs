//! A closed-loop load for the bare server: one thread, epoll, and one read per readable socket.

use std::collections::VecDeque;
use std::io::Write;
use std::net::TcpStream;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Instant;

use anyhow::{Context, Result, ensure};

use super::{BUFFER_BYTES, EVENT_BYTES, FILLER, FloorLoad, IDLE_TIMEOUT, MessageCounter};
use crate::poller::Poller;
use crate::tally::{MeasurementWindow, RunStats};

/// Sends requests until the window ends. The watchers' sockets come last.
///
/// As in [`crate::fan_out`], a load with watchers counts events, and its next request waits for all of them.
pub(super) fn send_requests(
    load: FloorLoad,
    sockets: &[TcpStream],
    window: MeasurementWindow,
    progress: &AtomicU64,
) -> Result<RunStats> {
    let poller = Poller::for_sockets(sockets)?;
    let mut counters = vec![MessageCounter::new(load.response_bytes); load.connections];
    counters.resize(sockets.len(), MessageCounter::new(EVENT_BYTES));
    // The send times of the requests for which each socket still expects a response or event.
    let mut pending = vec![VecDeque::new(); sockets.len()];
    let mut missing_events = 0;
    let (mut ready, mut buffer) = (Vec::new(), vec![0; BUFFER_BYTES]);
    let mut tally = RunStats::default();
    let mut due = Instant::now();
    while Instant::now() < window.until {
        if !load.interval.is_zero() {
            due += load.interval;
            std::thread::sleep(due.saturating_duration_since(Instant::now()));
        }
        for (index, mut socket) in sockets[..load.connections].iter().enumerate() {
            let requests = load.in_flight - pending[index].len();
            if requests == 0 || missing_events > 0 {
                continue;
            }
            let now = Instant::now();
            socket
                .write_all(&FILLER[..requests * load.request_bytes])
                .context("cannot send a request to the bare benchmark server")?;
            for receiver in (load.connections..sockets.len()).chain([index]) {
                pending[receiver].extend(std::iter::repeat_n(now, requests));
            }
            missing_events = requests * load.watchers;
        }
        poller.wait(IDLE_TIMEOUT, &mut ready)?;
        ensure!(
            !ready.is_empty(),
            "the bare benchmark server sent no response within {IDLE_TIMEOUT:?}"
        );
        for &index in &ready {
            let now = Instant::now();
            let messages = counters[index]
                .read_messages(&sockets[index], &mut buffer)
                .context("cannot read a response from the bare benchmark server")?;
            let is_watcher = index >= load.connections;
            for _ in 0..messages {
                let since = pending[index].pop_front().context(
                    "the bare benchmark server sent more responses than it got requests",
                )?;
                missing_events -= usize::from(is_watcher);
                if (is_watcher || load.watchers == 0) && window.contains(now) {
                    tally.latencies.record(now - since);
                }
            }
            progress.fetch_add(messages as u64, Ordering::Relaxed);
        }
    }
    Ok(tally)
}
