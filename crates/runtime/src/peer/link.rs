//! The queues, streams and tasks for one peer.
//!
//! A message takes the first available route: the append stream (appends only), the message stream, or the
//! pipeline. Outgoing streams are opened by the peer, so a peer that is down has none.

use std::io;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, MutexGuard};
use std::time::Duration;

use kvorum_member::{consensus, core};
use kvorum_proto::ids::MemberId;
use kvorum_proto::raftpb;
use kvorum_threads::Mutex;
use tokio::sync::{Notify, Semaphore, mpsc};
use tokio::task::AbortHandle;
use tokio::time::Instant;
use tracing::{info, warn};

use super::dialing::PeerUrlPicker;
use super::outbox::{
    OUTBOX_BYTES_MAX, OutboundStreamBody, OutboxPushError, PeerOutbox, PendingFlush,
    QueuedMessages, UNSENT_AGE_MAX,
};
use super::status::PeerReachabilityTracker;
use super::wire::StreamKind;
use super::{LocalMemberContext, PeerRequest, PeerResponse};
use crate::commands::command::CoreCommand;
use kvorum_metrics::Counter;
use kvorum_transport::HttpConnection;

/// Reading from a peer pauses while this many bytes from it are waiting for the core thread.
const INBOUND_BYTES_MAX: usize = 64 * 1024 * 1024;

fn inbound_bytes_max(local: &LocalMemberContext) -> usize {
    INBOUND_BYTES_MAX.min(local.outbox_bytes_max)
}

/// Charged against [`INBOUND_BYTES_MAX`] per message, in addition to its entries.
const MESSAGE_OVERHEAD_BYTES: usize = 256;

/// A connection and its URL. If a request on it fails, the peer's next URL is tried: this one may accept connections
/// without leading to the peer.
pub(super) struct LinkConnection {
    pub(super) http: HttpConnection,
    pub(super) url: String,
}

pub(super) struct PeerLink {
    pub(super) id: MemberId,
    pub(super) urls: PeerUrlPicker,
    pub(super) status: PeerReachabilityTracker,
    /// Notified on any request or response from the peer.
    pub(super) peer_alive: Notify,
    /// Notified when the peer opens a stream.
    pub(super) stream_opened: Notify,
    pub(super) received_bytes: Arc<Counter>,
    pub(super) sent_bytes: Arc<Counter>,
    pub(super) sent_failures: Arc<Counter>,
    local: Arc<LocalMemberContext>,
    streams: [Mutex<Option<PeerOutbox>>; 2],
    /// Proposals that could not be forwarded because the peer had no connection. Lock the message stream first.
    unsent: Mutex<QueuedMessages>,
    pipeline: mpsc::Sender<Box<raftpb::Message>>,
    inbound_stream_count: AtomicUsize,
    inbound_capacity: Arc<Semaphore>,
    /// Whether the peer is in the member list, and so has streams and probes.
    is_listed: AtomicBool,
    tasks: Mutex<Vec<AbortHandle>>,
}

impl PeerLink {
    pub(super) fn new(
        local: &Arc<LocalMemberContext>,
        id: MemberId,
        urls: Vec<String>,
        pipeline: mpsc::Sender<Box<raftpb::Message>>,
    ) -> Self {
        let metrics = local.published.metrics();
        let label = id.to_string();
        Self {
            id,
            urls: PeerUrlPicker::new(urls),
            status: PeerReachabilityTracker::new(local.identity.member, id, metrics),
            peer_alive: Notify::new(),
            stream_opened: Notify::new(),
            received_bytes: metrics.peer_received_bytes.with_labels(&[&label]),
            sent_bytes: metrics.peer_sent_bytes.with_labels(&[&label]),
            sent_failures: metrics.peer_sent_failures.with_labels(&[&label]),
            local: Arc::clone(local),
            streams: Default::default(),
            unsent: Mutex::default(),
            pipeline,
            inbound_stream_count: AtomicUsize::new(0),
            inbound_capacity: Arc::new(Semaphore::new(inbound_bytes_max(local))),
            is_listed: AtomicBool::new(false),
            tasks: Mutex::default(),
        }
    }

    pub(super) fn is_listed(&self) -> bool {
        self.is_listed.load(Ordering::Relaxed)
    }

    pub(super) fn mark_listed(&self) {
        self.is_listed.store(true, Ordering::Relaxed);
    }

    /// Runs a task until [`stop`](Self::stop).
    pub(super) fn spawn(&self, task: impl Future<Output = ()> + Send + 'static) {
        let task = self.local.runtime.spawn(task);
        self.tasks.lock().push(task.abort_handle());
    }

