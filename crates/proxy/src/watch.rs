//! Proxies watches. Identical watches with the same token share one upstream watch.
//!
//! The shared watch carries that token, so the member cancels it when the user loses the permission. A watcher that
//! names a start revision, falls behind or asks for progress gets a watch of its own, from its next revision.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use kvorum_client::{Client, RelayedCall};
use kvorum_proto::etcdserverpb::watch_request::RequestUnion;
use kvorum_proto::etcdserverpb::{
    RangeRequest, ResponseHeader, WatchCreateRequest, WatchProgressRequest, WatchRequest,
    WatchResponse,
};
use kvorum_transport::{Code, Status};
use prost::Message as _;
use tokio::sync::{Mutex, broadcast, mpsc};
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

use crate::streams::{ReplySender, RequestReceiver};
use crate::upstream::{
    ForwardedHeaders, OWN_CALL_TIMEOUT, UpstreamCluster, WATCH, decode, receive_response,
    to_server_status,
};

/// How many responses a watcher may lag behind a shared watch.
const SHARED_BACKLOG_MAX: usize = 64;
const RESUME_PAUSE: Duration = Duration::from_millis(100);

type SharedWatchSender = broadcast::Sender<Result<WatchResponse, Status>>;
pub(crate) type SharedWatches =
    Mutex<HashMap<(ForwardedHeaders, WatchCreateRequest), SharedWatchSender>>;

enum WatchEventSource {
    Shared(broadcast::Receiver<Result<WatchResponse, Status>>),
    Dedicated(Box<RelayedCall>),
}

/// One watch stream of a client.
pub(crate) struct ClientWatchStream {
    pub(crate) cluster: Arc<UpstreamCluster>,
    pub(crate) watches: Arc<SharedWatches>,
    pub(crate) caller: ForwardedHeaders,
    pub(crate) dedicated_client: Client,
    /// Locked for all fragments of a response. Go's client discards another watcher's events between them, and the
    /// fragments so far if that watcher is created or canceled.
    pub(crate) replies: Mutex<ReplySender>,
}

/// The tasks that forward events to one client stream.
#[derive(Default)]
struct WatcherTasks {
    /// By watch ID, until the task has ended. A message asks the watcher for progress; dropping the sender cancels it.
    controls: HashMap<i64, Option<mpsc::Sender<()>>>,
    /// Each task returns its watch ID.
    tasks: JoinSet<Result<i64, Status>>,
}

impl WatcherTasks {
    /// Waits for a task to end and frees its watch ID. Returns `None` if there is no task. Cancel safe.
    async fn remove_next_ended(&mut self) -> Option<Result<(), Status>> {
        let ended = self.tasks.join_next().await?;
        let ended = ended.unwrap_or_else(|_| Err(Status::canceled()));
        Some(ended.map(|id| drop(self.controls.remove(&id))))
    }

    /// Waits until a canceled watcher with this ID has sent its last response. The client would take a later one for
    /// the end of the new watcher that reuses the ID.
    async fn wait_if_ending(&mut self, id: i64) -> Result<(), Status> {
        while let Some(control) = self.controls.get(&id)
            && control.as_ref().is_none_or(mpsc::Sender::is_closed)
            && let Some(ended) = self.remove_next_ended().await
        {
            ended?;
        }
        Ok(())
    }
}

impl ClientWatchStream {
    pub(crate) async fn handle_requests(
        self: Arc<Self>,
        mut requests: RequestReceiver,
    ) -> Result<(), Status> {
        let mut watchers = WatcherTasks::default();
        let mut next_id = 0;
        loop {
            let (message, _credit) = tokio::select! {
                Some(request) = requests.recv() => request,
                Some(ended) = watchers.remove_next_ended() => {
                    ended?;
                    continue;
                }
                else => return Ok(()),
            };
            match decode::<WatchRequest>(message?)?.request_union {
                Some(RequestUnion::CreateRequest(mut request)) => {
                    let mut id = std::mem::take(&mut request.watch_id);
                    if id == 0 {
                        while watchers.controls.contains_key(&next_id) {
                            next_id += 1;
                        }
                        id = next_id;
                        next_id += 1;
                    }
                    watchers.wait_if_ending(id).await?;
                    if watchers.controls.contains_key(&id) {
                        let cancel_reason =
                            "mvcc: duplicate watch ID provided on the WatchStream".into();
                        self.send_to_client(
                            -1,
                            WatchResponse {
                                created: true,
                                canceled: true,
                                cancel_reason,
                                ..empty_response(ResponseHeader::default())
                            },
                        )
                        .await;
                        continue;
                    }
                    let (source, created) = self.create_watch(&request).await?;
                    if created.canceled {
                        self.send_to_client(-1, created).await;
                        continue;
                    }
                    let header = created.header.unwrap_or_default();
                    self.send_to_client(id, created).await;
                    let (watcher, control) = mpsc::channel(1);
                    watchers.controls.insert(id, Some(watcher));
                    request.watch_id = id;
                    let task = Arc::clone(&self).forward_events(request, header, source, control);
                    watchers.tasks.spawn(async move { task.await.map(|()| id) });
                }
                Some(RequestUnion::CancelRequest(request)) => {
                    if let Some(control) = watchers.controls.get_mut(&request.watch_id) {
                        *control = None;
                    }
                }
                Some(RequestUnion::ProgressRequest(_)) => {
                    for watcher in watchers.controls.values().flatten() {
                        let _ = watcher.try_send(());
                    }
                }
                None => {}
            }
        }
    }

