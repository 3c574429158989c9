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
use std::time::{Duration, Instant};

use bytes::{BufMut, Bytes, BytesMut};
use kvorum_auth::CallUser;
use kvorum_insight::WatchMeter;
use kvorum_member::apply::{ReadView, RequestError};
use kvorum_member::auth::AuthStore;
use kvorum_mvcc::View;
use kvorum_mvcc::watch::{
    EncodedWatchResponse, MessagesAndBytes, StreamId, WatchHub, WatchHubConfig, WatchHubInput,
    WatchHubOutput,
};
use kvorum_proto::etcdserverpb::WatchCreateRequest;
use kvorum_proto::ids::Moment;
use kvorum_threads::{JoinHandle, free_memory};
use tokio::sync::mpsc::UnboundedSender;

use crate::MonotonicClock;
use crate::commands::waiters::SequentialIdMap;
use crate::errors::{stop_on_damage, to_grpc_status};
use crate::telemetry::measure;
use kvorum_metrics::Metrics;
use kvorum_transport::{
    Charge, ClientBudget, MemoryMeter, ReplyBody, RequestPermit, STREAM_QUEUED_BYTES_MAX,
    STREAM_QUEUED_MESSAGES_MAX, StreamSink,
};

/// Maximum commands per iteration of the watch thread, so that responses are still delivered under heavy
/// load.
const BATCH_INPUTS_MAX: usize = 1024;
/// History read per iteration for lagging watchers; see [`WatchHub::catch_up`].
const CATCH_UP_BUDGET: usize = 1000;
/// How much is enqueued on a watch stream before its free capacity is checked, which contends with the
/// connection's thread. Far below the queue's limit, so it never causes a stall.
const UNCHECKED_MESSAGES_MAX: usize = 16;
const UNCHECKED_BYTES_MAX: usize = 64 << 10;
const _: () = assert!(UNCHECKED_MESSAGES_MAX <= STREAM_QUEUED_MESSAGES_MAX / 8);
const _: () = assert!(UNCHECKED_BYTES_MAX <= STREAM_QUEUED_BYTES_MAX / 8);

/// How long the watch thread sleeps if it has no deadline.
const SLEEP_MAX: Duration = free_memory::IDLE_INTERVAL;

/// How often the watch thread checks whether there is memory to resume catching up.
const MEMORY_POLL_INTERVAL: Duration = Duration::from_millis(10);

/// The recipient of a watch stream's responses.
pub enum WatchDestination {
    /// Watch responses go to a client's gRPC stream.
    Client(StreamSink, WatchMeter),
    /// Watch responses go to a consumer within the server, without backpressure.
    Internal(UnboundedSender<Bytes>),
}

// The large variant is the ordinary one: boxing it would cost an allocation per event.
#[allow(clippy::large_enum_variant)]
enum WatchCommand {
    Open {
        stream: StreamId,
        target: WatchDestination,
        requires_leader: bool,
        /// A view that covers all events skipped while no watch stream was open.
        view: View,
    },
    Hub {
        input: WatchHubInput,
        credit: Option<RequestPermit>,
    },
    Create {
        stream: StreamId,
        request: WatchCreateRequest,
        view: View,
        user: Result<CallUser, RequestError>,
        credit: Option<RequestPermit>,
    },
    Permissions(Arc<AuthStore>),
    RefuseClients(bool),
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
    /// Number of open watch streams. While it is zero, events are not sent to the hub.
    streams: Arc<AtomicUsize>,
}