    /// Stops the link to a peer that has lost its route.
    pub(super) fn discard(&self) {
        self.stop();
        self.status.mark_removed();
        // Any number of unlisted peers can come and go.
        if !self.is_listed() {
            let metrics = self.local.published.metrics();
            let (local, peer) = (self.local.identity.member.to_string(), self.id.to_string());
            metrics.peer_received_bytes.remove(&[&peer]);
            metrics.peer_sent_bytes.remove(&[&peer]);
            metrics.peer_sent_failures.remove(&[&peer]);
            metrics.active_peers.remove(&[&local, &peer]);
            metrics.disconnected_peers.remove(&[&local, &peer]);
        }
    }

    /// Stops the peer link's tasks and closes its Raft streams.
    pub(super) fn stop(&self) {
        for task in self.tasks.lock().drain(..) {
            task.abort();
        }
        for kind in StreamKind::ALL {
            if let Some(outbox) = self.lock_outbox(kind).take() {
                outbox.close();
            }
        }
        info!("remote-peer-id" = %self.id, "stopped remote peer");
    }

    pub(super) fn local_context(&self) -> &LocalMemberContext {
        &self.local
    }

    /// Opens a connection to the peer's current URL, for the caller alone.
    ///
    /// # Errors
    /// See [`Dialer::dial`](super::Dialer::dial).
    pub(super) async fn dial(&self) -> io::Result<LinkConnection> {
        let url = self.urls.current_url();
        let dialed = self.local.dialer.dial_peer(&url).await;
        let http = dialed.inspect_err(|_| self.urls.skip_failed_url(&url))?;
        Ok(LinkConnection { http, url })
    }

    /// Sends a request to the peer's current URL on a pooled connection, and parses the response.
    ///
    /// # Errors
    /// Those of [`PeerRequest::send`] and `parse`. The next request then goes to the next URL.
    pub(super) async fn request<T>(
        &self,
        request: &PeerRequest,
        time_limit: Duration,
        parse: impl FnOnce(PeerResponse) -> io::Result<T>,
    ) -> io::Result<T> {
        let url = self.urls.current_url();
        let response = request.send(&self.local.dialer, &url, time_limit).await;
        response
            .and_then(parse)
            .inspect_err(|_| self.urls.skip_failed_url(&url))
    }