    async fn send_to_client(&self, watch_id: i64, response: WatchResponse) {
        self.send_without_interruption(watch_id, [response]).await;
    }

    async fn send_without_interruption(
        &self,
        watch_id: i64,
        messages: impl IntoIterator<Item = WatchResponse>,
    ) {
        let replies = self.replies.lock().await;
        for message in messages {
            let message = WatchResponse {
                watch_id,
                ..message
            };
            replies.send(message.encode_to_vec().into()).await;
        }
    }

    async fn create_watch(
        &self,
        request: &WatchCreateRequest,
    ) -> Result<(WatchEventSource, WatchResponse), Status> {
        if request.start_revision == 0
            && !request.fragment
            && let Some(shared) = self.subscribe_to_shared_watch(request).await
        {
            return Ok(shared);
        }
        // Open a dedicated upstream watch. If the member rejected the shared one, this also obtains its error
        // message.
        let (call, created) =
            open_upstream_watch(&self.caller, &self.dedicated_client, request).await?;
        Ok((WatchEventSource::Dedicated(Box::new(call)), created))
    }

    async fn subscribe_to_shared_watch(
        &self,
        request: &WatchCreateRequest,
    ) -> Option<(WatchEventSource, WatchResponse)> {
        let key = (self.caller.clone(), request.clone());
        let mut watches = self.watches.lock().await;
        let receiver = if let Some(feed) = watches.get(&key) {
            feed.subscribe()
        } else {
            let (call, created) =
                open_upstream_watch(&self.caller, &self.cluster.client(), request)
                    .await
                    .ok()?;
            if created.canceled {
                return None;
            }
            let (feed, receiver) = broadcast::channel(SHARED_BACKLOG_MAX);
            watches.insert(key.clone(), feed.clone());
            let (watches, cluster) = (Arc::clone(&self.watches), Arc::clone(&self.cluster));
            let revision = created.header.unwrap_or_default().revision;
            tokio::spawn(async move {
                tokio::select! {
                    () = broadcast_responses(&cluster, &key, call, revision, &feed) => {}
                    () = feed.closed() => {}
                }
                watches.lock().await.remove(&key);
            });
            receiver
        };
        drop(watches);
        // Read the revision linearizably and after subscribing, so that the watcher gets every event after
        // it.
        let range = RangeRequest {
            key: request.key.clone(),
            range_end: request.range_end.clone(),
            ..Default::default()
        };
        let header = self
            .cluster
            .check_read_permission_and_get_header(&self.caller, range)
            .await
            .ok()?;
        Some((
            WatchEventSource::Shared(receiver),
            WatchResponse {
                created: true,
                ..empty_response(header)
            },
        ))
    }

    async fn forward_events(
        self: Arc<Self>,
        mut request: WatchCreateRequest,
        header: ResponseHeader,
        source: WatchEventSource,
        mut control: mpsc::Receiver<()>,
    ) -> Result<(), Status> {
        let id = request.watch_id;
        let canceled = WatchResponse {
            canceled: true,
            ..empty_response(header)
        };
        let progress = || RequestUnion::ProgressRequest(WatchProgressRequest {});
        let mut call = match source {
            WatchEventSource::Dedicated(call) => *call,
            WatchEventSource::Shared(mut feed) => {
                let mut delivered_revision = header.revision;
                let wants_progress = loop {
                    let mut response = tokio::select! {
                        signal = control.recv() => {
                            if signal.is_some() { break true }
                            self.send_to_client(id, canceled).await;
                            return Ok(());
                        }
                        received = feed.recv() => match received {
                            Ok(response) => response?,
                            Err(_) => break false,
                        },
                    };
                    if response.canceled {
                        self.send_to_client(id, response).await;
                        return Ok(());
                    }
                    if drop_delivered_events(&mut response, &mut delivered_revision) {
                        self.send_to_client(id, response).await;
                    }
                };
                request.start_revision = delivered_revision + 1;
                let (mut call, created) =
                    open_upstream_watch(&self.caller, &self.dedicated_client, &request).await?;
                // If the member rejects the dedicated watch, fail the stream. The client resumes on a new
                // one, with a fresh token if needed.
                if created.canceled {
                    return Err(Status::new(Code::Unavailable, created.cancel_reason));
                }
                if wants_progress {
                    send_watch_request(&mut call, progress())?;
                }
                call
            }
        };
        // Fragments are held back until the last one has arrived. Waiting for it with the client's stream locked could
        // deadlock: the unread events of the other watchers can fill the window of the upstream connection.
        let mut fragments = Vec::new();
        loop {
            let response: WatchResponse = tokio::select! {
                signal = control.recv() => if signal.is_some() {
                    send_watch_request(&mut call, progress())?;
                    continue;
                } else {
                    canceled.clone()
                },
                message = receive_response(&mut call) => decode(message?)?,
            };
            if response.canceled {
                self.send_to_client(id, response).await;
                return Ok(());
            }
            let is_complete = !response.fragment;
            fragments.push(response);
            if is_complete {
                self.send_without_interruption(id, fragments.drain(..))
                    .await;
            }
        }
    }
}