impl WatchHandle {
    /// Opens a watch stream and returns its id. `view` must return the latest published view.
    ///
    /// The stream is counted before `view` is called, and the core thread publishes before it reads the
    /// count. Every event is therefore either in that view or sent to the hub.
    #[must_use]
    pub fn open_stream(
        &self,
        target: WatchDestination,
        requires_leader: bool,
        view: impl FnOnce() -> View,
    ) -> StreamId {
        // The stream is counted before it takes its view, so `forward_core_output` skips no event that the view lacks.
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

    /// While set, the streams of clients are ended, so that they resume on another member.
    pub(super) fn set_refuses_clients(&self, refuses: bool) {
        self.send(WatchCommand::RefuseClients(refuses));
    }

    /// Forwards core output to the watch thread. Events are skipped while no stream is open.
    pub(super) fn forward_core_output(&self, input: WatchHubInput) {
        let can_skip = matches!(input, WatchHubInput::Events { .. })
            && self.streams.load(Ordering::SeqCst) == 0;
        if !can_skip {
            self.send_hub_input(input, None);
        }
    }

    /// Sends an input to the watch hub; `credit` is held while the stream is full.
    pub fn send_hub_input(&self, input: WatchHubInput, credit: Option<RequestPermit>) {
        self.send(WatchCommand::Hub { input, credit });
    }

    /// Creates a watcher that starts after `view`, and keeps it for as long as `user` may read its keys.
    pub fn create_watcher(
        &self,
        stream: StreamId,
        request: WatchCreateRequest,
        view: View,
        user: Result<CallUser, RequestError>,
        credit: Option<RequestPermit>,
    ) {
        self.send(WatchCommand::Create {
            stream,
            request,
            view,
            user,
            credit,
        });
    }

    /// Sends updated users and roles to the watch thread, which cancels watchers that have lost their read
    /// permission.
    pub(super) fn permissions_changed(&self, store: Arc<AuthStore>) {
        self.send(WatchCommand::Permissions(store));
    }

    /// Reports that a watch stream's response queue has free capacity again.
    pub fn notify_capacity_freed(&self, stream: StreamId) {
        self.send(WatchCommand::CapacityFreed { stream });
    }

    /// Closes a watch stream. Must be called exactly once for each opened stream.
    pub fn close_stream(&self, stream: StreamId) {
        self.streams.fetch_sub(1, Ordering::SeqCst);
        self.send(WatchCommand::Close { stream });
    }

    /// Stops the watch thread.
    pub(super) fn stop(&self) {
        self.send(WatchCommand::Stop);
    }

    fn send(&self, command: WatchCommand) {
        // Fails only if the watch thread has stopped, and then the command no longer matters.
        let _ = self.commands.send(command);
    }
}

/// Lets a [`WatchHandle`] be created before the watch hub's first view exists.
pub(super) struct UnstartedWatchThread {
    commands: Receiver<WatchCommand>,
    open_streams: Arc<AtomicUsize>,
}

#[must_use]
pub(super) fn create_watch_channel() -> (WatchHandle, UnstartedWatchThread) {
    let (sender, receiver) = channel();
    let handle = WatchHandle {
        commands: sender,
        next_stream: Arc::new(AtomicU64::new(1)),
        streams: Arc::default(),
    };
    let thread = UnstartedWatchThread {
        commands: receiver,
        open_streams: Arc::clone(&handle.streams),
    };
    (handle, thread)
}

impl UnstartedWatchThread {
    /// Starts the watch thread with `view` as the hub's initial view.
    ///
    /// # Errors
    ///
    /// If the thread cannot be spawned.
    pub(super) fn start(
        self,
        config: WatchHubConfig,
        view: &ReadView,
        clock: MonotonicClock,
        metrics: Arc<Metrics>,
        budget: &ClientBudget,
    ) -> std::io::Result<JoinHandle<()>> {
        let mut watchers = WatchThread {
            hub: WatchHub::new(config, view.keys.clone()),
            permissions: Arc::clone(&view.cluster.auth),
            clock,
            metrics,
            streams: SequentialIdMap::default(),
            open_streams: self.open_streams,
            streams_to_check: Vec::new(),
            refuses_clients: false,
            unsent: Arc::clone(budget.unsent()),
            watchers: Charge::new(budget.watchers()),
            is_memory_tight: false,
        };
        let body = move || watchers.run_command_loop(&self.commands);
        kvorum_threads::spawn("watch", body)
    }
}

struct WatchStreamState {
    target: WatchDestination,
    /// The user who owns the stream's watchers.
    user: CallUser,
    /// Sizes of the enqueued watch responses that are not known to have been sent, oldest first.
    queued_sizes: VecDeque<usize>,
    queued_bytes: usize,
    /// Request permits withheld while the response queue is full, which stops the transport from reading more
    /// requests.
    held_credits: Vec<RequestPermit>,
    needs_capacity_check: bool,
    /// The hub was told that the queue is full.
    is_paused: bool,
}

struct WatchThread {
    hub: WatchHub,
    /// The users and roles, at least as new as any view or event that the watch thread has seen.
    permissions: Arc<AuthStore>,
    clock: MonotonicClock,
    metrics: Arc<Metrics>,
    streams: SequentialIdMap<StreamId, WatchStreamState>,
    open_streams: Arc<AtomicUsize>,
    streams_to_check: Vec<StreamId>,
    refuses_clients: bool,
    unsent: Arc<MemoryMeter>,
    watchers: Charge,
    is_memory_tight: bool,
}

impl WatchThread {
    fn run_command_loop(&mut self, commands: &Receiver<WatchCommand>) {
        loop {
            // A stream that is counted may have taken its view already, and then needs the events since.
            if self.open_streams.load(Ordering::SeqCst) == 0 {
                self.hub.release_memory_if_unused();
            }
            free_memory::release_if_due();
            let sleep = match self.hub.next_deadline() {
                // Catching up has to wait for clients to read, which sends no command, so the thread polls.
                _ if self.hub.has_catch_up_work() && self.unsent.is_full() => MEMORY_POLL_INTERVAL,
                _ if self.hub.has_catch_up_work() => Duration::ZERO,
                Some(deadline) => self.clock.duration_until(deadline).min(SLEEP_MAX),
                None => SLEEP_MAX,
            };
            let first = match commands.recv_timeout(sleep) {
                Ok(command) => Some(command),
                Err(RecvTimeoutError::Timeout) => None,
                Err(RecvTimeoutError::Disconnected) => return,
            };
            self.hub.set_memory_left(self.unsent.free_bytes() / 2);
            self.hub
                .set_watcher_bytes_max(self.watchers.meter.capacity());
            let batch = first.map(|first| std::iter::once(first).chain(commands.try_iter()));
            for command in batch.into_iter().flatten().take(BATCH_INPUTS_MAX) {
                if !self.handle_command(command) {
                    return self.close_all_streams();
                }
            }
            let now = self.clock.now();
            if self
                .hub
                .next_deadline()
                .is_some_and(|deadline| deadline <= now)
            {
                self.hub.step(now, WatchHubInput::Tick);
            }
            if self.refuses_clients {
                self.end_client_streams(now);
            }
            self.catch_up_within_memory_budget();
            self.deliver_hub_outputs();
            self.watchers.set(self.hub.watcher_bytes());
            measure::update_watch_gauges(&self.metrics, &self.hub.stats());
        }
    }

