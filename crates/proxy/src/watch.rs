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
use kvorum_transport::{Body, Status};
use prost::Message as _;
use tokio::sync::{Mutex, broadcast, mpsc};
use tokio::task::JoinSet;

use crate::streams::{Replies, Requests};
use crate::upstream::{Caller, Cluster, decode, next, status};

pub(crate) const WATCH: &str = "/etcdserverpb.Watch/Watch";
/// How many responses a watcher may lag behind a shared watch.
const SHARED_BACKLOG_MAX: usize = 64;

type Feed = broadcast::Sender<Result<WatchResponse, Status>>;
pub(crate) type SharedWatches = Mutex<HashMap<(Caller, WatchCreateRequest), Feed>>;

enum Source {
    Shared(broadcast::Receiver<Result<WatchResponse, Status>>),
    Own(Box<RelayedCall>),
}

/// One watch stream of a client.
pub(crate) struct Session {
    pub(crate) cluster: Arc<Cluster>,
    pub(crate) watches: Arc<SharedWatches>,
    pub(crate) caller: Caller,
    pub(crate) private: Client,
    pub(crate) replies: Replies,
}

impl Session {
    pub(crate) async fn serve(self: Arc<Self>, mut requests: Requests) -> Result<(), Status> {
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
                        self.send(
                            -1,
                            WatchResponse {
                                created: true,
                                canceled: true,
                                cancel_reason,
                                ..empty(ResponseHeader::default())
                            },
                        )
                        .await;
                        continue;
                    }
                    let (source, created) = self.create(&request).await?;
                    if created.canceled {
                        self.send(-1, created).await;
                        continue;
                    }
                    let header = created.header.unwrap_or_default();
                    self.send(id, created).await;
                    let (watcher, control) = mpsc::channel(1);
                    watchers.insert(id, watcher);
                    request.watch_id = id;
                    tasks.spawn(Arc::clone(&self).deliver(request, header, source, control));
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

    async fn send(&self, watch_id: i64, response: WatchResponse) {
        self.replies
            .send(Body::from_message(&WatchResponse {
                watch_id,
                ..response
            }))
            .await;
    }

    async fn open(
        &self,
        client: &Client,
        request: &WatchCreateRequest,
    ) -> Result<(RelayedCall, WatchResponse), Status> {
        let mut call = self.caller.open(client, WATCH).await?;
        ask(&mut call, RequestUnion::CreateRequest(request.clone()))?;
        let created = decode(next(&mut call).await?)?;
        Ok((call, created))
    }

    async fn create(
        &self,
        request: &WatchCreateRequest,
    ) -> Result<(Source, WatchResponse), Status> {
        if request.start_revision == 0
            && !request.fragment
            && let Some(shared) = self.share(request).await
        {
            return Ok(shared);
        }
        // If sharing was rejected, this also obtains the member's error message.
        let (call, created) = self.open(&self.private, request).await?;
        Ok((Source::Own(Box::new(call)), created))
    }

    async fn share(&self, request: &WatchCreateRequest) -> Option<(Source, WatchResponse)> {
        let key = (self.caller.clone(), request.clone());
        let mut watches = self.watches.lock().await;
        let receiver = if let Some(feed) = watches.get(&key) {
            feed.subscribe()
        } else {
            let (call, created) = self.open(&self.cluster.client, request).await.ok()?;
            if created.canceled {
                return None;
            }
            let (feed, receiver) = broadcast::channel(SHARED_BACKLOG_MAX);
            watches.insert(key.clone(), feed.clone());
            let watches = Arc::clone(&self.watches);
            tokio::spawn(async move {
                publish(call, feed).await;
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
        let header = self.cluster.check_read(&self.caller, range).await.ok()?;
        Some((
            Source::Shared(receiver),
            WatchResponse {
                created: true,
                ..empty(header)
            },
        ))
    }

    async fn deliver(
        self: Arc<Self>,
        mut request: WatchCreateRequest,
        header: ResponseHeader,
        source: Source,
        mut control: mpsc::Receiver<()>,
    ) -> Result<(), Status> {
        let id = request.watch_id;
        let canceled = WatchResponse {
            canceled: true,
            ..empty(header)
        };
        let progress = || RequestUnion::ProgressRequest(WatchProgressRequest {});
        let mut call = match source {
            Source::Own(call) => *call,
            Source::Shared(mut feed) => {
                let mut delivered_revision = header.revision;
                let wants_progress = loop {
                    let mut response = tokio::select! {
                        signal = control.recv() => {
                            if signal.is_some() { break true }
                            self.send(id, canceled).await;
                            return Ok(());
                        }
                        received = feed.recv() => match received {
                            Ok(response) => response?,
                            Err(_) => break false,
                        },
                    };
                    if response.canceled {
                        self.send(id, response).await;
                        return Ok(());
                    }
                    if skip_seen(&mut response, &mut delivered_revision) {
                        self.send(id, response).await;
                    }
                };
                request.start_revision = delivered_revision + 1;
                let (mut call, created) = self.open(&self.private, &request).await?;
                // The client resumes on a new stream, with a fresh token if that was the reason.
                if created.canceled {
                    return Err(Status::new(
                        kvorum_transport::Code::Unavailable,
                        created.cancel_reason,
                    ));
                }
                if wants_progress {
                    ask(&mut call, progress())?;
                }
                call
            }
        };
        loop {
            let response: WatchResponse = tokio::select! {
                signal = control.recv() => if signal.is_some() {
                    ask(&mut call, progress())?;
                    continue;
                } else {
                    canceled.clone()
                },
                message = next(&mut call) => decode(message?)?,
            };
            let is_last = response.canceled;
            self.send(id, response).await;
            if is_last {
                return Ok(());
            }
        }
    }
}

/// Also advances `delivered`. Returns whether the response still needs to be sent.
fn skip_seen(response: &mut WatchResponse, delivered: &mut i64) -> bool {
    let last = response
        .events
        .last()
        .and_then(|event| event.kv.as_ref())
        .map(|kv| kv.mod_revision);
    let revision = last.unwrap_or(response.header.unwrap_or_default().revision);
    response
        .events
        .retain(|event| event.kv.as_ref().is_some_and(|kv| kv.mod_revision > *delivered));
    let is_new = revision > *delivered || last.is_none() && revision == *delivered;
    *delivered = revision.max(*delivered);
    is_new
}

/// Broadcasts responses until the watch ends or its last watcher leaves.
async fn publish(mut call: RelayedCall, feed: Feed) {
    loop {
        let response = tokio::select! {
            message = next(&mut call) => message.and_then(decode::<WatchResponse>),
            () = feed.closed() => return,
        };
        let continues = response.as_ref().is_ok_and(|response| !response.canceled);
        if feed.send(response).is_err() || !continues {
            return;
        }
    }
}

fn ask(call: &mut RelayedCall, request: RequestUnion) -> Result<(), Status> {
    call.send(
        &WatchRequest {
            request_union: Some(request),
        }
        .encode_to_vec(),
        false,
    )
    .map_err(status)
}

fn empty(header: ResponseHeader) -> WatchResponse {
    WatchResponse {
        header: Some(header),
        ..Default::default()
    }
}
