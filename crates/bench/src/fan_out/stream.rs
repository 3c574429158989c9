//! Watch streams on one key range, each with its own connection.

use std::time::{Duration, Instant};

use anyhow::{Result, bail, ensure};
use kvorum_proto::etcdserverpb::watch_request::RequestUnion;
use kvorum_proto::etcdserverpb::{WatchCreateRequest, WatchRequest};
use prost::Message;

use crate::api;
use crate::fields::ProtobufFields;
use crate::http2::{ConnectionEvent, GrpcConnection};
use crate::keys;
use crate::poller::Poller;
use crate::target::TargetServers;

/// Maximum wait for the next create response or event.
pub(super) const IDLE_TIMEOUT: Duration = Duration::from_secs(30);

/// A request to watch all benchmark keys.
pub(super) fn watch_all_keys() -> WatchCreateRequest {
    WatchCreateRequest {
        key: keys::PREFIX.into(),
        range_end: keys::range_end().into(),
        ..WatchCreateRequest::default()
    }
}

/// The benchmark's watch connections. A stream's index is also its poller token.
pub(super) struct WatchConnections {
    pub(super) poller: Poller,
    pub(super) all: Vec<WatchConnection>,
}

pub(super) struct WatchConnection {
    pub(super) connection: GrpcConnection,
    /// Number of watch create requests sent.
    requested: usize,
    created: usize,
    wanted: usize,
    awaits_writable: bool,
}

impl WatchConnections {
    /// Spreads `watchers` identical watchers evenly over `streams` connections.
    pub(super) fn open(
        target: &TargetServers,
        streams: usize,
        watchers: usize,
        create: WatchCreateRequest,
    ) -> Result<Self> {
        ensure!(
            streams > 0 && watchers >= streams,
            "cannot spread {watchers} watchers over {streams} watch streams: at least one stream, and one watcher per stream, are needed"
        );
        let poller = Poller::new()?;
        let mut all = Vec::new();
        for index in 0..streams {
            let mut connection =
                GrpcConnection::open(target.endpoint_for_connection(index)?, &[api::WATCH])?;
            connection.outbox.start_streaming_call();
            poller.register(connection.socket(), index)?;
            all.push(WatchConnection {
                connection,
                requested: 0,
                created: 0,
                wanted: watchers / streams + usize::from(index < watchers % streams),
                awaits_writable: false,
            });
        }
        let mut opened = Self { poller, all };
        opened.create_watchers(create)?;
        Ok(opened)
    }

    fn create_watchers(&mut self, create: WatchCreateRequest) -> Result<()> {
        let create = WatchRequest {
            request_union: Some(RequestUnion::CreateRequest(create)),
        };
        let create = create.encode_to_vec();
        let mut ready: Vec<usize> = (0..self.all.len()).collect();
        let mut missing: usize = self.all.iter().map(|stream| stream.wanted).sum();
        let mut last_activity = Instant::now();
        while missing > 0 {
            for index in &ready {
                self.all[*index].queue_create_requests(&create);
                self.flush_stream(*index)?;
            }
            self.poller.wait(IDLE_TIMEOUT, &mut ready)?;
            let now = Instant::now();
            ensure!(
                !ready.is_empty() || now < last_activity + IDLE_TIMEOUT,
                "the server left {missing} watch create requests unanswered for {IDLE_TIMEOUT:?}"
            );
            last_activity = now;
            for index in &ready {
                missing -= self.all[*index].receive_create_responses()?;
            }
        }
        Ok(())
    }

    pub(super) fn flush_stream(&mut self, index: usize) -> Result<()> {
        let stream = &mut self.all[index];
        let blocked = !stream.connection.flush()?;
        if blocked != stream.awaits_writable {
            let socket = stream.connection.socket();
            self.poller.set_write_interest(socket, index, blocked)?;
            stream.awaits_writable = blocked;
        }
        Ok(())
    }
}

impl WatchConnection {
    pub(super) fn watcher_count(&self) -> usize {
        self.created
    }

    /// Queues as many watch create requests as flow control allows.
    fn queue_create_requests(&mut self, request: &[u8]) {
        while self.requested < self.wanted && self.connection.outbox.can_send(request.len()) {
            self.connection.outbox.send_stream_message(request);
            self.requested += 1;
        }
    }

    fn receive_create_responses(&mut self) -> Result<usize> {
        let before = self.created;
        let created = &mut self.created;
        self.connection.receive_events(|event, _| {
            let response = WatchResponseSummary::parse(event)?;
            ensure!(response.created, "the server sent a watch event or progress notification while the benchmark was still creating its watchers");
            ensure!(
                response.watch == *created,
                "expected watch ID {} in the server's response to a watch create request, got {}",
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
pub(super) struct WatchResponseSummary {
    pub(super) watch: usize,
    pub(super) created: bool,
    canceled: bool,
    pub(super) events: usize,
}

impl WatchResponseSummary {
    pub(super) fn parse(event: ConnectionEvent<'_>) -> Result<Self> {
        const WATCH_ID: u64 = 2;
        const CREATED: u64 = 3;
        const CANCELED: u64 = 4;
        const EVENTS: u64 = 11;
        let message = match event {
            ConnectionEvent::Message { message, .. } => message,
            ConnectionEvent::End { end, .. } => bail!("watch stream unexpectedly {end}"),
            ConnectionEvent::GoAway { .. } => {
                bail!("the server is closing the connection during the benchmark (HTTP/2 GOAWAY)")
            }
        };
        let mut response = Self::default();
        let mut fields = ProtobufFields(message);
        while let Some((number, value)) = fields.next()? {
            match number {
                WATCH_ID => response.watch = usize::try_from(value.as_number())?,
                CREATED => response.created = value.as_number() != 0,
                CANCELED => response.canceled = value.as_number() != 0,
                EVENTS => response.events += 1,
                _ => {}
            }
        }
        ensure!(
            !response.canceled,
            "watcher {} was cancelled by the server",
            response.watch
        );
        Ok(response)
    }
}
