//! Routes v2 HTTP requests and runs the background tasks for import, events, expiry and compaction.

use std::sync::Arc;

use kvorum_config::Config;
use kvorum_runtime::MemberHandle;
use kvorum_transport::http_responses::require_method;
use kvorum_transport::{
    HttpBody, HttpRequest, HttpResponse, ReadBodyError, StreamingHttpResponse, http_responses,
};
use kvorum_v2_store::{V2ErrorCode, path};
use tokio::time::sleep;

use crate::feed::V2EventFeed;
use crate::responses::key_error_response;
use crate::state::{ServicePhase, V2State};
use crate::stats::V2StatsHandler;
use crate::{auth, compaction, expiry, form, import, keys, members};

/// Percent-encoding triples the size of a value, and a form may have two: the new one and the previous one.
const FORM_SIZE_FACTOR: usize = 6;

/// Forms up to this size are always read. Source: Go `net/http`, `parsePostForm`.
const FORM_BYTES_MIN: usize = 10 << 20;

/// The v2 API of one member.
pub struct V2Service {
    state: V2State,
    stats: V2StatsHandler,
    request_bytes_max: usize,
    needs_own_compaction: bool,
}

impl V2Service {
    /// The paths of the v2 API. No other path is served.
    pub const ROUTES: &[&str] = &[
        "/v2/keys*",
        "/v2/machines*",
        "/v2/members*",
        "/v2/stats/*",
        "/v2/auth/enable*",
        "/v2/auth/users*",
        "/v2/auth/roles*",
    ];

    /// Creates the service on the current tokio runtime. Requests wait until [`run_background_tasks`](Self::run_background_tasks) is called.
    #[must_use]
    pub fn new(member: MemberHandle, config: &Config) -> Self {
        Self {
            state: V2State::new(member),
            stats: V2StatsHandler::new(config.name.clone()),
            request_bytes_max: config.max_request_bytes as usize,
            needs_own_compaction: matches!(
                kvorum_config::auto_compaction_retention(config),
                Ok(None)
            ),
        }
    }

    /// Whether a URL path belongs to the v2 API.
    #[must_use]
    pub fn is_v2_path(path: &str) -> bool {
        path.trim_start_matches('/').starts_with("v2/")
    }

    /// Runs the v2 background tasks until the member stops. Call it once the member has caught up with its
    /// cluster.
    pub async fn run_background_tasks(self: Arc<Self>) {
        let (state, member) = (&self.state, &self.state.member);
        if self.needs_own_compaction {
            tokio::spawn(compaction::run_compaction_loop(member.clone()));
        }
        state.phase.send_replace(ServicePhase::Importing);
        while !member.is_stopping() {
            import::run_until_imported(member).await;
            let feed = V2EventFeed::open(state);
            state.phase.send_replace(ServicePhase::Serving);
            tokio::select! {
                () = feed.dispatch_events_from_v3_watch() => {}
                () = self.expire_nodes_until_downgrade() => {}
            }
            state.phase.send_replace(ServicePhase::Importing);
            state.watchers.close_all();
            // Avoids a busy loop if the watch keeps ending.
            sleep(expiry::INTERVAL).await;
        }
    }

    async fn expire_nodes_until_downgrade(&self) {
        while !self.state.member.with_read_view(import::is_pending) {
            self.stats.track_leader_and_start_time(&self.state.member);
            expiry::remove_expired_nodes(&self.state).await;
            sleep(expiry::INTERVAL).await;
        }
    }

    /// Handles a request under `/v2/`.
    pub async fn handle_request(
        &self,
        request: &HttpRequest,
        body: HttpBody,
    ) -> StreamingHttpResponse {
        let mut answer = self
            .route(request, body)
            .await
            .unwrap_or_else(StreamingHttpResponse::from);
        let cluster = self.state.member.identity().cluster;
        answer
            .headers
            .push(("X-Etcd-Cluster-Id", cluster.to_string()));
        answer
    }

    async fn route(
        &self,
        request: &HttpRequest,
        body: HttpBody,
    ) -> Result<StreamingHttpResponse, HttpResponse> {
        let state = &self.state;
        let bytes_max = self.request_bytes_max;
        let body_bytes_max = match request.path.starts_with("/v2/keys") {
            true => bytes_max
                .saturating_mul(FORM_SIZE_FACTOR)
                .max(FORM_BYTES_MIN),
            false => bytes_max,
        };
        let body = body
            .read_to_end(body_bytes_max)
            .await
            .map_err(body_error_response)?;
        let path = form::unescape_path(&request.path).map_err(key_error_response)?;
        redirect_if_unclean(&path, &request.query)?;
        let is_below = |route: &&str| path.starts_with(route.trim_end_matches('*').as_bytes());
        if !Self::ROUTES.iter().any(is_below) {
            return Err(http_responses::not_found());
        }
        state
            .wait_for_phase(ServicePhase::Importing)
            .await
            .map_err(key_error_response)?;
        if let Some(key @ ([] | [b'/', ..])) = path.strip_prefix(b"/v2/keys") {
            require_method(request, "HEAD,GET,PUT,POST,DELETE")?;
            return keys::handle_request(state, request, key, &body, bytes_max)
                .await
                .map_err(key_error_response);
        }
        let path = String::from_utf8_lossy(&path);
        let names: Vec<&str> = path.split_terminator('/').skip(2).collect();
        // The rare requests are boxed to keep the future of the frequent ones small.
        let reply = match names.as_slice() {
            ["machines"] => members::list_client_urls(&state.member, request),
            ["members", rest @ ..] => {
                Box::pin(members::handle_request(
                    state,
                    request,
                    &rest.join("/"),
                    &body,
                ))
                .await
            }
            ["stats", name] => self.stats.handle_request(state, request, name),
            ["auth", rest @ ..] => {
                Box::pin(auth::handle_request(state, request, rest, &body)).await
            }
            _ => Err(http_responses::not_found()),
        };
        reply.map(StreamingHttpResponse::from)
    }
}

fn body_error_response(error: ReadBodyError) -> HttpResponse {
    key_error_response(V2ErrorCode::InvalidForm.with_cause(match error {
        ReadBodyError::TooLong(_) => format!("{error} (--max-request-bytes)"),
        ReadBodyError::Broken(_) => error.to_string(),
    }))
}

/// Redirects a path with `//`, `.` or `..`, as Go's router does. Permission checks rely on this.
fn redirect_if_unclean(path: &[u8], query: &str) -> Result<(), HttpResponse> {
    let mut cleaned = path::clean(path);
    if path.ends_with(b"/") || cleaned.is_empty() {
        cleaned.push(b'/');
    }
    if cleaned == path {
        return Ok(());
    }
    let separator = if query.is_empty() { "" } else { "?" };
    let path = kvorum_go::url::escape_path(&cleaned);
    let location = format!("{path}{separator}{query}");
    Err(http_responses::error(301, "Moved Permanently").with_header("Location", location))
}
