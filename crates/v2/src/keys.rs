//! `/v2/keys`.

use std::task::{Context, Poll, ready};

use bytes::Bytes;
use kvorum_member::apply::RequestError;
use kvorum_mvcc::{Interval, View};
use kvorum_runtime::Member;
use kvorum_transport::{AnswerBody, BodyPieces, HttpAnswer, HttpRequest};
use kvorum_v2_store::{Code, Error, Tree as _, layout};
use tokio::sync::Semaphore;

use crate::auth::KeyAccess;
use crate::form::KeyRequest;
use crate::json;
use crate::responses::{JSON, internal};
use crate::state::State;
use crate::watchers::{Interest, Subscription};

/// A directory with more nodes below it is listed on another thread, so that it delays no other connection.
const INLINE_NODES_MAX: i64 = 1000;

/// How many such listings are encoded at once. Further ones wait.
const LARGE_LISTINGS_MAX: usize = 4;

/// `key` is the decoded path after `/v2/keys`.
pub(crate) async fn answer(
    state: &State,
    http: &HttpRequest,
    key: &[u8],
    body: &[u8],
) -> Result<HttpAnswer, Error> {
    let request = KeyRequest::parse(http, key, body)?;
    state.tree_is_ready().await?;
    let is_read = matches!(http.method.as_str(), "GET" | "HEAD");
    if is_read && request.quorum {
        state.member.confirm_read().await.map_err(internal)?;
    }
    let access = KeyAccess::check(&state.member, http, key, request.write.is_recursive).await?;
    if request.wait {
        watch(state, request, access)
    } else if is_read {
        read(state, request.write.path, request.write.is_recursive).await
    } else {
        write(state, request).await
    }
}

async fn write(state: &State, request: KeyRequest) -> Result<HttpAnswer, Error> {
    let action = request.write.action();
    let event = state
        .writer
        .write(request.write)
        .await
        .inspect_err(|error| {
            // The feed counts the successes, for the whole cluster.
            if error.code != Code::Internal {
                state.counters.writes(action).count(false);
            }
        })?;
    let body = match request.no_value_on_success && !action.removes() {
        true => json::action_only(&event),
        false => json::event(&event),
    };
    let status = if event.previous.is_none() { 201 } else { 200 };
    Ok(success(
        state,
        status,
        event.index(),
        AnswerBody::Whole(body),
    ))
}

async fn read(state: &State, path: Bytes, is_recursive: bool) -> Result<HttpAnswer, Error> {
    static LARGE_LISTINGS: Semaphore = Semaphore::const_new(LARGE_LISTINGS_MAX);
    let view = state.member.view();
    let found = view.find(&path);
    state.counters.reads(is_recursive).count(found.is_ok());
    let (node, index) = (found?, view.index());
    let body = if node.is_directory && is_large(&view, &path) {
        let permit = LARGE_LISTINGS.acquire().await;
        let listed = tokio::task::spawn_blocking(move || {
            let _permit = permit;
            json::listing(&view, &path, node, is_recursive)
        });
        listed.await.map_err(|_| internal(RequestError::Stopped))?
    } else {
        json::listing(&view, &path, node, is_recursive)
    };
    Ok(success(state, 200, index, AnswerBody::Whole(body)))
}

fn is_large(view: &View, directory: &[u8]) -> bool {
    let prefix = layout::descendants(directory);
    let interval = Interval::from_wire(prefix.clone(), layout::end_of(&prefix));
    view.count(&interval, 0)
        .is_ok_and(|nodes| nodes > INLINE_NODES_MAX)
}

fn watch(state: &State, request: KeyRequest, access: KeyAccess) -> Result<HttpAnswer, Error> {
    let interest = Interest {
        path: request.write.path,
        is_recursive: request.write.is_recursive,
        since: request.wait_index,
    };
    let (subscription, index) = state.watchers.subscribe(&state.member, &interest)?;
    let body = WatchBody {
        subscription: Some(subscription),
        is_stream: request.stream,
        access,
        member: state.member.clone(),
    };
    Ok(success(
        state,
        200,
        index,
        AnswerBody::Pieces(Box::new(body)),
    ))
}

struct WatchBody {
    /// `None` after the last event.
    subscription: Option<Subscription>,
    is_stream: bool,
    access: KeyAccess,
    member: Member,
}

impl BodyPieces for WatchBody {
    fn poll_piece(&mut self, cx: &mut Context<'_>) -> Poll<Option<Bytes>> {
        let Some(subscription) = &mut self.subscription else {
            return Poll::Ready(None);
        };
        let line = ready!(subscription.poll_line(cx));
        if !self.is_stream {
            self.subscription = None;
        }
        Poll::Ready(line.filter(|_| self.access.is_allowed(&self.member)))
    }
}

fn success(state: &State, status: u16, index: u64, body: AnswerBody) -> HttpAnswer {
    let (applied, term) = state.member.look(|view| (view.applied.0, view.term.0));
    let headers = vec![
        ("Content-Type", JSON.to_owned()),
        ("X-Etcd-Index", index.to_string()),
        ("X-Raft-Index", applied.to_string()),
        ("X-Raft-Term", term.to_string()),
    ];
    HttpAnswer {
        status,
        headers,
        body,
    }
}
