//! Routes the requests under `/dashboard/`.
//!
//! Calls are POSTs with a JSON body although they only read: this keeps key names out of the logs of proxies.

use std::sync::Arc;
use std::time::Duration;

use kvorum_runtime::Member;
use kvorum_transport::{Caller, Code, Gate, Status, answers, gzip};
use kvorum_transport::{HttpBody, HttpExchange, HttpHandler, HttpReply, HttpRequest, HttpResponse};
use serde::de::DeserializeOwned;
use serde_json::{Value, json};
use tokio::time::timeout;

use crate::data::{Workers, keys, leases, users, values};
use crate::guard::{self, Guard};
use crate::health::Health;
use crate::viewer::Viewer;

/// Enough for two keys of the largest default size in base64.
const QUERY_BYTES_MAX: usize = 4 << 20;

/// For a whole call, including its body.
const CALL_TIMEOUT: Duration = Duration::from_secs(30);

/// Path, content type and content.
const FILES: [(&str, &str, &str); 4] = [
    (
        "/dashboard/",
        "text/html; charset=utf-8",
        include_str!("../web/dist/index.html"),
    ),
    (
        "/dashboard/app.js",
        "text/javascript; charset=utf-8",
        include_str!("../web/dist/app.js"),
    ),
    (
        "/dashboard/app.css",
        "text/css; charset=utf-8",
        include_str!("../web/dist/app.css"),
    ),
    (
        "/dashboard/icon.svg",
        "image/svg+xml",
        include_str!("../web/dist/icon.svg"),
    ),
];

pub(crate) struct ClientPort {
    pub(crate) site: Arc<Site>,
    pub(crate) others: Arc<dyn HttpHandler>,
}

pub(crate) struct Site {
    pub(crate) member: Member,
    pub(crate) guard: Guard,
    pub(crate) health: Arc<Health>,
    pub(crate) workers: Workers,
    pub(crate) caller: Caller,
    pub(crate) gate: Gate,
}

impl HttpHandler for ClientPort {
    fn handle(&self, request: HttpRequest) -> HttpReply {
        self.others.handle(request)
    }

    fn exchange(&self, request: HttpRequest, body: HttpBody) -> HttpExchange {
        if request.path != "/dashboard" && !request.path.starts_with("/dashboard/") {
            return self.others.exchange(request, body);
        }
        let site = Arc::clone(&self.site);
        Box::pin(async move { site.answer(&request, body).await.into() })
    }
}

impl Site {
    async fn answer(&self, request: &HttpRequest, body: HttpBody) -> HttpResponse {
        if let Err(refusal) = self.guard.admit(request) {
            return refusal;
        }
        let mut response = match request.path.strip_prefix("/dashboard/api/") {
            None => file(request),
            Some(_) if request.method != "POST" => answers::method_not_allowed("POST"),
            Some(_) if !guard::is_same_origin(request) => {
                answers::error(403, "only the dashboard's own pages may call this")
            }
            Some(name) => {
                let result = timeout(CALL_TIMEOUT, self.call(name, request, body)).await;
                to_response(result.unwrap_or_else(|_| Err(Status::deadline_exceeded())))
            }
        };
        for (name, value) in guard::HEADERS {
            response.headers.retain(|(existing, _)| *existing != name);
            response.headers.push((name, value.to_owned()));
        }
        response
    }

    async fn call(
        &self,
        name: &str,
        request: &HttpRequest,
        body: HttpBody,
    ) -> Result<Value, Status> {
        let body = body.whole(QUERY_BYTES_MAX).await.map_err(invalid)?;
        let viewer = Viewer::identify(&self.member, &self.caller, &self.gate, request)?;
        match name {
            "login" => users::log_in(&viewer, parse(&body)?).await,
            "overview" => Ok(self.health.overview(&viewer).await),
            "latency" => Ok(self.health.latency(parse(&body)?).await),
            "slow" => self.health.slow_requests(&viewer).await,
            "configuration" => self.health.configuration(&viewer).await,
            _ => self.read(name, &body, viewer).await,
        }
    }

    /// Handles a call that reads replicated state.
    async fn read(&self, name: &str, body: &[u8], mut viewer: Viewer) -> Result<Value, Status> {
        let is_current = viewer.catch_up().await?;
        let Workers { lookups, scans } = &self.workers;
        let mut reply = match name {
            "keys" => lookups.run(keys::list, &viewer, parse(body)?).await,
            "search" => scans.run(keys::search, &viewer, parse(body)?).await,
            "largest" => scans.run(keys::largest, &viewer, parse(body)?).await,
            "value" => lookups.run(values::value, &viewer, parse(body)?).await,
            "history" => lookups.run(values::history, &viewer, parse(body)?).await,
            "watch" => scans.run(values::watch, &viewer, parse(body)?).await,
            "leases" => leases::list(&viewer, parse(body)?).await,
            "locks" => leases::locks(&viewer, scans, parse(body)?).await,
            "users" => users::list(&viewer),
            _ => Err(Status::new(Code::NotFound, "no such call")),
        }?;
        reply["revision"] = json!(viewer.view.keys.current_revision());
        reply["isCurrent"] = json!(is_current);
        Ok(reply)
    }
}

fn file(request: &HttpRequest) -> HttpResponse {
    if !matches!(request.method.as_str(), "GET" | "HEAD") {
        return answers::method_not_allowed("GET, HEAD");
    }
    match FILES.into_iter().find(|(path, ..)| *path == request.path) {
        Some((_, kind, content)) => gzip::if_accepted(request, answers::ok(kind, content)),
        None if request.path == "/dashboard" => HttpResponse {
            status: 307,
            headers: vec![("Location", "dashboard/".to_owned())],
            body: "".into(),
        },
        None => answers::not_found(),
    }
}

fn parse<T: DeserializeOwned>(body: &[u8]) -> Result<T, Status> {
    serde_json::from_slice(body).map_err(invalid)
}

fn invalid(error: impl ToString) -> Status {
    Status::new(Code::InvalidArgument, error.to_string())
}

fn to_response(result: Result<Value, Status>) -> HttpResponse {
    let error = match result {
        Ok(reply) => return answers::ok("application/json", reply.to_string()),
        Err(error) => error,
    };
    let status = match error.code() {
        Code::InvalidArgument | Code::OutOfRange | Code::FailedPrecondition => 400,
        Code::Unauthenticated => 401,
        Code::PermissionDenied => 403,
        Code::NotFound => 404,
        _ => 503,
    };
    answers::error(status, error.message())
}
