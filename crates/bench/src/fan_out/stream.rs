//! Watch streams on one key range, each with its own connection.

use std::time::{Duration, Instant};

use anyhow::{Result, bail, ensure};
use kvorum_proto::etcdserverpb::watch_request::RequestUnion;
use kvorum_proto::etcdserverpb::{WatchCreateRequest, WatchRequest};
use prost::Message;

use crate::api;
use crate::fields::Fields;
use crate::http2::{Connection, Event};
use crate::keys;
use crate::poller::Poller;
use crate::target::Target;

/// Maximum wait for the next create response or event.
pub(super) const SILENCE_MAX: Duration = Duration::from_secs(30);

/// Start key and exclusive end.
pub(super) type KeyRange = (Vec<u8>, Vec<u8>);

/// All keys of all loads.
pub(super) fn all_keys() -> KeyRange {
    (keys::PREFIX.as_bytes().to_vec(), keys::range_end())
}

/// A stream's index is also its poller token.
pub(super) struct Streams {
    pub(super) poller: Poller,
    pub(super) all: Vec<Stream>,
}

pub(super) struct Stream {
    pub(super) connection: Connection,
    /// Number of create requests sent.
    asked: usize,
    created: usize,
    wanted: usize,
    writes: bool,
}

impl Streams {
    /// Spreads `watchers` watchers on `range` evenly over `streams` connections.
    pub(super) fn open(
        target: &Target,
        streams: usize,
        watchers: usize,
        range: KeyRange,
    ) -> Result<Self> {
        ensure!(
            streams > 0 && watchers >= streams,
            "at least one watcher per stream is needed"
        );
        let poller = Poller::new()?;
        let mut all = Vec::new();
        for index in 0..streams {
            let mut connection = Connection::open(target.of(index)?, &[api::WATCH])?;
            connection.outbox.begin_long_call();
            poller.add(connection.socket(), index)?;
            all.push(Stream {
                connection,
                asked: 0,
                created: 0,
                wanted: watchers / streams + usize::from(index < watchers % streams),
                writes: false,
            });
        }
        let mut opened = Self { poller, all };
        opened.create_watchers(range)?;
        Ok(opened)
    }

    fn create_watchers(&mut self, (key, range_end): KeyRange) -> Result<()> {
        let create = WatchCreateRequest {
            key: key.into(),
            range_end: range_end.into(),
            ..WatchCreateRequest::default()
        };
        let create = WatchRequest {
            request_union: Some(RequestUnion::CreateRequest(create)),
        };
        let create = create.encode_to_vec();
        let mut ready: Vec<usize> = (0..self.all.len()).collect();
        let mut missing: usize = self.all.iter().map(|stream| stream.wanted).sum();
        let mut last_activity = Instant::now();
        while missing > 0 {
            for index in &ready {
                self.all[*index].create(&create);
                self.write(*index)?;
            }
            self.poller.wait(SILENCE_MAX, &mut ready)?;
            let now = Instant::now();
            ensure!(
                !ready.is_empty() || now < last_activity + SILENCE_MAX,
                "timed out creating watchers"
            );
            last_activity = now;
            for index in &ready {
                missing -= self.all[*index].receive_created()?;
            }
        }
        Ok(())
    }

    pub(super) fn write(&mut self, index: usize) -> Result<()> {
        let stream = &mut self.all[index];
        let blocked = !stream.connection.flush()?;
        if blocked != stream.writes {
            let socket = stream.connection.socket();
            self.poller.want_write(socket, index, blocked)?;
            stream.writes = blocked;
        }
        Ok(())
    }
}

impl Stream {
    pub(super) fn watchers(&self) -> usize {
        self.created
    }

    /// Queues as many as flow control allows.
    fn create(&mut self, request: &[u8]) {
        while self.asked < self.wanted && self.connection.outbox.has_room(request.len()) {
            self.connection.outbox.send_long(request);
            self.asked += 1;
        }
    }

    fn receive_created(&mut self) -> Result<usize> {
        let before = self.created;
        let created = &mut self.created;
        self.connection.receive(|event, _| {
            let response = Answer::read(event)?;
            ensure!(response.created, "received a watch event before any put");
            ensure!(
                response.watch == *created,
                "expected watch ID {}, got {}",
                *created,
                response.watch
            );
            *created += 1;
            Ok(())
        })?;
        Ok(self.created - before)
    }
}

#[derive(Default)]
pub(super) struct Answer {
    pub(super) watch: usize,
    pub(super) created: bool,
    canceled: bool,
    pub(super) events: usize,
}

impl Answer {
    pub(super) fn read(event: Event<'_>) -> Result<Self> {
        const WATCH_ID: u64 = 2;
        const CREATED: u64 = 3;
        const CANCELED: u64 = 4;
        const EVENTS: u64 = 11;
        let message = match event {
            Event::Message { message, .. } => message,
            Event::End { end, .. } => bail!("a watch stream {end}"),
            Event::Goodbye { .. } => bail!("the server sent GOAWAY"),
        };
        let mut response = Self::default();
        let mut fields = Fields(message);
        while let Some((number, value)) = fields.next()? {
            match number {
                WATCH_ID => response.watch = usize::try_from(value.number())?,
                CREATED => response.created = value.number() != 0,
                CANCELED => response.canceled = value.number() != 0,
                EVENTS => response.events += 1,
                _ => {}
            }
        }
        ensure!(!response.canceled, "watcher {} was cancelled", response.watch);
        Ok(response)
    }
}
