//! The thread that owns all watchers.
//!
//! Connections and the core thread send it commands through one queue. After each batch it lets the hub do a
//! bounded amount of catch-up work, then delivers the messages to their streams.
//!
//! The transport owns each stream's queue, so this thread infers what has been sent by comparing the messages
//! it enqueued with the queue's length. For a full queue, the transport calls back once half of it is free.
//! Until then the stream's watchers fall behind as cursors.

mod permissions;

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::sync::mpsc::{Receiver, RecvTimeoutError, Sender, channel};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use bytes::{BufMut, Bytes};
use kvorum_auth::CallUser;
use kvorum_member::apply::{ReadView, RequestError};
use kvorum_member::auth::AuthStore;
use kvorum_mvcc::View;
use kvorum_mvcc::watch::{Config, Input, Message, Output, OutputAmount, StreamId, WatchHub};
use kvorum_proto::etcdserverpb::WatchCreateRequest;
use kvorum_proto::ids::Moment;
use tokio::sync::mpsc::UnboundedSender;

use super::waiters::NumberMap;
use super::{Clock, measure};
use crate::errors::status;
use kvorum_metrics::Metrics;
use kvorum_transport::{
    Body, Credit, STREAM_QUEUED_BYTES_MAX, STREAM_QUEUED_MESSAGES_MAX, StreamSink,
};

/// Commands per iteration, so that messages are still delivered under heavy load.
const BATCH_INPUTS_MAX: usize = 1024;
/// History read per iteration for lagging watchers; see [`WatchHub::poll`].
const CATCH_UP_BUDGET: usize = 1000;
/// How much is enqueued on a stream before its free capacity is checked, which contends with the connection's
/// thread. Far below the queue's limit, so it never causes a stall.
const UNASKED_MESSAGES_MAX: usize = 16;
const UNASKED_BYTES_MAX: usize = 64 << 10;
const _: () = assert!(UNASKED_MESSAGES_MAX <= STREAM_QUEUED_MESSAGES_MAX / 8);
const _: () = assert!(UNASKED_BYTES_MAX <= STREAM_QUEUED_BYTES_MAX / 8);

/// The longest sleep without a deadline.
const SLEEP_MAX: Duration = Duration::from_secs(60);

/// Where the messages of a stream go.
pub enum Target {
    /// To a client.
    Client(StreamSink),
    /// To a consumer within the server, without backpressure.
    Inside(UnboundedSender<Bytes>),
}

// The large variant is the ordinary one: boxing it would cost an allocation per event.
#[allow(clippy::large_enum_variant)]
enum WatchCommand {
    Open {
        stream: StreamId,
        target: Target,
        requires_leader: bool,
        /// Covers all events that were skipped while no stream was open.
        view: View,
    },
    Hub {
        input: Input,
        credit: Option<Credit>,
    },
    Create {
        stream: StreamId,
        request: WatchCreateRequest,
        view: View,
        user: Result<CallUser, RequestError>,
        credit: Option<Credit>,
    },
    Permissions(Arc<AuthStore>),
    CapacityFreed {
        stream: StreamId,
    },
    Close {
        stream: StreamId,
    },
    Stop,
}

/// A cloneable handle to the watch thread.
#[derive(Clone)]
pub struct WatchHandle {
    commands: Sender<WatchCommand>,
    next_stream: Arc<AtomicU64>,
    /// Number of open streams. While it is zero, events are not sent to the hub.
    streams: Arc<AtomicUsize>,
}

impl WatchHandle {
    /// Opens a stream and returns its id. `view` must return the latest published view.
    ///
    /// The stream is counted before `view` is called, and the core thread publishes before it reads the
    /// count. Every event is therefore either in that view or sent to the hub.
    #[must_use]
    pub fn open(
        &self,
        target: Target,
        requires_leader: bool,
        view: impl FnOnce() -> View,
    ) -> StreamId {
        self.streams.fetch_add(1, Ordering::SeqCst);
        let stream = StreamId(self.next_stream.fetch_add(1, Ordering::Relaxed));
        self.send(WatchCommand::Open {
            stream,
            target,
            requires_leader,
            view: view(),
        });
        stream
    }

