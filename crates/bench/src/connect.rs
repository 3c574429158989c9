//! A benchmark load that measures connection handshakes.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use anyhow::Result;
use rustix::net::sockopt::set_socket_linger;

use crate::api;
use crate::endpoint::ServerEndpoint;
use crate::http2::GrpcConnection;
use crate::tally::{MeasurementWindow, RunStats};

/// Opens one connection after another. Each counts when the server's HTTP/2 settings arrive: with TLS 1.3, only they show
/// that the client's certificate was accepted.
pub(crate) fn connect_repeatedly(
    endpoint: &ServerEndpoint,
    window: MeasurementWindow,
    progress: &AtomicU64,
) -> Result<RunStats> {
    let mut tally = RunStats::default();
    while Instant::now() < window.until {
        let started = Instant::now();
        let connection = GrpcConnection::open(endpoint, &[api::RANGE])?;
        if window.contains(Instant::now()) {
            tally.latencies.record(started.elapsed());
        }
        progress.fetch_add(1, Ordering::Relaxed);
        // Closes with a reset, because sockets in TIME_WAIT would use up the ports within seconds.
        set_socket_linger(connection.socket(), Some(Duration::ZERO))?;
    }
    Ok(tally)
}
