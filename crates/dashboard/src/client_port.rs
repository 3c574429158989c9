//! Routes the requests under `/dashboard/`.
//!
//! Calls are POSTs with a JSON body although they only read: this keeps key names out of the logs of proxies.

use std::sync::Arc;
use std::time::Duration;

use kvorum_insight::AuditedCall;
use kvorum_runtime::MemberHandle;
use kvorum_transport::{
    CallContext, Code, InProcessCaller, Metadata, ReadinessGate, Status, browser, gzip,
    http_responses,
};
use kvorum_transport::{HttpBody, HttpHandler, HttpRequest, HttpResponse, StreamingResponseFuture};
use serde_json::{Value, json};
use tokio::time::timeout;

use crate::data::{ReadWorkers, keys, leases, space, users, values};
use crate::guard::HostAndSourceGuard;
use crate::health::ClusterHealthMonitor;
use crate::input::{invalid_argument, parse_json_body};
use crate::sessions::Sessions;
use crate::top;
use crate::viewer::DashboardUserContext;

/// Size limit of a dashboard query: enough for two keys of the largest default size in base64.
const QUERY_BYTES_MAX: usize = 4 << 20;

/// Timeout of a dashboard API call, including reading its body.
const CALL_TIMEOUT: Duration = Duration::from_secs(30);

/// The dashboard's static files: path, content type and content.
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

/// The calls under `/dashboard/api/`. No other call is served.
const CALLS: [&str; 17] = [
    "login",
    "logout",
    "overview",
    "latency",
    "slow",
    "top",
    "configuration",
    "keys",
    "search",
    "largest",
    "quotas",
    "value",
    "history",
    "watch",
    "leases",
    "locks",
    "users",
];

pub(crate) fn routes() -> impl Iterator<Item = String> {
    let files = FILES.map(|(path, ..)| path.to_owned());
    files
        .into_iter()
        .chain(CALLS.map(|name| format!("/dashboard/api/{name}")))
}

pub(crate) struct DashboardHttpHandler {
    pub(crate) site: Arc<DashboardRouter>,
    pub(crate) fallback: Arc<dyn HttpHandler>,
}

pub(crate) struct DashboardRouter {
    pub(crate) member: MemberHandle,
    pub(crate) guard: HostAndSourceGuard,
    pub(crate) health: Arc<ClusterHealthMonitor>,
    pub(crate) workers: ReadWorkers,
    pub(crate) sessions: Arc<Sessions>,
    pub(crate) caller: InProcessCaller,
    pub(crate) gate: ReadinessGate,
}

impl HttpHandler for DashboardHttpHandler {
    fn handle_with_body(&self, request: HttpRequest, body: HttpBody) -> StreamingResponseFuture {
        if request.path != "/dashboard" && !request.path.starts_with("/dashboard/") {
            return self.fallback.handle_with_body(request, body);
        }
        let site = Arc::clone(&self.site);
        Box::pin(async move { site.handle_request(&request, body).await.into() })
    }
}

impl DashboardRouter {
    async fn handle_request(&self, request: &HttpRequest, body: HttpBody) -> HttpResponse {
        let admitted = (self.guard.check_host_and_source(request))
            .and_then(|()| (self.guard).check_login_or_gateway(self.member.is_auth_enabled()));
        if let Err(refusal) = admitted {
            return refusal;
        }
        if let Some(redirect) = http_responses::redirect_to_clean_path(request) {
            return redirect;
        }
        browser::with_security_headers(match request.path.strip_prefix("/dashboard/api/") {
            None => serve_static_file(request),
            Some(name) => self.handle_api_request(name, request, body).await,
        })
    }

    async fn handle_api_request(
        &self,
        name: &str,
        request: &HttpRequest,
        body: HttpBody,
    ) -> HttpResponse {
        if let Some(refusal) = browser::refuse_foreign_call(request) {
            return refusal;
        }
        let credential = request.header("authorization");
        // This needs no valid token, so that it cannot fail while the member is catching up.
        if name == "logout" {
            self.sessions.close(credential.unwrap_or_default());
            return http_responses::ok("application/json", "{}");
        }
        let call = async {
            let body = body
                .read_to_end(QUERY_BYTES_MAX)
                .await
                .map_err(invalid_argument)?;
            // Scripts may send a token of their own.
            let kept = credential.and_then(|it| self.sessions.token(it));
            let token = kept.as_deref().or(credential).map(|token| ("token", token));
            let context = CallContext {
                metadata: Metadata::from_pairs(token.as_slice()),
                deadline: None,
                peer: Arc::clone(&request.peer),
            };
            self.run_as_caller(context, |viewer| {
                self.dispatch_api_call(name, &body, viewer)
            })
            .await
        };
        match timeout(CALL_TIMEOUT, call).await {
            Ok(Ok(reply)) => http_responses::ok("application/json", reply.to_string()),
            Ok(Err(error)) => browser::error_response(&error),
            Err(_) => browser::error_response(&Status::deadline_exceeded()),
        }
    }

