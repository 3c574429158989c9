//! The message queue and HTTP body of one outgoing Raft stream.
//!
//! The core thread pushes without blocking, and the connection's task writes everything queued at once. On
//! overflow the message is dropped and the peer is reported as unreachable, which makes consensus send less.

use std::collections::VecDeque;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use bytes::Bytes;
use kvorum_proto::ids::Term;
use kvorum_proto::raftpb;
use kvorum_threads::Mutex;
use tokio::time::{Instant, Interval, MissedTickBehavior, Sleep, interval, sleep};

use super::commit_notices::CommitNoticeHolder;
use super::wire::{RaftStreamEncoder, StreamKind};
use kvorum_member::consensus::MESSAGES_IN_FLIGHT_MAX;
use kvorum_metrics::Counter;
use kvorum_transport::{BodyChunkSource, ConnectionFlusher};

/// Maximum number of queued messages per stream. All appends in flight must fit, each with the notice of its commit,
/// because Raft sends them all again after one is dropped.
const QUEUED_MESSAGES_MAX: usize = 2 * MESSAGES_IN_FLIGHT_MAX + 1024;

/// The default limit on the bytes of log entries queued per stream.
pub const OUTBOX_BYTES_MAX: usize = 64 * 1024 * 1024;

/// How long a proposal may wait for a connection to the peer, or in its queue. Shorter than the request timeout, so that
/// it is not sent after the client has given up.
pub(super) const UNSENT_AGE_MAX: Duration = Duration::from_secs(5);

/// Messages with the time at which they were queued.
pub(super) type QueuedMessages = VecDeque<(Instant, Box<raftpb::Message>)>;

/// A chunk of the Raft stream's HTTP body is sent once it reaches this size.
const CHUNK_BYTES: usize = 256 * 1024;

/// The producer side of a peer's outgoing message queue. Clones share it.
#[derive(Clone, Debug)]
pub(super) struct PeerOutbox(Arc<Mutex<OutboxQueue>>);

#[derive(Debug, Default)]
struct OutboxQueue {
    messages: QueuedMessages,
    bytes: usize,
    bytes_max: usize,
    notices: CommitNoticeHolder,
    reader: Option<Waker>,
    flusher: Option<ConnectionFlusher>,
    closed: bool,
}

impl OutboxQueue {
    /// Extends the burst of appends if entries are about to be sent, and ends it when `timer` fires.
    fn track_burst(&mut self, mut timer: Pin<&mut Sleep>, cx: &mut Context<'_>) {
        if self.messages.iter().any(|(_, it)| !it.entries.is_empty()) {
            self.notices.on_entries_sent(Instant::now());
        }
        let Some(deadline) = self.notices.deadline() else {
            return;
        };
        if timer.deadline() != deadline {
            timer.as_mut().reset(deadline);
        }
        if timer.poll(cx).is_ready() {
            let notice = self.notices.end_burst();
            self.messages.extend(notice.map(|it| (deadline, it)));
        }
    }
}

/// Gets a queued message onto the wire: by waking the stream's task when dropped, or through [`Self::flush`].
#[derive(Debug, Default)]
pub(crate) struct PendingFlush {
    /// `None` if the task is awake, or an earlier message is about to wake it.
    task: Option<Waker>,
    flusher: Option<ConnectionFlusher>,
}

impl PendingFlush {
    /// Writes to the socket on this thread, if possible. The caller must hold no locks.
    pub(crate) fn flush(mut self) {
        if let Some(flusher) = &self.flusher
            && let Some(task) = self.task.take()
        {
            flusher.flush(&task);
        }
    }
}

impl Drop for PendingFlush {
    fn drop(&mut self) {
        if let Some(task) = self.task.take() {
            task.wake();
        }
    }
}