    /// Skips events while no stream is open.
    pub(super) fn tell(&self, input: Input) {
        let can_skip =
            matches!(input, Input::Events { .. }) && self.streams.load(Ordering::SeqCst) == 0;
        if !can_skip {
            self.input(input, None);
        }
    }

    /// Gives the hub an input; `credit` is held while the stream is full.
    pub fn input(&self, input: Input, credit: Option<Credit>) {
        self.send(WatchCommand::Hub { input, credit });
    }

    /// Creates a watcher that starts after `view`, and keeps it for as long as `user` may read its keys.
    pub fn create(
        &self,
        stream: StreamId,
        request: WatchCreateRequest,
        view: View,
        user: Result<CallUser, RequestError>,
        credit: Option<Credit>,
    ) {
        self.send(WatchCommand::Create {
            stream,
            request,
            view,
            user,
            credit,
        });
    }

    /// Cancels the watchers that these users and roles no longer allow.
    pub(super) fn permissions_changed(&self, store: Arc<AuthStore>) {
        self.send(WatchCommand::Permissions(store));
    }

    /// Reports that the stream's queue has free capacity again.
    pub fn room(&self, stream: StreamId) {
        self.send(WatchCommand::CapacityFreed { stream });
    }

    /// Must be called exactly once for each opened stream.
    pub fn close(&self, stream: StreamId) {
        self.streams.fetch_sub(1, Ordering::SeqCst);
        self.send(WatchCommand::Close { stream });
    }

    /// Stops the thread.
    pub(super) fn stop(&self) {
        self.send(WatchCommand::Stop);
    }

    fn send(&self, command: WatchCommand) {
        // Fails only if the thread has stopped, and then the command no longer matters.
        let _ = self.commands.send(command);
    }
}

/// Lets the handle be created before the hub's first view exists.
pub(super) struct Pending {
    commands: Receiver<WatchCommand>,
}

#[must_use]
pub(super) fn door() -> (WatchHandle, Pending) {
    let (sender, receiver) = channel();
    let handle = WatchHandle {
        commands: sender,
        next_stream: Arc::new(AtomicU64::new(1)),
        streams: Arc::default(),
    };
    (handle, Pending { commands: receiver })
}

impl Pending {
    /// Starts the thread with `view` as the hub's initial view.
    ///
    /// # Errors
    ///
    /// If the thread cannot be spawned.
    pub(super) fn start(
        self,
        config: Config,
        view: &ReadView,
        clock: Clock,
        metrics: Arc<Metrics>,
    ) -> std::io::Result<JoinHandle<()>> {
        let mut watchers = Watchers {
            hub: WatchHub::new(config, view.keys.clone()),
            permissions: Arc::clone(&view.cluster.auth),
            clock,
            metrics,
            streams: NumberMap::default(),
            touched: Vec::new(),
        };
        let body = move || watchers.run(&self.commands);
        std::thread::Builder::new()
            .name("watch".to_owned())
            .spawn(body)
    }
}

struct Stream {
    target: Target,
    /// The owner of its watchers.
    user: CallUser,
    /// Sizes of the enqueued messages that are not known to have been sent, oldest first.
    handed: VecDeque<usize>,
    handed_bytes: usize,
    /// Withheld while the queue is full, which stops the transport from reading more requests.
    held: Vec<Credit>,
    touched: bool,
}

struct Watchers {
    hub: WatchHub,
    /// At least as new as any view or event that this thread has seen.
    permissions: Arc<AuthStore>,
    clock: Clock,
    metrics: Arc<Metrics>,
    streams: NumberMap<StreamId, Stream>,
    touched: Vec<StreamId>,
}

