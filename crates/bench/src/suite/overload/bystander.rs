//! A well-behaved client beside the heavy load. It sends one small request at a time, and fails over after an error.

use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::sleep;
use std::time::{Duration, Instant};

use anyhow::{Result, bail, ensure};
use kvorum_proto::etcdserverpb::{LeaseKeepAliveRequest, LeaseKeepAliveResponse, PutRequest};
use prost::Message;

use super::calls::ConnectionSet;
use crate::api;
use crate::endpoint::ServerEndpoint;
use crate::http2::{ConnectionEvent, GrpcConnection};

const REQUEST_INTERVAL: Duration = Duration::from_millis(20);

#[derive(Clone, Copy)]
pub(super) enum Probe {
    Put,
    KeepAlive { lease: i64 },
}

#[derive(Default)]
pub(super) struct StopSignals {
    /// Stop after one more successful request, so that a stall which outlasts the load counts in full.
    pub(super) load_is_over: AtomicBool,
    pub(super) give_up: AtomicBool,
}

pub(super) struct ProbeOutcome {
    /// The longest time without a response other than an error.
    pub(super) longest_gap: Duration,
    /// Whether a keep-alive sent after the load renewed the lease.
    pub(super) has_lease: bool,
}

pub(super) struct Bystander<'a> {
    probe: Probe,
    endpoints: &'a [ServerEndpoint],
    connection: ConnectionSet,
}

impl<'a> Bystander<'a> {
    /// Connects to the first endpoint.
    pub(super) fn connect(probe: Probe, endpoints: &'a [ServerEndpoint]) -> Result<Self> {
        let connection = open(probe, &endpoints[0])?;
        Ok(Self {
            probe,
            endpoints,
            connection,
        })
    }

    pub(super) fn measure_gaps(mut self, stop: &StopSignals) -> ProbeOutcome {
        let (mut answered_at, mut longest_gap) = (Instant::now(), Duration::ZERO);
        let mut others = self.endpoints.iter().cycle().skip(1);
        loop {
            let (sent_at, is_last) = (Instant::now(), stop.load_is_over.load(Ordering::Relaxed));
            let response = self.call(stop);
            longest_gap = longest_gap.max(answered_at.elapsed());
            if (is_last && response.is_ok()) || stop.give_up.load(Ordering::Relaxed) {
                let renewal = response
                    .ok()
                    .and_then(|bytes| LeaseKeepAliveResponse::decode(&bytes[..]).ok());
                let has_lease = renewal.is_some_and(|renewal| renewal.ttl > 0);
                return ProbeOutcome {
                    longest_gap,
                    has_lease,
                };
            }
            if response.is_ok() {
                answered_at = Instant::now();
            } else if let Some(Ok(connection)) = others.next().map(|next| open(self.probe, next)) {
                self.connection = connection;
            }
            sleep(REQUEST_INTERVAL.saturating_sub(sent_at.elapsed()));
        }
    }

    fn call(&mut self, stop: &StopSignals) -> Result<Vec<u8>> {
        let Some(outbox) = self.connection.outboxes().next() else {
            bail!("the connection is closed");
        };
        match self.probe {
            Probe::Put => {
                let put = PutRequest {
                    key: "/bystander".into(),
                    ..PutRequest::default()
                };
                outbox.start_unary_call(0, &put.encode_to_vec());
            }
            Probe::KeepAlive { lease } => {
                outbox.send_stream_message(&LeaseKeepAliveRequest { id: lease }.encode_to_vec());
            }
        }
        let mut response = None;
        while !stop.give_up.load(Ordering::Relaxed) {
            self.connection.exchange(|event, _| {
                match event {
                    ConnectionEvent::Message { message, .. } => response = Some(message.to_vec()),
                    ConnectionEvent::End { end, .. } => {
                        ensure!(
                            end.code == 0 && matches!(self.probe, Probe::Put),
                            "the call {end}"
                        );
                    }
                    ConnectionEvent::GoAway { .. } => bail!("the server is closing the connection"),
                }
                Ok(())
            })?;
            if let Some(response) = response {
                return Ok(response);
            }
        }
        bail!("the server did not respond")
    }
}

fn open(probe: Probe, endpoint: &ServerEndpoint) -> Result<ConnectionSet> {
    ConnectionSet::new([match probe {
        Probe::Put => GrpcConnection::open(endpoint, &[api::PUT])?,
        Probe::KeepAlive { .. } => {
            let mut connection = GrpcConnection::open(endpoint, &[api::LEASE_KEEP_ALIVE])?;
            connection.outbox.start_streaming_call();
            connection
        }
    }])
}
