//! HTTP handlers that read, write and watch v2 keys (`/v2/keys`).

use std::task::{Context, Poll};

use bytes::Bytes;
use kvorum_runtime::MemberHandle;
use kvorum_transport::{
    BodyChunkSource, ClientKey, HalfClosePolicy, HttpRequest, OutgoingHttpBody,
    StreamingHttpResponse,
};
use kvorum_v2_store::{Error, V2ErrorCode, V2Tree as _};

use crate::auth::KeyAccess;
use crate::form::KeyRequest;
use crate::json;
use crate::listing::listing_body;
use crate::responses::{JSON, internal_key_error};
use crate::state::V2State;
use crate::watchers::{Subscription, V2WatchFilter};

/// `key` is the decoded path after `/v2/keys`.
pub(crate) async fn handle_request(
    state: &V2State,
    http: &HttpRequest,
    key: &[u8],
    body: &[u8],
    request_bytes_max: usize,
) -> Result<StreamingHttpResponse, Error> {
    let request = KeyRequest::parse(http, key, body)?;
    if request.write.value.len() > request_bytes_max {
        return Err(V2ErrorCode::InvalidForm.with_cause(format!(
            "the value is longer than {request_bytes_max} bytes (--max-request-bytes)"
        )));
    }
    state.wait_until_ready().await?;
    let is_read = matches!(http.method.as_str(), "GET" | "HEAD");
    if is_read && request.quorum {
        state
            .member
            .wait_for_read_index()
            .await
            .map_err(internal_key_error)?;
    }
    let access =
        KeyAccess::authenticate_and_authorize(&state.member, http, key, request.write.is_recursive)
            .await?;
    if request.wait {
        handle_watch(state, request, access, http.half_close.clone())
    } else if is_read {
        let client = || ClientKey::new(access.user(), &http.peer);
        handle_read(state, &request, client).await
    } else {
        handle_write(state, request).await
    }
}

async fn handle_write(
    state: &V2State,
    request: KeyRequest,
) -> Result<StreamingHttpResponse, Error> {
    let action = request.write.action();
    let event = state
        .writer
        .write(request.write)
        .await
        .inspect_err(|error| {
            // Count only failed writes here: the event feed counts successful ones for the whole cluster.
            if error.code != V2ErrorCode::Internal {
                state.counters.writes(action).record(false);
            }
        })?;
    let body = match request.no_value_on_success && !action.removes_node() {
        true => json::encode_action_only(&event),
        false => json::encode_event(&event),
    };
    let status = if event.previous.is_none() { 201 } else { 200 };
    Ok(success_response(
        state,
        status,
        event.index(),
        OutgoingHttpBody::Whole(body),
    ))
}

async fn handle_read(
    state: &V2State,
    request: &KeyRequest,
    client: impl FnOnce() -> ClientKey,
) -> Result<StreamingHttpResponse, Error> {
    let (path, is_recursive) = (&request.write.path, request.write.is_recursive);
    let view = state.member.keys_view();
    let found = view.find(path);
    state.counters.reads(is_recursive).record(found.is_ok());
    let (node, index) = (found?, view.index());
    let encoder = json::ListingEncoder::new(view, path, node, is_recursive);
    let body = listing_body(encoder, state.member.memory().budget(), client).await;
    Ok(success_response(state, 200, index, body))
}

fn handle_watch(
    state: &V2State,
    request: KeyRequest,
    access: KeyAccess,
    half_close: HalfClosePolicy,
) -> Result<StreamingHttpResponse, Error> {
    let interest = V2WatchFilter {
        path: request.write.path,
        is_recursive: request.write.is_recursive,
        since: request.wait_index,
    };
    let (subscription, index) = state.watchers.subscribe(&state.member, &interest)?;
    let body = WatchBody {
        subscription: Some(subscription),
        is_stream: request.stream,
        access,
        half_close,
        member: state.member.clone(),
    };
    Ok(success_response(
        state,
        200,
        index,
        OutgoingHttpBody::Chunked(Box::new(body)),
    ))
}

struct WatchBody {
    /// The watch's event source; `None` after the last event.
    subscription: Option<Subscription>,
    is_stream: bool,
    access: KeyAccess,
    half_close: HalfClosePolicy,
    member: MemberHandle,
}

impl BodyChunkSource for WatchBody {
    fn poll_chunk(&mut self, cx: &mut Context<'_>) -> Poll<Option<Bytes>> {
        let Some(subscription) = &mut self.subscription else {
            return Poll::Ready(None);
        };
        // An event from the history is sent even to a client that has ended its input.
        let Poll::Ready(line) = subscription.poll_line(cx) else {
            self.half_close.cancel_at_end_of_input();
            return Poll::Pending;
        };
        if !self.is_stream {
            self.subscription = None;
        }
        Poll::Ready(line.filter(|_| self.access.is_allowed(&self.member)))
    }
}

fn success_response(
    state: &V2State,
    status: u16,
    index: u64,
    body: OutgoingHttpBody,
) -> StreamingHttpResponse {
    let (applied, term) = state
        .member
        .with_read_view(|view| (view.applied.0, view.term.0));
    let headers = vec![
        ("Content-Type", JSON.to_owned()),
        ("X-Etcd-Index", index.to_string()),
        ("X-Raft-Index", applied.to_string()),
        ("X-Raft-Term", term.to_string()),
    ];
    StreamingHttpResponse {
        status,
        headers,
        body,
    }
}
