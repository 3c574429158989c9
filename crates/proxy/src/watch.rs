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
    pub(crate) replies: ReplySender,
}

impl ClientWatchStream {
    pub(crate) async fn handle_requests(
        self: Arc<Self>,
        mut requests: RequestReceiver,
    ) -> Result<(), Status> {
        // A message asks a watcher for progress; dropping the sender cancels it.
        let mut watchers = HashMap::<i64, mpsc::Sender<()>>::new();
        let mut tasks = JoinSet::<Result<(), Status>>::new();
        let mut next_id = 0;
        loop {
            let (message, _credit) = tokio::select! {
                Some(request) = requests.recv() => request,
                Some(ended) = tasks.join_next() => {
                    ended.map_err(|_| Status::canceled())??;
                    watchers.retain(|_, watcher| !watcher.is_closed());
                    continue;
                }
                else => return Ok(()),
            };
            match decode::<WatchRequest>(message?)?.request_union {
                Some(RequestUnion::CreateRequest(mut request)) => {
                    let mut id = std::mem::take(&mut request.watch_id);
                    if id == 0 {
                        while watchers.contains_key(&next_id) {
                            next_id += 1;
                        }
                        id = next_id;
                        next_id += 1;
                    }
                    if watchers.contains_key(&id) {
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
                    watchers.insert(id, watcher);
                    request.watch_id = id;
                    tasks.spawn(Arc::clone(&self).forward_events(request, header, source, control));
                }
                Some(RequestUnion::CancelRequest(request)) => {
                    drop(watchers.remove(&request.watch_id));
                }
                Some(RequestUnion::ProgressRequest(_)) => {
                    for watcher in watchers.values() {
                        let _ = watcher.try_send(());
                    }
                }
                None => {}
            }
        }
    }

    async fn send_to_client(&self, watch_id: i64, response: WatchResponse) {
        let response = WatchResponse {
            watch_id,
            ..response
        };
        self.replies.send(response.encode_to_vec().into()).await;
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
            let is_last = response.canceled;
            self.send_to_client(id, response).await;
            if is_last {
                return Ok(());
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
