//! Routes requests and runs the background tasks.

use std::sync::Arc;

use kvorum_config::Config;
use kvorum_runtime::Member;
use kvorum_transport::{BodyError, HttpAnswer, HttpBody, HttpRequest, HttpResponse, answers};
use kvorum_v2_store::{Code, path};
use tokio::time::sleep;

use crate::feed::Feed;
use crate::responses::{allow, key_error};
use crate::state::{Phase, State};
use crate::stats::Stats;
use crate::{auth, compaction, expiry, form, import, keys, members};

/// The v2 API of one member.
pub struct V2Service {
    state: State,
    stats: Stats,
    request_bytes_max: usize,
    compacts: bool,
}

impl V2Service {
    /// Creates the service on the current tokio runtime. Requests wait until [`run`](Self::run) is called.
    #[must_use]
    pub fn new(member: Member, config: &Config) -> Self {
        Self {
            state: State::new(member),
            stats: Stats::new(config.name.clone()),
            request_bytes_max: config.max_request_bytes as usize,
            compacts: matches!(kvorum_config::auto_compaction_retention(config), Ok(None)),
        }
    }

    /// Whether a path belongs to this API.
    #[must_use]
    pub fn serves(path: &str) -> bool {
        path.trim_start_matches('/').starts_with("v2/")
    }

    /// Serves until the member stops. Call it once the member has caught up with its cluster.
    pub async fn run(self: Arc<Self>) {
        let (state, member) = (&self.state, &self.state.member);
        if self.compacts {
            tokio::spawn(compaction::run(member.clone()));
        }
        state.phase.send_replace(Phase::Importing);
        while !member.is_stopping() {
            import::complete(member).await;
            let feed = Feed::open(state);
            state.phase.send_replace(Phase::Serving);
            tokio::select! {
                () = feed.run() => {}
                () = self.tick_until_downgrade() => {}
            }
            state.phase.send_replace(Phase::Importing);
            state.watchers.close_all();
            // Avoids a busy loop if the watch keeps ending.
            sleep(expiry::INTERVAL).await;
        }
    }

    async fn tick_until_downgrade(&self) {
        while !self.state.member.look(import::is_outstanding) {
            self.stats.observe_leader(&self.state.member);
            expiry::remove_due(&self.state).await;
            sleep(expiry::INTERVAL).await;
        }
    }

    /// Handles a request under `/v2/`.
    pub async fn answer(&self, request: &HttpRequest, body: HttpBody) -> HttpAnswer {
        let mut answer = self
            .route(request, body)
            .await
            .unwrap_or_else(HttpAnswer::from);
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
    ) -> Result<HttpAnswer, HttpResponse> {
        let state = &self.state;
        let body = body
            .whole(self.request_bytes_max)
            .await
            .map_err(unreadable_body)?;
        let path = form::unescape(request.path.as_bytes(), b'+').map_err(key_error)?;
        redirect_if_unclean(&path, &request.query)?;
        state.reach(Phase::Importing).await.map_err(key_error)?;
        if let Some(key @ ([] | [b'/', ..])) = path.strip_prefix(b"/v2/keys") {
            allow(request, "HEAD,GET,PUT,POST,DELETE")?;
            return keys::answer(state, request, key, &body)
                .await
                .map_err(key_error);
        }
        let path = String::from_utf8_lossy(&path);
        let names: Vec<&str> = path.split_terminator('/').skip(2).collect();
        // The rare requests are boxed to keep the future of the frequent ones small.
        let reply = match names.as_slice() {
            ["machines"] => members::machines(&state.member, request),
            ["members", rest @ ..] => {
                Box::pin(members::answer(state, request, &rest.join("/"), &body)).await
            }
            ["stats", name] => self.stats.answer(state, request, name),
            ["auth", rest @ ..] => Box::pin(auth::answer(state, request, rest, &body)).await,
            _ => Err(answers::not_found()),
        };
        reply.map(HttpAnswer::from)
    }
}

fn unreadable_body(error: BodyError) -> HttpResponse {
    key_error(Code::InvalidForm.because(match error {
        BodyError::TooLong(_) => format!("{error} (--max-request-bytes)"),
        BodyError::Broken(_) => error.to_string(),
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
    let mut response = answers::error(301, "Moved Permanently");
    response.headers.push((
        "Location",
        format!("{}{separator}{query}", form::escape_path(&cleaned)),
    ));
    Err(response)
}
