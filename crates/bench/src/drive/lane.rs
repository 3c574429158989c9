//! One connection with its requests.

use std::collections::VecDeque;
use std::time::Instant;

use anyhow::{Result, bail, ensure};

use super::Turn;
use super::waiting::Waiting;
use crate::endpoint::Endpoint;
use crate::http2::{CallEnd, Connection, Event};
use crate::poller::Poller;
use crate::workload::{Step, Workload};

pub(super) struct Lane {
    connection: Connection,
    workload: Box<dyn Workload>,
    pub(super) in_flight_max: usize,
    request_bytes_max: usize,
    wanted: VecDeque<Wanted>,
    waiting: Waiting,
    writes: bool,
}

/// A request that is due but not yet sent.
#[derive(Clone, Copy)]
struct Wanted {
    /// Start of the operation, for measuring latency.
    since: Instant,
    /// The operation this request continues, or `None` for a new one.
    follows: Option<u64>,
}

impl Lane {
    pub(super) fn open(
        endpoint: &Endpoint,
        workload: Box<dyn Workload>,
        in_flight: usize,
    ) -> Result<Self> {
        let mut connection = Connection::open(endpoint, workload.paths())?;
        let waiting = if workload.is_stream() {
            connection.outbox.begin_long_call();
            Waiting::in_order()
        } else {
            Waiting::by_stream()
        };
        Ok(Self {
            connection,
            request_bytes_max: workload.request_bytes_max(),
            workload,
            in_flight_max: in_flight,
            wanted: VecDeque::new(),
            waiting,
            writes: false,
        })
    }

    pub(super) fn register(&self, poller: &Poller, index: usize) -> Result<()> {
        poller.add(self.connection.socket(), index)
    }

    pub(super) fn want(&mut self, requests: usize, since: Instant) {
        let wanted = Wanted {
            since,
            follows: None,
        };
        self.wanted.extend(std::iter::repeat_n(wanted, requests));
    }

    pub(super) fn waiting(&self) -> usize {
        self.waiting.len()
    }

    pub(super) fn wanted(&self) -> usize {
        self.wanted.len()
    }

    /// Sends as many queued requests as the in-flight limit and flow control allow.
    pub(super) fn send(&mut self, index: usize, poller: &Poller, state: &mut Turn) -> Result<()> {
        let outbox = &mut self.connection.outbox;
        let is_stream = self.waiting.is_in_order();
        while self.waiting.len() < self.in_flight_max
            && let Some(wanted) = self.wanted.front().copied()
            && (!state.closed || wanted.follows.is_some() || state.more_wanted())
            && outbox.has_room(self.request_bytes_max)
        {
            self.wanted.pop_front();
            let request = match wanted.follows {
                Some(number) => self.workload.follow(number),
                None => {
                    state.made += 1;
                    self.workload.next()
                }
            };
            let number = request.number;
            let stream = if is_stream {
                outbox.send_long(request.message);
                0
            } else {
                outbox.call(request.path, request.message)
            };
            self.waiting.add(stream, number, wanted.since);
        }
        let blocked = !self.connection.flush()?;
        if blocked != self.writes {
            poller.want_write(self.connection.socket(), index, blocked)?;
            self.writes = blocked;
        }
        Ok(())
    }

    pub(super) fn receive(&mut self, state: &mut Turn) -> Result<()> {
        let Self {
            connection,
            workload,
            wanted,
            waiting,
            ..
        } = self;
        let in_order = waiting.is_in_order();
        connection.receive(|event, _| {
            let ended = match event {
                Event::Message { stream, message } => {
                    let request = waiting.front_or(stream)?;
                    request.step = Some(workload.check(request.number, message)?);
                    in_order.then_some(stream)
                }
                Event::End { stream, end } if end.code != 0 => {
                    ensure!(!in_order, "the stream {end}");
                    waiting.take(stream)?;
                    refused(state, wanted, end);
                    None
                }
                Event::End { stream, .. } => Some(stream),
                Event::Goodbye { .. } => bail!("the server sent GOAWAY"),
            };
            if let Some(stream) = ended {
                let request = waiting.take(stream)?;
                match request.step {
                    None => bail!("call succeeded without a response message"),
                    Some(Step::Done) => {
                        state.answered(request.since);
                        if state.closed {
                            wanted.push_back(Wanted {
                                since: state.now,
                                follows: None,
                            });
                        }
                    }
                    Some(step) => {
                        state.tally.conflicts += u64::from(step == Step::Again);
                        wanted.push_front(Wanted {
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

/// In a closed loop, also queues a replacement.
fn refused(state: &mut Turn, queued: &mut VecDeque<Wanted>, end: CallEnd) {
    state.tally.refuse(end);
    if state.closed {
        queued.push_back(Wanted {
            since: state.now,
            follows: None,
        });
    }
}
