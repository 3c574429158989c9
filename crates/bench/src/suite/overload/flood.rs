//! The heavy clients. They count responses without keeping them, and stop early if all their servers have died.

use std::io::{Read as _, Write as _};
use std::net::TcpStream;
use std::thread::sleep;
use std::time::Instant;

use anyhow::Result;
use kvorum_proto::etcdserverpb::RangeRequest;
use prost::Message;

use super::calls::{ConnectionSet, POLL};
use crate::api;
use crate::http2::{ConnectionEvent, FrameWriter, GrpcConnection};
use crate::poller::Poller;
use crate::results::{RoundOutcome, median};
use crate::target::TargetServers;

/// Many copies of one gRPC request.
pub(super) struct GrpcFlood {
    pub(super) path: &'static str,
    pub(super) request: Vec<u8>,
    pub(super) connections: u64,
    /// Calls in flight on each connection.
    pub(super) in_flight: u64,
    pub(super) pattern: Pattern,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Pattern {
    /// Each response triggers the next request.
    Repeat,
    /// Like `Repeat` on a single connection, which also times one get after another.
    RepeatWithGets,
    /// The load ends with its first response.
    Once,
    /// The clients never read from their sockets.
    Unread,
}

#[derive(Default)]
struct FloodTally {
    answered: u32,
    /// Refused calls and broken connections.
    failed: u32,
    received_bytes: usize,
}

impl FloodTally {
    fn count_failure(&mut self, reason: impl std::fmt::Display) {
        if self.failed == 0 {
            // A failed write to stderr cannot be reported.
            let _ = writeln!(
                std::io::stderr(),
                "first failure of the heavy load: {reason:#}"
            );
        }
        self.failed += 1;
    }

    fn into_outcome(self) -> RoundOutcome {
        RoundOutcome::default()
            .with_figure("answered", self.answered.into())
            .with_figure("failed", self.failed.into())
            .with_figure("received_mb", self.received_bytes as f64 / 1e6)
    }
}

impl GrpcFlood {
    pub(super) fn run(&self, target: &TargetServers, until: Instant) -> Result<RoundOutcome> {
        let mut connections = self.connect_and_send(target)?;
        if self.pattern == Pattern::Unread {
            sleep_until(until);
            return Ok(RoundOutcome::default());
        }
        let (mut tally, mut get_seconds) = (FloodTally::default(), Vec::new());
        let has_gets = self.pattern == Pattern::RepeatWithGets;
        let mut get = connections
            .outboxes()
            .next()
            .filter(|_| has_gets)
            .map(start_get);
        let goes_on = |tally: &FloodTally| match self.pattern {
            Pattern::Once => tally.answered + tally.failed == 0,
            _ => true,
        };
        while Instant::now() < until && !connections.is_empty() && goes_on(&tally) {
            let exchanged = connections.exchange(|event, outbox| {
                match (event, get) {
                    (ConnectionEvent::Message { message, .. }, _) => {
                        tally.received_bytes += message.len();
                    }
                    (ConnectionEvent::End { stream, end }, Some((get_stream, since)))
                        if stream == get_stream =>
                    {
                        let (next, now) = start_get(outbox);
                        // A refused get is timed until a retry succeeds.
                        get = Some((next, if end.code == 0 { now } else { since }));
                        get_seconds.extend((end.code == 0).then(|| (now - since).as_secs_f64()));
                    }
                    (ConnectionEvent::End { end, .. }, _) => {
                        match end.code {
                            0 => tally.answered += 1,
                            _ => tally.count_failure(end),
                        }
                        if goes_on(&tally) {
                            outbox.start_unary_call(0, &self.request);
                        }
                    }
                    (ConnectionEvent::GoAway { .. }, _) => {}
                }
                Ok(())
            });
            exchanged.unwrap_or_else(|error| tally.count_failure(error));
        }
        get_seconds.extend(get.map(|(_, since)| since.elapsed().as_secs_f64()));
        Ok(match median(get_seconds) {
            Some(seconds) => tally.into_outcome().with_figure("get_ms", seconds * 1e3),
            None => tally.into_outcome(),
        })
    }

