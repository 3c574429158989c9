//! Drives gRPC calls on several connections from one thread. Unlike [`crate::drive`], it can go on after a server dies.

use std::time::{Duration, Instant};

use anyhow::{Result, ensure};

use crate::endpoint::ServerEndpoint;
use crate::http2::{ConnectionEvent, FrameWriter, GrpcConnection};
use crate::poller::Poller;

/// The longest wait for sockets, after which the caller can check its deadline.
pub(super) const POLL: Duration = Duration::from_millis(100);
/// Calls in flight in [`call_each`].
const IN_FLIGHT: usize = 16;

pub(super) struct ConnectionSet {
    /// `None` once the connection has failed.
    slots: Vec<Option<Slot>>,
    poller: Poller,
    ready: Vec<usize>,
}

struct Slot {
    connection: GrpcConnection,
    is_flushed: bool,
}

impl ConnectionSet {
    pub(super) fn new(connections: impl IntoIterator<Item = GrpcConnection>) -> Result<Self> {
        let (poller, mut slots) = (Poller::new()?, Vec::new());
        for connection in connections {
            poller.register(connection.socket(), slots.len())?;
            slots.push(Some(Slot {
                connection,
                is_flushed: true,
            }));
        }
        Ok(Self {
            slots,
            poller,
            ready: Vec::new(),
        })
    }

    pub(super) fn is_empty(&self) -> bool {
        self.slots.iter().all(Option::is_none)
    }

    pub(super) fn outboxes(&mut self) -> impl Iterator<Item = &mut FrameWriter> {
        self.slots
            .iter_mut()
            .flatten()
            .map(|slot| &mut slot.connection.outbox)
    }

    /// Writes as much of the queued requests as the sockets take.
    pub(super) fn send(&mut self) -> Result<()> {
        for (index, slot) in self.slots.iter_mut().enumerate() {
            let Some(slot) = slot else { continue };
            // The next read detects a broken connection.
            let is_flushed = slot.connection.flush().unwrap_or(true);
            if std::mem::replace(&mut slot.is_flushed, is_flushed) != is_flushed {
                self.poller
                    .set_write_interest(slot.connection.socket(), index, !is_flushed)?;
            }
        }
        Ok(())
    }

    /// Sends, then handles the events that arrive within [`POLL`]. An error closes only the connection that had it.
    pub(super) fn exchange(
        &mut self,
        mut on_event: impl FnMut(ConnectionEvent<'_>, &mut FrameWriter) -> Result<()>,
    ) -> Result<()> {
        self.send()?;
        self.poller.wait(POLL, &mut self.ready)?;
        for &index in &self.ready {
            if let Some(slot) = &mut self.slots[index]
                && let Err(error) = slot.connection.receive_events(&mut on_event)
            {
                self.slots[index] = None;
                return Err(error);
            }
        }
        Ok(())
    }
}

/// Calls a method once per request; all calls must succeed. Returns whether they finished before `deadline`.
pub(super) fn call_each(
    endpoint: &ServerEndpoint,
    path: &str,
    mut requests: impl Iterator<Item = Vec<u8>>,
    deadline: Instant,
) -> Result<bool> {
    let mut connection = GrpcConnection::open(endpoint, &[path])?;
    let mut waiting = 0;
    for request in requests.by_ref().take(IN_FLIGHT) {
        connection.outbox.start_unary_call(0, &request);
        waiting += 1;
    }
    let mut connections = ConnectionSet::new([connection])?;
    while waiting > 0 && Instant::now() < deadline {
        connections.exchange(|event, outbox| {
            if let ConnectionEvent::End { end, .. } = event {
                ensure!(end.code == 0, "{path} {end}");
                match requests.next() {
                    Some(request) => _ = outbox.start_unary_call(0, &request),
                    None => waiting -= 1,
                }
            }
            Ok(())
        })?;
    }
    Ok(waiting == 0)
}