impl Watchers {
    fn run(&mut self, commands: &Receiver<WatchCommand>) {
        loop {
            let sleep = match self.hub.next_deadline() {
                _ if self.hub.has_work() => Duration::ZERO,
                Some(deadline) => self.clock.until(deadline).min(SLEEP_MAX),
                None => SLEEP_MAX,
            };
            let mut next = match commands.recv_timeout(sleep) {
                Ok(command) => Some(command),
                Err(RecvTimeoutError::Timeout) => None,
                Err(RecvTimeoutError::Disconnected) => return,
            };
            let mut taken = 0;
            while let Some(command) = next {
                if !self.take(command) {
                    return self.finish_all();
                }
                taken += 1;
                next = if taken < BATCH_INPUTS_MAX {
                    commands.try_recv().ok()
                } else {
                    None
                };
            }
            let now = self.clock.now();
            if self
                .hub
                .next_deadline()
                .is_some_and(|deadline| deadline <= now)
            {
                self.hub.step(now, Input::Tick);
            }
            self.hub.poll(CATCH_UP_BUDGET);
            self.deliver();
            measure::watch_counts(&self.metrics, &self.hub.counts());
        }
    }

    /// Returns false if the thread must stop.
    fn take(&mut self, command: WatchCommand) -> bool {
        let now = self.clock.now();
        match command {
            WatchCommand::Open {
                stream,
                target,
                requires_leader,
                view,
            } => {
                // Catch up on the events skipped while no stream was open.
                self.hub.step(now, Input::Compacted { view });
                let state = Stream {
                    target,
                    user: CallUser::default(),
                    handed: VecDeque::new(),
                    handed_bytes: 0,
                    held: Vec::new(),
                    touched: false,
                };
                self.streams.insert(stream, state);
                let window = OutputAmount {
                    messages: STREAM_QUEUED_MESSAGES_MAX,
                    bytes: STREAM_QUEUED_BYTES_MAX,
                };
                self.hub.step(
                    now,
                    Input::StreamOpened {
                        stream,
                        window,
                        requires_leader,
                    },
                );
            }
            WatchCommand::Hub { input, credit } => self.step_hub(now, input, credit),
            WatchCommand::Create {
                stream,
                request,
                view,
                user,
                credit,
            } => {
                let denied = self.check_new_watcher(stream, &request, user).err();
                self.step_hub(
                    now,
                    Input::Create {
                        stream,
                        request,
                        view,
                        denied,
                    },
                    credit,
                );
            }
            WatchCommand::Permissions(store) => self.recheck_watchers(store),
            WatchCommand::CapacityFreed { stream } => self.room(stream),
            WatchCommand::Close { stream } => {
                self.streams.remove(&stream);
                self.hub.step(now, Input::StreamClosed { stream });
            }
            WatchCommand::Stop => return false,
        }
        true
    }

    fn step_hub(&mut self, now: Moment, input: Input, credit: Option<Credit>) {
        let stream = stream_of(&input);
        self.hub.step(now, input);
        // Enqueue the responses before checking whether the queue is full.
        if let (Some(stream), Some(credit)) = (stream, credit) {
            self.deliver();
            self.hold_if_full(stream, credit);
        }
    }

    /// Enqueues all pending messages, then reports freed capacity to the hub.
    fn deliver(&mut self) {
        let mut last = None;
        let mut since = Instant::now();
        while let Some(output) = self.hub.take_output() {
            match output {
                Output::Message(message) => since = self.hand_over(&message, since, &mut last),
                Output::Damaged(damage) => panic!("the history cannot be read: {damage}"),
                Output::NoLeader { stream } => {
                    if let Some(Stream {
                        target: Target::Client(sink),
                        ..
                    }) = self.streams.remove(&stream)
                    {
                        sink.finish(Err(status(RequestError::NoLeader)));
                    }
                }
            }
        }
        for stream in std::mem::take(&mut self.touched) {
            self.room(stream);
        }
    }