    fn lock_outbox(&self, kind: StreamKind) -> MutexGuard<'_, Option<PeerOutbox>> {
        self.streams[kind as usize].lock()
    }

    /// Returns the HTTP body for a Raft stream that the peer has requested, and closes the previous stream of
    /// that kind.
    pub(super) fn open_outbound_stream(&self, kind: StreamKind) -> OutboundStreamBody {
        let heartbeat = self.local.read_timeout / 3;
        let bytes_max = match kind {
            StreamKind::Appends => self.local.outbox_bytes_max,
            // Raft repeats a dropped append, but a dropped proposal fails its request.
            StreamKind::Messages => OUTBOX_BYTES_MAX,
        };
        let (sent_bytes, local) = (Arc::clone(&self.sent_bytes), Arc::clone(&self.local));
        let leads = move |term| local.published.is_leader() && local.published.term() == term;
        let (outbox, body) = PeerOutbox::new(kind, heartbeat, bytes_max, sent_bytes, leads);
        let mut slot = self.lock_outbox(kind);
        if kind == StreamKind::Messages {
            for (since, message) in std::mem::take(&mut *self.unsent.lock()) {
                if since.elapsed() < UNSENT_AGE_MAX {
                    // The unsent messages always fit in a new, empty queue.
                    let _ = outbox.push(message);
                }
            }
        }
        let previous = slot.replace(outbox);
        drop(slot);
        if let Some(previous) = previous {
            previous.close();
        }
        self.status.mark_active();
        self.peer_alive.notify_waiters();
        self.stream_opened.notify_waiters();
        info!(
            "stream-writer-type" = kind.name(),
            "local-member-id" = %self.local.identity.member,
            "remote-peer-id" = %self.id,
            "established TCP streaming connection with remote peer"
        );
        body
    }

    /// Queues a message for the peer. Returns `None` if it was dropped.
    pub(super) fn send(&self, message: Box<raftpb::Message>) -> Option<PendingFlush> {
        // The peer has opened the outbound stream, and this member the inbound one.
        if consensus::is_link_probe(&message) {
            let has_inbound = self.inbound_stream_count.load(Ordering::Acquire) > 0;
            return has_inbound.then(|| self.send_on_stream(message).ok()?)?;
        }
        match self.send_on_stream(message) {
            Ok(sent) => sent,
            Err(message) => {
                let queued = self.pipeline.try_send(message);
                queued
                    .inspect_err(|_| self.record_dropped_message("pipeline"))
                    .ok()?;
                Some(PendingFlush::default())
            }
        }
    }

    /// Queues a message on a stream opened by the peer. Returns `None` if it was dropped.
    ///
    /// # Errors
    /// Returns the message if no suitable stream is open.
    pub(super) fn send_on_stream(
        &self,
        mut message: Box<raftpb::Message>,
    ) -> Result<Option<PendingFlush>, Box<raftpb::Message>> {
        for kind in StreamKind::ALL {
            if !kind.can_carry(&message) {
                continue;
            }
            let slot = self.lock_outbox(kind);
            let Some(outbox) = slot.as_ref() else {
                continue;
            };
            match outbox.push(message) {
                Ok(flush) => return Ok(Some(flush)),
                Err((_, OutboxPushError::Full)) => {
                    // The message takes no other route, because the peer is not reading, and it would overtake those in
                    // the queue.
                    self.record_dropped_message(kind.name());
                    return Ok(None);
                }
                Err((back, OutboxPushError::Closed)) => message = back,
            }
        }
        Err(message)
    }

    /// Handles a message that found no connection. Raft does not retry proposals and a client is waiting, so
    /// they are held until the peer opens a stream. Returns false if the message was dropped.
    pub(super) fn retry_on_stream_or_hold_proposal(&self, message: Box<raftpb::Message>) -> bool {
        // Hold the lock until the message is stored, so that a stream opening concurrently picks it up.
        let slot = self.lock_outbox(StreamKind::Messages);
        let pushed = match slot.as_ref() {
            Some(outbox) => outbox.push(message),
            None => Err((message, OutboxPushError::Closed)),
        };
        let message = match pushed {
            Ok(_) => return true,
            Err((_, OutboxPushError::Full)) => return false,
            Err((message, OutboxPushError::Closed)) => message,
        };
        let mut unsent = self.unsent.lock();
        unsent.retain(|(since, _)| since.elapsed() < UNSENT_AGE_MAX);
        let kept = message.r#type() == raftpb::MessageType::MsgProp
            && unsent.len() < self.pipeline.max_capacity();
        if kept {
            unsent.push_back((Instant::now(), message));
        }
        kept
    }

    pub(super) fn on_post_failed(&self, error: &io::Error) {
        // A post can outlast the outage. Once the stream is back, no post follows that would mark the peer active again.
        let slot = self.lock_outbox(StreamKind::Messages);
        if !slot.as_ref().is_some_and(PeerOutbox::is_open) {
            self.status.mark_inactive("write", error);
        }
    }

    fn record_dropped_message(&self, through: &str) {
        self.sent_failures.increment();
        if self.status.active_since().is_some() {
            warn!("remote-peer-id" = %self.id, through, "dropped internal Raft message since sending buffer is full");
        }
    }

    /// Passes a Raft message to the core thread. Waits while too much data from this peer is already queued.
    pub(super) async fn deliver_to_core(&self, message: Box<raftpb::Message>) {
        // The peer has a client that waits for a commit, so it must hear of each one without delay.
        if matches!(
            message.r#type(),
            raftpb::MessageType::MsgProp | raftpb::MessageType::MsgReadIndex
        ) && let Some(appends) = &*self.lock_outbox(StreamKind::Appends)
        {
            appends.release_commit_notices();
        }
        let entries = message.entries.iter().map(|entry| entry.data().len());
        let bytes = MESSAGE_OVERHEAD_BYTES + entries.sum::<usize>();
        // A message that is larger than the whole capacity takes all of it, or it would wait for ever.
        let permits = bytes.min(inbound_bytes_max(&self.local)) as u32;
        let permit = Arc::clone(&self.inbound_capacity).acquire_many_owned(permits);
        // The semaphore is never closed.
        let Ok(permit) = permit.await else { return };
        let permit = Some(permit);
        self.local
            .queue
            .execute_or_send(CoreCommand::Message { message, permit });
    }

    pub(super) fn report_unreachable(&self) {
        self.local
            .send_core_input(core::CoreInput::Unreachable(self.id));
    }

    pub(super) fn on_inbound_stream_opened(&self) {
        self.inbound_stream_count.fetch_add(1, Ordering::AcqRel);
    }

    /// Notifies consensus if the peer closed its last stream, because its process has probably exited.
    pub(super) fn on_inbound_stream_closed(&self, closed_by_peer: bool) {
        let open = self.inbound_stream_count.fetch_sub(1, Ordering::AcqRel);
        assert!(
            open > 0,
            "an inbound stream must be opened before it closes"
        );
        if open == 1 && closed_by_peer {
            self.local
                .send_core_input(core::CoreInput::PeerDisconnected(self.id));
        }
    }

    /// Whether any stream to or from the peer is open.
    pub(super) fn is_connected(&self) -> bool {
        let writes = StreamKind::ALL.into_iter().any(|kind| {
            self.lock_outbox(kind)
                .as_ref()
                .is_some_and(PeerOutbox::is_open)
        });
        writes || self.inbound_stream_count.load(Ordering::Acquire) > 0
    }
}