impl PeerOutbox {
    /// Creates a message queue and the HTTP body that drains it. The body emits a link heartbeat every
    /// `heartbeat`, and asks `leads` whether this member leads a term.
    pub(super) fn new(
        kind: StreamKind,
        heartbeat: Duration,
        bytes_max: usize,
        sent_bytes: Arc<Counter>,
        leads: impl Fn(Term) -> bool + Send + Sync + 'static,
    ) -> (Self, OutboundStreamBody) {
        let outbox = Self(Arc::default());
        outbox.0.lock().bytes_max = bytes_max;
        let mut ticks = interval(heartbeat);
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        // An interval fires at once, and the first heartbeat should come only after a whole period.
        ticks.reset();
        let body = OutboundStreamBody {
            outbox: outbox.clone(),
            kind,
            encoder: RaftStreamEncoder::new(kind),
            dequeued: VecDeque::new(),
            ticks,
            burst_timer: Box::pin(sleep(Duration::ZERO)),
            sent_bytes,
            leads: Box::new(leads),
        };
        (outbox, body)
    }

    pub(super) fn is_open(&self) -> bool {
        !self.0.lock().closed
    }

    /// Queues a message, or returns it if the stream is closed or full.
    pub(super) fn push(
        &self,
        message: Box<raftpb::Message>,
    ) -> Result<PendingFlush, (Box<raftpb::Message>, OutboxPushError)> {
        let mut queue = self.0.lock();
        if queue.closed {
            return Err((message, OutboxPushError::Closed));
        }
        // Heartbeat responses must get through a flood of proposals, or the leader would step down.
        let exceeds_bytes = queue.bytes > queue.bytes_max && !message.entries.is_empty();
        let full = queue.messages.len() >= QUEUED_MESSAGES_MAX || exceeds_bytes;
        if full {
            return Err((message, OutboxPushError::Full));
        }
        let Some(message) = queue.notices.hold_if_notice(message) else {
            return Ok(PendingFlush::default());
        };
        queue.bytes += entry_data_bytes(&message);
        queue.messages.push_back((Instant::now(), message));
        Ok(PendingFlush {
            task: queue.reader.take(),
            flusher: queue.flusher.clone(),
        })
    }

    /// Stops holding back commit notices, because the peer waits for them.
    pub(super) fn release_commit_notices(&self) {
        let mut queue = self.0.lock();
        if let Some(notice) = queue.notices.end_burst() {
            queue.messages.push_back((Instant::now(), notice));
            let reader = queue.reader.take();
            drop(queue);
            reader.into_iter().for_each(Waker::wake);
        }
    }

    /// Closes the stream and drops all queued messages.
    pub(super) fn close(&self) {
        let mut queue = self.0.lock();
        queue.closed = true;
        queue.messages.clear();
        if let Some(reader) = queue.reader.take() {
            drop(queue);
            reader.wake();
        }
    }
}

/// Why a Raft message was not queued for a peer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum OutboxPushError {
    /// The outgoing stream to the peer has ended.
    Closed,
    /// The queue is full because the peer does not read fast enough.
    Full,
}

fn entry_data_bytes(message: &raftpb::Message) -> usize {
    let data = message.entries.iter().map(|entry| entry.data().len());
    data.sum()
}

pub(super) struct OutboundStreamBody {
    outbox: PeerOutbox,
    kind: StreamKind,
    encoder: RaftStreamEncoder,
    /// Messages that were dequeued but not yet encoded.
    dequeued: QueuedMessages,
    ticks: Interval,
    /// Fires when a held commit notice is due.
    burst_timer: Pin<Box<Sleep>>,
    sent_bytes: Arc<Counter>,
    leads: Box<dyn Fn(Term) -> bool + Send + Sync>,
}

impl BodyChunkSource for OutboundStreamBody {
    fn set_flusher(&mut self, flusher: ConnectionFlusher) {
        self.outbox.0.lock().flusher = Some(flusher);
    }

