//! Checks and routes HTTP requests.
//!
//! Source: v3.7.1 `server/embed/serve.go` (`accessController`) and `server/etcdserver/api/etcdhttp`.

use std::sync::Arc;

use super::access;
use super::checks::{self, Group};
use super::facts::HealthFacts;
use super::{health, profiles};
use kvorum_metrics::{self as metrics, Metrics};
use kvorum_transport::{HttpHandler, HttpReply, HttpRequest, HttpResponse};
use kvorum_transport::{answers, gzip};

/// Determines which paths a port serves.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Paths {
    /// Everything, behind the host whitelist and with CORS headers: client ports.
    Client,
    /// Only health and metrics, without those checks: `--listen-metrics-urls`.
    Metrics,
    /// Only `/version`: `--listen-peer-urls`.
    Peers,
}

/// HTTP settings derived from the flags.
#[derive(Clone, Debug)]
pub struct HttpOptions {
    /// Allowed origins (`--cors`). An empty list or `*` allows all.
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
pub struct HttpPort {
    inner: Arc<Inner>,
}

struct Inner {
    paths: Paths,
    options: HttpOptions,
    facts: Arc<dyn HealthFacts>,
    metrics: Arc<Metrics>,
}

impl HttpPort {
    /// A handler for the ports of one kind.
    #[must_use]
    pub fn new(
        kind: Paths,
        options: HttpOptions,
        health: Arc<dyn HealthFacts>,
        metrics: Arc<Metrics>,
    ) -> Self {
        let inner = Inner {
            paths: kind,
            options,
            facts: health,
            metrics,
        };
        Self {
            inner: Arc::new(inner),
        }
    }

    pub(super) fn options(&self) -> &HttpOptions {
        &self.inner.options
    }
}

impl HttpHandler for HttpPort {
    fn handle(&self, request: HttpRequest) -> HttpReply {
        let inner = Arc::clone(&self.inner);
        Box::pin(async move { inner.answer(&request).await })
    }
}

impl Inner {
    async fn answer(&self, request: &HttpRequest) -> HttpResponse {
        if self.paths != Paths::Client {
            return self.route(request).await;
        }
        if let Err(refusal) = access::check_host(&self.options.host_whitelist, request) {
            return refusal;
        }
        let mut reply = if request.method == "OPTIONS" {
            HttpResponse {
                status: 200,
                headers: Vec::new(),
                body: bytes::Bytes::new(),
            }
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
        if self.paths == Paths::Peers && path != "/version" {
            return answers::not_found();
        }
        let checks = Group::at(path);
        let client = self.paths == Paths::Client;
        let known = match path {
            "/metrics" => {
                let page = answers::ok(metrics::CONTENT_TYPE, self.metrics.render());
                return gzip::if_accepted(request, page);
            }
            "/health" => true,
            "/version" => self.paths != Paths::Metrics,
            "/debug/vars" => client,
            _ if client && self.options.serves_profiles && path.starts_with("/debug/") => {
                return profiles::answer(request).await;
            }
            _ => checks.is_some(),
        };
        if !known {
            return answers::not_found();
        }
        if request.method != "GET" {
            return answers::method_not_allowed("GET");
        }
        match (path, checks) {
            ("/version", _) => answers::ok("application/json", self.version()),
            ("/debug/vars", _) => answers::ok("application/json; charset=utf-8", self.variables()),
            (_, Some(checks)) => {
                checks::answer(&*self.facts, &self.metrics, checks, &request.query).await
            }
            _ => health::answer(&*self.facts, &self.metrics, &request.query).await,
        }
    }

    fn version(&self) -> String {
        let cluster = self.facts.cluster_version();
        let storage = self.facts.storage_version();
        format!(
            r#"{{"etcdserver":{},"etcdcluster":{},"storage":{},"kvorum":{}}}"#,
            answers::json_string(self.options.server_version),
            answers::json_string(cluster.as_deref().unwrap_or("not_decided")),
            answers::json_string(storage.as_deref().unwrap_or("unknown")),
            answers::json_string(self.options.kvorum_version),
        )
    }

    fn variables(&self) -> String {
        let arguments: Vec<String> = std::env::args()
            .map(|argument| answers::json_string(&argument))
            .collect();
        let limit = metrics::descriptor_limit().unwrap_or(0);
        format!(
            "{{\n\"cmdline\": [{}],\n\"file_descriptor_limit\": {limit},\n\"memstats\": {{}},\n\"raft.status\": {}\n}}\n",
            arguments.join(","),
            self.facts.raft_status_json(),
        )
    }
}
