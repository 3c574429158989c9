//! Checks and routes HTTP requests.
//!
//! Source: v3.7.1 `server/embed/serve.go` (`accessController`) and `server/etcdserver/api/etcdhttp`.

use std::sync::Arc;

use crate::access;
use crate::checks::{self, HealthCheckGroup};
use crate::health_source::HealthSource;
use crate::{health, profiles};
use kvorum_metrics::{self as metrics, Metrics};
use kvorum_transport::{HttpRequest, HttpResponse, HttpResponseFuture, PageHandler};
use kvorum_transport::{gzip, http_responses};

/// Determines which paths a port serves.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum HttpPortKind {
    /// A client port: serves all status pages, checks the host whitelist and adds CORS headers.
    Client,
    /// Serves only health and metrics, without access checks (`--listen-metrics-urls`).
    Metrics,
    /// A peer port, on which this handler serves only `/version` (`--listen-peer-urls`).
    Peers,
}

impl HttpPortKind {
    /// The status pages of such a port. No other path is served.
    #[must_use]
    pub fn routes(self) -> &'static [&'static str] {
        match self {
            Self::Client => &[
                "/health",
                "/livez*",
                "/readyz*",
                "/metrics",
                "/version",
                "/debug/vars",
                "/debug/pprof*",
                "/debug/requests",
                "/debug/events",
            ],
            Self::Metrics => &["/health", "/livez*", "/readyz*", "/metrics"],
            Self::Peers => &["/version"],
        }
    }
}

/// HTTP settings derived from the flags.
#[derive(Clone, Debug)]
pub struct HttpOptions {
    /// Allowed origins (`--cors`). `*` allows all.
    pub cors: Vec<String>,
    /// Allowed host names (`--host-whitelist`). An empty list or `*` allows all.
    pub host_whitelist: Vec<String>,
    /// The version of etcd that the server claims, such as `3.7.1`.
    pub server_version: &'static str,
    /// Kvorum's own version.
    pub kvorum_version: &'static str,
    /// Whether client ports serve `/debug/pprof/`.
    pub serves_profiles: bool,
}

/// Serves the health, version, metrics and debug pages of one port.
pub struct StatusPagesHandler {
    inner: Arc<StatusPagesRouter>,
}

struct StatusPagesRouter {
    kind: HttpPortKind,
    options: HttpOptions,
    health: Arc<dyn HealthSource>,
    metrics: Arc<Metrics>,
}

impl StatusPagesHandler {
    /// A handler for the ports of one kind.
    #[must_use]
    pub fn new(
        kind: HttpPortKind,
        options: HttpOptions,
        health: Arc<dyn HealthSource>,
        metrics: Arc<Metrics>,
    ) -> Self {
        let inner = StatusPagesRouter {
            kind,
            options,
            health,
            metrics,
        };
        Self {
            inner: Arc::new(inner),
        }
    }

    pub(crate) fn options(&self) -> &HttpOptions {
        &self.inner.options
    }
}

impl PageHandler for StatusPagesHandler {
    fn handle(&self, request: HttpRequest) -> HttpResponseFuture {
        let inner = Arc::clone(&self.inner);
        Box::pin(async move { inner.check_access_and_route(&request).await })
    }
}

impl StatusPagesRouter {
    async fn check_access_and_route(&self, request: &HttpRequest) -> HttpResponse {
        if self.kind != HttpPortKind::Client {
            return self.route(request).await;
        }
        if let Err(refusal) = access::check_host(&self.options.host_whitelist, request) {
            return refusal;
        }
        let mut reply = if request.method == "OPTIONS" {
            http_responses::empty(200)
        } else {
            self.route(request).await
        };
        reply
            .headers
            .extend(access::cors_headers(&self.options.cors, request));
        reply
    }

    async fn route(&self, request: &HttpRequest) -> HttpResponse {
        let path = request.path.as_str();
        if let Some(redirect) = http_responses::redirect_to_clean_path(request) {
            return redirect;
        }
        if !request.matches_route(self.kind.routes()) {
            return http_responses::not_found();
        }
        let checks = HealthCheckGroup::from_path(path);
        let known = match path {
            "/metrics" => {
                let page = http_responses::ok(metrics::CONTENT_TYPE, self.metrics.render());
                return gzip::compress_if_accepted(request, page);
            }
            "/health" | "/version" | "/debug/vars" => true,
            _ if self.options.serves_profiles && path.starts_with("/debug/") => {
                return profiles::handle_pprof_request(request).await;
            }
            _ => checks.is_some(),
        };
        if !known {
            return http_responses::not_found();
        }
        if request.method != "GET" {
            return http_responses::method_not_allowed("GET");
        }
        match (path, checks) {
            ("/version", _) => http_responses::ok("application/json", self.version_json()),
            ("/debug/vars", _) => http_responses::ok(
                "application/json; charset=utf-8",
                self.debug_vars_json().await,
            ),
            (_, Some(checks)) => {
                checks::handle_livez_or_readyz(&*self.health, &self.metrics, checks, &request.query)
                    .await
            }
            _ => health::handle_health_request(&*self.health, &self.metrics, &request.query).await,
        }
    }

    fn version_json(&self) -> String {
        let cluster = self.health.cluster_version();
        let storage = self.health.storage_version();
        format!(
            r#"{{"etcdserver":{},"etcdcluster":{},"storage":{},"kvorum":{}}}"#,
            http_responses::json_string(self.options.server_version),
            http_responses::json_string(cluster.as_deref().unwrap_or("not_decided")),
            http_responses::json_string(storage.as_deref().unwrap_or("unknown")),
            http_responses::json_string(self.options.kvorum_version),
        )
    }

    async fn debug_vars_json(&self) -> String {
        let (reply, raft_status) = tokio::sync::oneshot::channel();
        self.health.report_raft_status(reply);
        let raft_status = raft_status.await;
        let arguments: Vec<String> = profiles::command_line()
            .iter()
            .map(|argument| http_responses::json_string(argument))
            .collect();
        let limit = metrics::descriptor_limit().unwrap_or(0);
        format!(
            "{{\n\"cmdline\": [{}],\n\"file_descriptor_limit\": {limit},\n\"memstats\": {{}},\n\"raft.status\": {}\n}}\n",
            arguments.join(","),
            raft_status.as_deref().unwrap_or("null"),
        )
    }
}
