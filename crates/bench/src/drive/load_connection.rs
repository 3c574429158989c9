//! One load generator connection and its outstanding requests.

use std::collections::VecDeque;
use std::time::Instant;

use anyhow::{Result, bail, ensure};

use super::DriverState;
use super::in_flight::InFlightRequests;
use crate::endpoint::ServerEndpoint;
use crate::http2::{CallStatus, ConnectionEvent, GrpcConnection};
use crate::poller::Poller;
use crate::workload::{BenchWorkload, OperationProgress};

pub(super) struct LoadConnection {
    connection: GrpcConnection,
    workload: Box<dyn BenchWorkload>,
    pub(super) in_flight_max: usize,
    request_bytes_max: usize,
    queued: VecDeque<QueuedRequest>,
    in_flight: InFlightRequests,
    awaits_writable: bool,
}

/// A request that is due but not yet sent.
#[derive(Clone, Copy)]
struct QueuedRequest {
    /// Start of the operation, for measuring latency.
    since: Instant,
    /// The operation this request continues, or `None` for a new one.
    follows: Option<u64>,
}

impl LoadConnection {
    pub(super) fn open(
        endpoint: &ServerEndpoint,
        workload: Box<dyn BenchWorkload>,
        in_flight: usize,
    ) -> Result<Self> {
        let mut connection = GrpcConnection::open(endpoint, workload.method_paths())?;
        let waiting = if workload.is_stream() {
            connection.outbox.start_streaming_call();
            InFlightRequests::for_streaming_call()
        } else {
            InFlightRequests::for_unary_calls()
        };
        Ok(Self {
            connection,
            request_bytes_max: workload.request_bytes_max(),
            workload,
            in_flight_max: in_flight,
            queued: VecDeque::new(),
            in_flight: waiting,
            awaits_writable: false,
        })
    }

    pub(super) fn register(&self, poller: &Poller, index: usize) -> Result<()> {
        poller.register(self.connection.socket(), index)
    }

    pub(super) fn queue_requests(&mut self, requests: usize, since: Instant) {
        let wanted = QueuedRequest {
            since,
            follows: None,
        };
        self.queued.extend(std::iter::repeat_n(wanted, requests));
    }

    pub(super) fn in_flight_count(&self) -> usize {
        self.in_flight.len()
    }

    pub(super) fn queued_count(&self) -> usize {
        self.queued.len()
    }

    /// Sends as many queued requests as the in-flight limit and flow control allow.
    pub(super) fn send_queued(
        &mut self,
        index: usize,
        poller: &Poller,
        state: &mut DriverState,
    ) -> Result<()> {
        let outbox = &mut self.connection.outbox;
        let is_stream = self.in_flight.is_streaming_call();
        while self.in_flight.len() < self.in_flight_max
            && let Some(wanted) = self.queued.front().copied()
            && (!state.is_closed_loop
                || wanted.follows.is_some()
                || state.should_start_more_operations())
            && outbox.can_send(self.request_bytes_max)
        {
            self.queued.pop_front();
            let request = match wanted.follows {
                Some(number) => self.workload.follow_up_request(number),
                None => {
                    state.operations_started += 1;
                    self.workload.next_request()
                }
            };
            let number = request.number;
            let stream = if is_stream {
                outbox.send_stream_message(request.message);
                0
            } else {
                outbox.start_unary_call(request.path, request.message)
            };
            self.in_flight.add(stream, number, wanted.since);
        }
        let blocked = !self.connection.flush()?;
        if blocked != self.awaits_writable {
            poller.set_write_interest(self.connection.socket(), index, blocked)?;
            self.awaits_writable = blocked;
        }
        Ok(())
    }

    pub(super) fn receive_responses(&mut self, state: &mut DriverState) -> Result<()> {
        let Self {
            connection,
            workload,
            queued: wanted,
            in_flight: waiting,
            ..
        } = self;
        let in_order = waiting.is_streaming_call();
        connection.receive_events(|event, _| {
            let ended = match event {
                ConnectionEvent::Message { stream, message } => {
                    let request = waiting.request_for_stream(stream)?;
                    request.step = Some(workload.check_response(request.number, message)?);
                    in_order.then_some(stream)
                }
                ConnectionEvent::End { stream, end } if end.code != 0 => {
                    ensure!(
                        !in_order,
                        "the gRPC stream carrying the benchmark requests unexpectedly {end}"
                    );
                    waiting.remove(stream)?;
                    record_failed_call(state, wanted, end);
                    None
                }
                ConnectionEvent::End { stream, .. } => Some(stream),
                ConnectionEvent::GoAway { .. } => bail!(
                    "the server is closing the connection during the benchmark (HTTP/2 GOAWAY)"
                ),
            };
            if let Some(stream) = ended {
                let request = waiting.remove(stream)?;
                match request.step {
                    None => bail!(
                        "the server ended a gRPC call with status OK but sent no response message"
                    ),
                    Some(OperationProgress::Done) => {
                        state.record_completion(request.since);
                        if state.is_closed_loop {
                            wanted.push_back(QueuedRequest {
                                since: state.now,
                                follows: None,
                            });
                        }
                    }
                    Some(step) => {
                        state.tally.conflicts += u64::from(step == OperationProgress::Retry);
                        wanted.push_front(QueuedRequest {
                            since: request.since,
                            follows: Some(request.number),
                        });
                    }
                }
            }
            Ok(())
        })
    }
}

/// Counts a failed call and, in a closed-loop load, queues a replacement request.
fn record_failed_call(
    state: &mut DriverState,
    queued: &mut VecDeque<QueuedRequest>,
    end: CallStatus,
) {
    state.tally.record_failure(end);
    if state.is_closed_loop {
        queued.push_back(QueuedRequest {
            since: state.now,
            follows: None,
        });
    }
}
