//! Proxies watches. Identical watches with the same token share one upstream watch.
//!
//! The shared watch carries that token, so the member cancels it when the user loses the permission. A watcher that
//! names a start revision, falls behind or asks for progress gets a watch of its own, from its next revision.

use std::collections::HashMap;
use std::sync::Arc;

use kvorum_client::{Client, RelayedCall};
use kvorum_proto::etcdserverpb::watch_request::RequestUnion;
use kvorum_proto::etcdserverpb::{
    RangeRequest, ResponseHeader, WatchCreateRequest, WatchProgressRequest, WatchRequest,
    WatchResponse,
};
use kvorum_transport::{ReplyBody, Status};
use prost::Message as _;
use tokio::sync::{Mutex, broadcast, mpsc};
use tokio::task::JoinSet;

use crate::streams::{ReplySender, RequestReceiver};
use crate::upstream::{
    ForwardedHeaders, UpstreamCluster, decode, receive_response, to_server_status,
};

pub(crate) const WATCH: &str = "/etcdserverpb.Watch/Watch";
/// How many responses a watcher may lag behind a shared watch.
const SHARED_BACKLOG_MAX: usize = 64;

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
            match decode::<WatchRequest>(message)?.request_union {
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
        self.replies
            .send(ReplyBody::from_message(&WatchResponse {
                watch_id,
                ..response
            }))
            .await;
    }

    async fn open_upstream_watch(
        &self,
        client: &Client,
        request: &WatchCreateRequest,
    ) -> Result<(RelayedCall, WatchResponse), Status> {
        let mut call = self.caller.open_upstream_call(client, WATCH).await?;
        send_watch_request(&mut call, RequestUnion::CreateRequest(request.clone()))?;
        let created = decode(receive_response(&mut call).await?)?;
        Ok((call, created))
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
        // If sharing was rejected, this also obtains the member's error message.
        let (call, created) = self
            .open_upstream_watch(&self.dedicated_client, request)
            .await?;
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
            let (call, created) = self
                .open_upstream_watch(&self.cluster.client, request)
                .await
                .ok()?;
            if created.canceled {
                return None;
            }
            let (feed, receiver) = broadcast::channel(SHARED_BACKLOG_MAX);
            watches.insert(key.clone(), feed.clone());
            let watches = Arc::clone(&self.watches);
            tokio::spawn(async move {
                broadcast_responses(call, feed).await;
                watches.lock().await.remove(&key);
            });
            receiver
        };
        drop(watches);
        // Linearizable and after subscribing, so the receiver gets every event after this revision.
        let range = RangeRequest {
            key: request.key.clone(),
            range_end: request.range_end.clone(),
            ..Default::default()
        };
        let header = self
            .cluster
            .check_read_permission(&self.caller, range)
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
                let (mut call, created) = self
                    .open_upstream_watch(&self.dedicated_client, &request)
                    .await?;
                // The client resumes on a new stream, with a fresh token if that was the reason.
                if created.canceled {
                    return Err(Status::new(
                        kvorum_transport::Code::Unavailable,
                        created.cancel_reason,
                    ));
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

/// Also advances `delivered`. Returns whether the response still needs to be sent.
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

/// Broadcasts responses until the watch ends or its last watcher leaves.
async fn broadcast_responses(mut call: RelayedCall, feed: SharedWatchSender) {
    loop {
        let response = tokio::select! {
            message = receive_response(&mut call) => message.and_then(decode::<WatchResponse>),
            () = feed.closed() => return,
        };
        let continues = response.as_ref().is_ok_and(|response| !response.canceled);
        if feed.send(response).is_err() || !continues {
            return;
        }
    }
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