/// Removes events up to revision `delivered` from a watch response and advances `delivered`. Returns whether
/// the response still needs to be sent.
fn drop_delivered_events(response: &mut WatchResponse, delivered: &mut i64) -> bool {
    let last = response
        .events
        .last()
        .and_then(|event| event.kv.as_ref())
        .map(|kv| kv.mod_revision);
    let revision = last.unwrap_or(response.header.unwrap_or_default().revision);
    response.events.retain(|event| {
        event
            .kv
            .as_ref()
            .is_some_and(|kv| kv.mod_revision > *delivered)
    });
    let is_new = revision > *delivered || last.is_none() && revision == *delivered;
    *delivered = revision.max(*delivered);
    is_new
}

/// Broadcasts responses until the watch ends. If its member fails, the watch resumes on another one: clients that
/// resumed by themselves would name a start revision and no longer share it.
async fn broadcast_responses(
    cluster: &UpstreamCluster,
    (caller, request): &(ForwardedHeaders, WatchCreateRequest),
    mut call: RelayedCall,
    mut delivered_revision: i64,
    feed: &SharedWatchSender,
) {
    loop {
        match receive_response(&mut call)
            .await
            .and_then(decode::<WatchResponse>)
        {
            // The shared watch was compacted. End it silently: watchers that joined later can continue with
            // dedicated watches.
            Ok(response) if response.compact_revision != 0 => return,
            Ok(response) if response.canceled => return drop(feed.send(Ok(response))),
            Ok(mut response) => {
                drop_delivered_events(&mut response, &mut delivered_revision);
                let saved_events = response.events.len() * feed.receiver_count().saturating_sub(1);
                cluster.metrics.proxy_events.add(saved_events as u64);
                let _ = feed.send(Ok(response));
            }
            Err(status) => {
                let request = WatchCreateRequest {
                    start_revision: delivered_revision + 1,
                    ..request.clone()
                };
                let resumed = timeout(
                    OWN_CALL_TIMEOUT,
                    resume_watch(cluster, caller, &request, status.clone()),
                );
                let Ok(Some(resumed)) = resumed.await else {
                    return drop(feed.send(Err(status)));
                };
                call = resumed;
            }
        }
    }
}

/// Reopens a shared watch after its member failed. Returns `None` if the clients have to handle the
/// `failure`, for example with a new token.
async fn resume_watch(
    cluster: &UpstreamCluster,
    caller: &ForwardedHeaders,
    request: &WatchCreateRequest,
    mut failure: Status,
) -> Option<RelayedCall> {
    while failure.code() == Code::Unavailable && failure.message() != "etcdserver: no leader" {
        sleep(RESUME_PAUSE).await;
        match open_upstream_watch(caller, &cluster.client(), request).await {
            Ok((call, created)) => return (!created.canceled).then_some(call),
            Err(status) => failure = status,
        }
    }
    None
}

async fn open_upstream_watch(
    caller: &ForwardedHeaders,
    client: &Client,
    request: &WatchCreateRequest,
) -> Result<(RelayedCall, WatchResponse), Status> {
    let mut call = caller.open_upstream_call(client, WATCH).await?;
    send_watch_request(&mut call, RequestUnion::CreateRequest(request.clone()))?;
    let created = decode(receive_response(&mut call).await?)?;
    Ok((call, created))
}

fn send_watch_request(call: &mut RelayedCall, request: RequestUnion) -> Result<(), Status> {
    call.send(
        &WatchRequest {
            request_union: Some(request),
        }
        .encode_to_vec(),
        false,
    )
    .map_err(to_server_status)
}

fn empty_response(header: ResponseHeader) -> WatchResponse {
    WatchResponse {
        header: Some(header),
        ..Default::default()
    }
}
