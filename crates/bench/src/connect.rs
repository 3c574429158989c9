//! The load that measures handshakes.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use anyhow::Result;
use rustix::net::sockopt::set_socket_linger;

use crate::api;
use crate::endpoint::Endpoint;
use crate::http2::Connection;
use crate::tally::{Tally, Window};

/// Opens one connection after another. Each counts when the server's HTTP/2 settings arrive: with TLS 1.3, only they show
/// that the client's certificate was accepted.
pub(crate) fn repeat(endpoint: &Endpoint, window: Window, progress: &AtomicU64) -> Result<Tally> {
    let mut tally = Tally::default();
    while Instant::now() < window.until {
        let started = Instant::now();
        let connection = Connection::open(endpoint, &[api::RANGE])?;
        if window.holds(Instant::now()) {
            tally.latencies.add(started.elapsed());
        }
        progress.fetch_add(1, Ordering::Relaxed);
        // Closes with a reset, because sockets in TIME_WAIT would use up the ports within seconds.
        set_socket_linger(connection.socket(), Some(Duration::ZERO))?;
    }
    Ok(tally)
}