    fn poll_chunk(&mut self, cx: &mut Context<'_>) -> Poll<Option<Bytes>> {
        let mut chunk = Vec::new();
        // Check the timer first, so that a busy stream still sends heartbeats.
        if self.ticks.poll_tick(cx).is_ready() {
            self.encoder.encode_link_heartbeat(&mut chunk);
            // Poll again to register the waker for the next tick.
            let _ = self.ticks.poll_tick(cx);
        }
        // New messages are taken only when the earlier ones are encoded, so a slow peer fills the queue and its limits
        // apply.
        if self.dequeued.is_empty() {
            let mut queue = self.outbox.0.lock();
            if queue.closed {
                return Poll::Ready(None);
            }
            if self.kind == StreamKind::Appends {
                queue.track_burst(self.burst_timer.as_mut(), cx);
            }
            if queue.messages.is_empty() && chunk.is_empty() {
                queue.reader = Some(cx.waker().clone());
                return Poll::Pending;
            }
            // The whole queue changes hands in one swap, so the lock is held for a constant time.
            queue.bytes = 0;
            std::mem::swap(&mut queue.messages, &mut self.dequeued);
        }
        // Encode the messages outside the lock: the core thread must not wait for it.
        while chunk.len() < CHUNK_BYTES
            && let Some((since, message)) = self.dequeued.pop_front()
        {
            // On a saturated link, such a backlog would hold up votes and new entries for minutes.
            let may_expire = match message.r#type() {
                raftpb::MessageType::MsgApp => !(self.leads)(Term(message.term())),
                kind => kind == raftpb::MessageType::MsgProp,
            };
            if !may_expire || since.elapsed() < UNSENT_AGE_MAX {
                self.encoder.encode_message(&message, &mut chunk);
            }
        }
        self.sent_bytes.add(chunk.len() as u64);
        Poll::Ready(Some(chunk.into()))
    }
}

impl Drop for OutboundStreamBody {
    fn drop(&mut self) {
        self.outbox.close();
    }
}

#[cfg(test)]
mod tests {
    use std::future::poll_fn;
    use std::time::Duration;

    use kvorum_proto::ids::Term;
    use kvorum_proto::raftpb;
    use tokio::time::{Instant, timeout};

    use super::{
        OUTBOX_BYTES_MAX, OutboxPushError, PeerOutbox, QUEUED_MESSAGES_MAX, UNSENT_AGE_MAX,
    };
    use crate::peer::wire::{Frame, RaftStreamDecoder, StreamKind};
    use kvorum_transport::BodyChunkSource as _;

    fn vote_message(index: u64) -> Box<raftpb::Message> {
        Box::new(raftpb::Message {
            r#type: Some(raftpb::MessageType::MsgVote as i32),
            from: Some(1),
            index: Some(index),
            ..raftpb::Message::default()
        })
    }

    #[tokio::test]
    async fn queued_raft_messages_are_batched_into_one_chunk() {
        let (outbox, mut body) = PeerOutbox::new(
            StreamKind::Messages,
            Duration::from_secs(3600),
            OUTBOX_BYTES_MAX,
            Default::default(),
            |_| true,
        );
        for index in 0..10 {
            outbox
                .push(vote_message(index))
                .expect("queue should have capacity");
        }
        let chunk = poll_fn(|cx| body.poll_chunk(cx))
            .await
            .expect("stream should be open");
        let mut decoder = RaftStreamDecoder::new(StreamKind::Messages, 1, 2);
        decoder.push(&chunk);
        let mut count = 0;
        while decoder.next_frame().expect("valid stream").is_some() {
            count += 1;
        }
        assert_eq!(count, 10);
    }