    fn connect_and_send(&self, target: &TargetServers) -> Result<ConnectionSet> {
        let mut connections = Vec::new();
        for index in 0..self.connections as usize {
            let endpoint = target.endpoint_for_connection(index)?;
            let mut connection = GrpcConnection::open(endpoint, &[self.path, api::RANGE])?;
            connection.receive_in_chunks();
            for _ in 0..self.in_flight {
                connection.outbox.start_unary_call(0, &self.request);
            }
            connections.push(connection);
        }
        let mut connections = ConnectionSet::new(connections)?;
        connections.send()?;
        Ok(connections)
    }
}

fn start_get(outbox: &mut FrameWriter) -> (u32, Instant) {
    let get = RangeRequest {
        key: "/bystander".into(),
        ..RangeRequest::default()
    };
    (
        outbox.start_unary_call(1, &get.encode_to_vec()),
        Instant::now(),
    )
}

/// Many copies of one HTTP/1.1 request, each on its own connection.
pub(super) struct HttpFlood {
    pub(super) request: String,
    pub(super) connections: u64,
    /// A shorter response is an error or was cut off.
    pub(super) response_bytes_min: usize,
    pub(super) is_unread: bool,
}

impl HttpFlood {
    pub(super) fn run(&self, target: &TargetServers, until: Instant) -> Result<RoundOutcome> {
        let (address, poller) = (target.first_endpoint()?.address, Poller::new()?);
        let request = self
            .request
            .replacen("\r\n", "\r\nConnection: close\r\n", 1);
        let send = |index| -> Result<(TcpStream, usize)> {
            let mut socket = TcpStream::connect(address)?;
            socket.write_all(request.as_bytes())?;
            poller.register(&socket, index)?;
            Ok((socket, 0))
        };
        let mut tally = FloodTally::default();
        let calls = (0..self.connections as usize).map(send);
        let mut calls: Vec<_> = calls
            .map(|call| call.map_err(|error| tally.count_failure(error)).ok())
            .collect();
        if self.is_unread {
            sleep_until(until);
            return Ok(RoundOutcome::default());
        }
        let (mut ready, mut buffer) = (Vec::new(), vec![0; 256 << 10]);
        while Instant::now() < until && calls.iter().any(Option::is_some) {
            poller.wait(POLL, &mut ready)?;
            for &index in &ready {
                let Some((socket, received)) = &mut calls[index] else {
                    continue;
                };
                if let Ok(bytes @ 1..) = socket.read(&mut buffer) {
                    *received += bytes;
                    tally.received_bytes += bytes;
                    continue;
                }
                if *received >= self.response_bytes_min {
                    tally.answered += 1;
                } else {
                    tally.count_failure(format!("the response has only {received} bytes"));
                }
                calls[index] = send(index).ok();
            }
        }
        Ok(tally.into_outcome())
    }
}

/// Opens up to `count` connections and leaves them idle. Each completed handshake counts as an answer.
pub(super) fn hold_idle_connections(
    count: u64,
    target: &TargetServers,
    until: Instant,
) -> Result<RoundOutcome> {
    let (mut tally, mut sockets) = (FloodTally::default(), Vec::new());
    for _ in (0..count).take_while(|_| Instant::now() < until) {
        match GrpcConnection::open(target.first_endpoint()?, &[api::RANGE]) {
            // Keeping only the socket frees the connection's buffers.
            Ok(connection) => sockets.push(connection.socket().try_clone()?),
            Err(error) => tally.count_failure(error),
        }
    }
    sleep_until(until);
    tally.answered = sockets.len() as u32;
    Ok(tally.into_outcome())
}

pub(super) fn sleep_until(moment: Instant) {
    sleep(moment.saturating_duration_since(Instant::now()));
}