    /// Returns the current time, which the caller passes as `since` for the next message to save a clock
    /// read.
    fn hand_over(&mut self, message: &Message, since: Instant, cache: &mut Option<Last>) -> Instant {
        let id = message.stream;
        let Some(stream) = self.streams.get_mut(&id) else {
            return since;
        };
        let bytes = message.bytes();
        match &stream.target {
            Target::Client(sink) => sink.send(Last::body(cache, message)),
            Target::Inside(sender) => {
                let mut whole = Vec::with_capacity(bytes);
                whole.put_slice(&message.head);
                whole.put_slice(&message.body);
                // A consumer that has exited closes its own stream.
                let _ = sender.send(whole.into());
            }
        }
        let now = Instant::now();
        measure::watch_sent(&self.metrics, message.kind, message.events, now - since);
        stream.handed.push_back(bytes);
        stream.handed_bytes += bytes;
        let should_check = stream.handed.len() >= UNASKED_MESSAGES_MAX
            || stream.handed_bytes >= UNASKED_BYTES_MAX
            || !stream.held.is_empty();
        if should_check && !std::mem::replace(&mut stream.touched, true) {
            self.touched.push(id);
        }
        now
    }

    fn room(&mut self, id: StreamId) {
        let Some(stream) = self.streams.get_mut(&id) else {
            return;
        };
        stream.touched = false;
        let queued = match &stream.target {
            Target::Client(sink) => {
                // The hub resumes a full stream once half of its window is free, so ask for a callback at
                // that point.
                let free = sink.room_until_half_free();
                if free.is_empty() {
                    // The transport calls back.
                    return;
                }
                STREAM_QUEUED_MESSAGES_MAX - free.messages
            }
            Target::Inside(_) => 0,
        };
        stream.held.clear();
        let sent_messages = stream.handed.len().saturating_sub(queued);
        let sent_bytes = stream.handed.drain(..sent_messages).sum();
        stream.handed_bytes -= sent_bytes;
        if sent_messages > 0 {
            let gone = OutputAmount {
                messages: sent_messages,
                bytes: sent_bytes,
            };
            self.hub
                .step(self.clock.now(), Input::Room { stream: id, gone });
        }
    }

    /// Stops reading requests from a full stream, since their responses would need memory too.
    fn hold_if_full(&mut self, id: StreamId, credit: Credit) {
        if let Some(stream) = self.streams.get_mut(&id)
            && let Target::Client(sink) = &stream.target
            && sink.room().is_empty()
        {
            stream.held.push(credit);
        }
    }

    fn finish_all(&mut self) {
        for (_, stream) in self.streams.drain() {
            if let Target::Client(sink) = stream.target {
                sink.finish(Err(status(RequestError::Stopped)));
            }
        }
    }
}

fn stream_of(input: &Input) -> Option<StreamId> {
    match input {
        Input::Create { stream, .. }
        | Input::Cancel { stream, .. }
        | Input::Progress { stream } => Some(*stream),
        _ => None,
    }
}

/// Consecutive streams often get the same message, and can then share its encoded body.
struct Last {
    /// Kept alive so that its address, the cache key, cannot be reused.
    head: Bytes,
    rest: Bytes,
    body: Body,
}

impl Last {
    fn body(last: &mut Option<Self>, message: &Message) -> Body {
        let is_same = |a: &Bytes, b: &Bytes| a.as_ptr() == b.as_ptr() && a.len() == b.len();
        if let Some(last) = last
            && is_same(&last.head, &message.head)
            && is_same(&last.rest, &message.body)
            && let Some(body) = last.body.again()
        {
            return body;
        }
        let body = Body::encode(message.bytes(), |out| {
            out.put_slice(&message.head);
            out.put_slice(&message.body);
        });
        *last = body.again().map(|body| Self {
            head: message.head.clone(),
            rest: message.body.clone(),
            body,
        });
        body
    }
}