    #[tokio::test]
    async fn raft_message_is_refused_when_peer_queue_is_full_or_closed() {
        let (outbox, body) = PeerOutbox::new(
            StreamKind::Messages,
            Duration::from_secs(3600),
            OUTBOX_BYTES_MAX,
            Default::default(),
            |_| true,
        );
        for index in 0..QUEUED_MESSAGES_MAX as u64 {
            outbox
                .push(vote_message(index))
                .expect("queue should have capacity");
        }
        let try_push = |outbox: &PeerOutbox| {
            outbox
                .push(vote_message(0))
                .map(drop)
                .map_err(|(_, error)| error)
        };
        assert_eq!(try_push(&outbox), Err(OutboxPushError::Full));
        drop(body);
        assert_eq!(try_push(&outbox), Err(OutboxPushError::Closed));
    }

    #[tokio::test]
    async fn byte_limit_spares_messages_without_entries() {
        let (outbox, _body) = PeerOutbox::new(
            StreamKind::Messages,
            Duration::from_secs(1),
            3,
            Default::default(),
            |_| true,
        );
        let mut large = vote_message(0);
        large.entries.push(raftpb::Entry {
            data: Some("four".into()),
            ..raftpb::Entry::default()
        });
        let queued = [large.clone(), large, vote_message(0)].map(|it| outbox.push(it).is_ok());
        assert_eq!(queued, [true, false, true]);
    }

    #[tokio::test]
    async fn stale_proposals_and_appends_are_dropped() {
        use raftpb::MessageType::{MsgApp, MsgProp, MsgVote};
        for (kind, term, age, is_sent) in [
            (MsgProp, 0, UNSENT_AGE_MAX, false),
            (MsgProp, 0, Duration::ZERO, true),
            (MsgApp, 2, UNSENT_AGE_MAX, false),
            (MsgApp, 2, Duration::ZERO, true),
            (MsgApp, 3, UNSENT_AGE_MAX, true),
            (MsgVote, 2, UNSENT_AGE_MAX, true),
        ] {
            let (outbox, mut body) = PeerOutbox::new(
                StreamKind::Messages,
                Duration::from_secs(3600),
                OUTBOX_BYTES_MAX,
                Default::default(),
                |term| term == Term(3),
            );
            let message = Box::new(raftpb::Message {
                r#type: Some(kind as i32),
                term: Some(term),
                ..raftpb::Message::default()
            });
            outbox.push(message).expect("queue should have capacity");
            outbox.0.lock().messages[0].0 -= age;
            let chunk = poll_fn(|cx| body.poll_chunk(cx)).await;
            let chunk = chunk.expect("stream should be open");
            assert_eq!(!chunk.is_empty(), is_sent, "{kind:?} {term} {age:?}");
        }
    }

    #[tokio::test]
    async fn held_commit_notice_is_sent_when_no_append_follows() {
        for is_released in [false, true] {
            let (outbox, mut body) = PeerOutbox::new(
                StreamKind::Appends,
                Duration::from_secs(3600),
                OUTBOX_BYTES_MAX,
                Default::default(),
                |_| true,
            );
            // A released notice must not wait for the timer.
            let delay = Duration::from_secs(if is_released { 3600 } else { 0 });
            while outbox.0.lock().notices.deadline().is_none() {
                outbox
                    .0
                    .lock()
                    .notices
                    .on_entries_sent(Instant::now() + delay);
            }
            let notice = Box::new(raftpb::Message {
                r#type: Some(raftpb::MessageType::MsgApp as i32),
                commit: Some(7),
                ..raftpb::Message::default()
            });
            outbox.push(notice).expect("queue should have capacity");
            assert!(outbox.0.lock().messages.is_empty());
            if is_released {
                outbox.release_commit_notices();
            }
            let chunk = timeout(Duration::from_secs(60), poll_fn(|cx| body.poll_chunk(cx))).await;
            let mut decoder = RaftStreamDecoder::new(StreamKind::Appends, 1, 2);
            decoder.push(&chunk.unwrap().expect("stream should be open"));
            assert!(
                matches!(decoder.next_frame(), Ok(Some(Frame::Message(it))) if it.commit() == 7)
            );
        }
    }
}