    /// Identifies the caller, runs `call`, and writes a denial to the audit log.
    pub(crate) async fn run_as_caller<F: Future<Output = Result<Value, Status>>>(
        &self,
        context: CallContext,
        call: impl FnOnce(DashboardUserContext) -> F,
    ) -> Result<Value, Status> {
        let address = context.peer.ip();
        let (user, result) =
            match DashboardUserContext::new(&self.member, &self.caller, &self.gate, context) {
                Ok(viewer) => (viewer.name().to_owned(), call(viewer).await),
                Err(status) => (String::new(), Err(status)),
            };
        if let (Some(audit), Err(status)) = (&self.member.insight().audit, &result)
            && matches!(
                status.code(),
                Code::PermissionDenied | Code::Unauthenticated
            )
        {
            audit.record_call(&AuditedCall {
                method: "Report",
                user: &user,
                address,
                key: &[],
                error: status.message(),
            });
        }
        result
    }

    pub(crate) async fn dispatch_api_call(
        &self,
        name: &str,
        body: &[u8],
        viewer: DashboardUserContext,
    ) -> Result<Value, Status> {
        match name {
            _ if !CALLS.contains(&name) => Err(unknown_call()),
            "login" => users::log_in(&viewer, &self.sessions, parse_json_body(body)?).await,
            "overview" => Ok(self.health.overview(&viewer).await),
            "latency" => Ok(self.health.latency_history(parse_json_body(body)?).await),
            "slow" => self.health.slow_requests(&viewer).await,
            "top" => top::measure(&viewer, parse_json_body(body)?).await,
            "configuration" => self.health.changed_flags_by_member(&viewer).await,
            _ => self.dispatch_data_call(name, body, viewer).await,
        }
    }

    /// Handles a dashboard API call that reads replicated state.
    async fn dispatch_data_call(
        &self,
        name: &str,
        body: &[u8],
        mut viewer: DashboardUserContext,
    ) -> Result<Value, Status> {
        let is_current = viewer.refresh_read_view_with_quorum_check().await?;
        if self.member.condition().has_diverged() {
            return Err(Status::new(
                Code::Unavailable,
                "this member's data has diverged from the majority; open another member's \
                 dashboard",
            ));
        }
        let ReadWorkers { lookups, scans } = &self.workers;
        let mut reply = match name {
            "keys" => lookups.run_json(keys::list_folder, &viewer, body).await,
            "search" => scans.run_json(keys::search, &viewer, body).await,
            "largest" => space::largest_rows(&viewer, scans, parse_json_body(body)?).await,
            "quotas" => space::prefix_quotas(&viewer),
            "value" => lookups.run_json(values::read_value, &viewer, body).await,
            "history" => lookups.run_json(values::key_history, &viewer, body).await,
            "watch" => scans.run_json(values::poll_events, &viewer, body).await,
            "leases" => leases::list(&viewer, parse_json_body(body)?).await,
            "locks" => leases::list_locks(&viewer, scans, parse_json_body(body)?).await,
            "users" => users::list_users_and_roles(&viewer),
            _ => Err(unknown_call()),
        }?;
        reply["revision"] = json!(viewer.view.keys.current_revision());
        reply["isCurrent"] = json!(is_current);
        Ok(reply)
    }
}

/// Returns the content type and the content.
pub(crate) fn find_file(path: &str) -> Option<(&'static str, &'static str)> {
    let found = FILES.into_iter().find(|file| file.0 == path);
    found.map(|(_, kind, content)| (kind, content))
}

fn serve_static_file(request: &HttpRequest) -> HttpResponse {
    if !matches!(request.method.as_str(), "GET" | "HEAD") {
        return http_responses::method_not_allowed("GET, HEAD");
    }
    match find_file(&request.path) {
        Some((kind, content)) => {
            gzip::compress_if_accepted(request, http_responses::ok(kind, content))
        }
        None if request.path == "/dashboard" => {
            http_responses::empty(307).with_header("Location", "dashboard/")
        }
        None => http_responses::not_found(),
    }
}

fn unknown_call() -> Status {
    Status::new(Code::NotFound, "unknown dashboard API call")
}