    /// Lagging watchers are only cursors, so they can wait for memory.
    fn catch_up_within_memory_budget(&mut self) {
        self.is_memory_tight = self.unsent.is_tight();
        self.hub.use_small_pages(self.is_memory_tight);
        if !self.unsent.is_full() {
            // A shrunken queue must be checked after each step.
            self.hub.catch_up(if self.is_memory_tight {
                1
            } else {
                CATCH_UP_BUDGET
            });
        }
    }

    /// Returns false if the watch thread must stop.
    fn handle_command(&mut self, command: WatchCommand) -> bool {
        let now = self.clock.now();
        match command {
            WatchCommand::Open {
                stream,
                target,
                requires_leader,
                view,
            } => {
                // The watch hub gets no events while no stream is open. This input updates its stale view.
                self.hub.step(now, WatchHubInput::Compacted { view });
                let state = WatchStreamState {
                    target,
                    user: CallUser::default(),
                    queued_sizes: VecDeque::new(),
                    queued_bytes: 0,
                    held_credits: Vec::new(),
                    needs_capacity_check: false,
                    is_paused: false,
                };
                self.streams.insert(stream, state);
                let window = MessagesAndBytes {
                    messages: STREAM_QUEUED_MESSAGES_MAX,
                    bytes: STREAM_QUEUED_BYTES_MAX,
                };
                self.hub.step(
                    now,
                    WatchHubInput::StreamOpened {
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
                let denied = self
                    .authorize_watcher_and_record_user(stream, &request, user)
                    .err();
                self.step_hub(
                    now,
                    WatchHubInput::Create {
                        stream,
                        request,
                        view,
                        denied,
                    },
                    credit,
                );
            }
            WatchCommand::Permissions(store) => {
                self.update_permissions_and_cancel_denied_watchers(store);
            }
            WatchCommand::CapacityFreed { stream } => self.report_freed_capacity_to_hub(stream),
            WatchCommand::Close { stream } => {
                self.streams.remove(&stream);
                self.hub.step(now, WatchHubInput::StreamClosed { stream });
            }
            WatchCommand::RefuseClients(refuses) => self.refuses_clients = refuses,
            WatchCommand::Stop => return false,
        }
        true
    }

    fn step_hub(&mut self, now: Moment, input: WatchHubInput, credit: Option<RequestPermit>) {
        let stream = requesting_stream_id(&input);
        self.hub.step(now, input);
        // Enqueue the responses before checking whether the queue is full.
        if let (Some(stream), Some(credit)) = (stream, credit) {
            self.deliver_hub_outputs();
            self.hold_credit_if_stream_full(stream, credit);
        }
    }

    /// Enqueues all pending watch responses, then reports freed capacity to the hub.
    fn deliver_hub_outputs(&mut self) {
        let mut last = None;
        let mut since = Instant::now();
        while let Some(output) = self.hub.take_output() {
            match output {
                WatchHubOutput::Message(message) => {
                    since = self.enqueue_message(&message, since, &mut last);
                }
                WatchHubOutput::Damaged(damage) => stop_on_damage(damage),
                WatchHubOutput::NoLeader { stream } => {
                    if let Some(WatchStreamState {
                        target: WatchDestination::Client(sink, _),
                        ..
                    }) = self.streams.remove(&stream)
                    {
                        sink.finish(Err(to_grpc_status(RequestError::NoLeader)));
                    }
                }
            }
        }
        for stream in std::mem::take(&mut self.streams_to_check) {
            self.report_freed_capacity_to_hub(stream);
        }
    }

    /// Queues a watch response on its stream. Returns the current time, which the caller passes as `since`
    /// for the next message to save a clock read.
    fn enqueue_message(
        &mut self,
        message: &EncodedWatchResponse,
        since: Instant,
        cache: &mut Option<LastMessageCache>,
    ) -> Instant {
        let id = message.stream;
        let Some(stream) = self.streams.get_mut(&id) else {
            // The stream has closed since the hub made this message.
            return since;
        };
        let bytes = message.encoded_len();
        match &stream.target {
            WatchDestination::Client(sink, meter) => {
                meter.count_response(message);
                sink.send(LastMessageCache::get_or_encode(cache, message));
            }
            WatchDestination::Internal(sender) => {
                let whole = message
                    .to_bytes()
                    .unwrap_or_else(|damage| stop_on_damage(damage));
                // Ignore send errors: an internal watch consumer that has exited closes its own stream.
                let _ = sender.send(whole);
            }
        }
        let now = Instant::now();
        measure::record_watch_send_duration(
            &self.metrics,
            message.kind,
            message.events,
            now - since,
        );
        stream.queued_sizes.push_back(bytes);
        stream.queued_bytes += bytes;
        let should_check = stream.queued_sizes.len() >= UNCHECKED_MESSAGES_MAX
            || stream.queued_bytes >= UNCHECKED_BYTES_MAX
            || !stream.held_credits.is_empty()
            || self.is_memory_tight;
        if should_check && !std::mem::replace(&mut stream.needs_capacity_check, true) {
            self.streams_to_check.push(id);
        }
        now
    }

    fn report_freed_capacity_to_hub(&mut self, id: StreamId) {
        let Some(stream) = self.streams.get_mut(&id) else {
            return;
        };
        stream.needs_capacity_check = false;
        let queued = match &stream.target {
            WatchDestination::Client(sink, _) => {
                // The hub resumes a full stream once half of its window is free, so ask for a callback at
                // that point.
                let free = sink.capacity_and_notify_when_half_free();
                if free.is_exhausted() {
                    // The transport notifies this thread when the stream has capacity again.
                    stream.is_paused = true;
                    return self.hub.pause_stream(id);
                }
                STREAM_QUEUED_MESSAGES_MAX - free.messages
            }
            WatchDestination::Internal(_) => 0,
        };
        // The stream has capacity again, so its client may send further requests.
        stream.held_credits.clear();
        let sent_messages = stream.queued_sizes.len().saturating_sub(queued);
        let sent_bytes = stream.queued_sizes.drain(..sent_messages).sum();
        stream.queued_bytes -= sent_bytes;
        if std::mem::take(&mut stream.is_paused) || sent_messages > 0 {
            let gone = MessagesAndBytes {
                messages: sent_messages,
                bytes: sent_bytes,
            };
            self.hub.step(
                self.clock.now(),
                WatchHubInput::WindowFreed {
                    stream: id,
                    sent: gone,
                },
            );
        }
    }

    /// Stops reading requests from a full stream, since their responses would need memory too.
    fn hold_credit_if_stream_full(&mut self, id: StreamId, credit: RequestPermit) {
        if let Some(stream) = self.streams.get_mut(&id)
            && let WatchDestination::Client(sink, _) = &stream.target
            && sink.capacity().is_exhausted()
        {
            // A client that does not read its responses must not be able to cause more of them.
            stream.held_credits.push(credit);
        }
    }

    fn end_client_streams(&mut self, now: Moment) {
        self.streams.retain(|&stream, state| {
            let WatchDestination::Client(sink, _) = &state.target else {
                return true;
            };
            sink.finish(Err(to_grpc_status(RequestError::DiskStalled)));
            self.hub.step(now, WatchHubInput::StreamClosed { stream });
            false
        });
    }

    fn close_all_streams(&mut self) {
        for (_, stream) in self.streams.drain() {
            if let WatchDestination::Client(sink, _) = stream.target {
                sink.finish(Err(to_grpc_status(RequestError::Stopped)));
            }
        }
    }
}

fn requesting_stream_id(input: &WatchHubInput) -> Option<StreamId> {
    match input {
        WatchHubInput::Create { stream, .. }
        | WatchHubInput::Cancel { stream, .. }
        | WatchHubInput::Progress { stream } => Some(*stream),
        _ => None,
    }
}

/// Consecutive watch streams often get the same response, and can then share its encoded body.
struct LastMessageCache {
    /// The cached response's head, kept alive so that its address, the cache key, cannot be reused.
    head: Bytes,
    rest: Bytes,
    body: ReplyBody,
}

impl LastMessageCache {
    fn get_or_encode(last: &mut Option<Self>, message: &EncodedWatchResponse) -> ReplyBody {
        if let Some(events) = &message.deferred {
            let chunks = events
                .chunks()
                .map(|chunk| chunk.unwrap_or_else(|damage| stop_on_damage(damage)));
            let chunks = std::iter::once(message.head.clone()).chain(chunks);
            return ReplyBody::from_lazy_chunks(message.encoded_len(), chunks);
        }
        // Watchers of the same event share its buffers, so comparing addresses is enough, and costs nothing.
        let is_same = |a: &Bytes, b: &Bytes| a.as_ptr() == b.as_ptr() && a.len() == b.len();
        if let Some(last) = last
            && is_same(&last.head, &message.head)
            && is_same(&last.rest, &message.body)
            && let Some(body) = last.body.try_clone()
        {
            return body;
        }
        let put_head = |out: &mut BytesMut| out.put_slice(&message.head);
        let body = ReplyBody::encode_with_tail(message.head.len(), put_head, message.body.clone());
        *last = body.try_clone().map(|body| Self {
            head: message.head.clone(),
            rest: message.body.clone(),
            body,
        });
        body
    }
}
