//! Health and metrics pages of the gRPC proxy.

use std::sync::Arc;
use std::time::Duration;

use kvorum_metrics::CONTENT_TYPE;
use kvorum_pages::{cors_headers, handle_pprof_request};
use kvorum_proto::etcdserverpb::RangeRequest;
use kvorum_transport::{
    HttpRequest, HttpResponse, HttpResponseFuture, PageHandler, Status, http_responses,
};
use tokio::task::JoinSet;

use crate::upstream::{ForwardedHeaders, UpstreamCluster};
use crate::watch::SharedWatches;

const HEALTH_TIMEOUT: Duration = Duration::from_secs(1);
/// How long `/metrics` waits for an endpoint before it also asks the next one.
const METRICS_HEAD_START: Duration = Duration::from_secs(1);

/// The HTTP paths of the gRPC proxy. No other path is served.
pub const ROUTES: &[&str] = &[
    "/health",
    "/metrics",
    "/proxy/health",
    "/proxy/metrics",
    "/debug/pprof*",
];

pub(crate) struct ProxyHttpHandler {
    pub(crate) cluster: Arc<UpstreamCluster>,
    pub(crate) watches: Arc<SharedWatches>,
    pub(crate) serves_profiles: bool,
}

impl ProxyHttpHandler {
    /// Updates the gauge of coalesced watchers. Keeps the previous value while a shared watch is being
    /// opened.
    fn update_coalesced_watchers_gauge(&self) {
        if let Ok(watches) = self.watches.try_lock() {
            let joined = watches
                .values()
                .map(|feed| feed.receiver_count().saturating_sub(1));
            self.cluster
                .metrics
                .proxy_watchers
                .set(joined.sum::<usize>() as f64);
        }
    }
}

impl PageHandler for ProxyHttpHandler {
    fn handle(&self, request: HttpRequest) -> HttpResponseFuture {
        let redirect = http_responses::redirect_to_clean_path(&request);
        if redirect.is_some() || !request.matches_route(ROUTES) {
            return Box::pin(async { redirect.unwrap_or_else(http_responses::not_found) });
        }
        if request.path.starts_with("/debug/pprof") {
            return Box::pin(serve_profile(request, self.serves_profiles));
        }
        self.update_coalesced_watchers_gauge();
        let cluster = Arc::clone(&self.cluster);
        Box::pin(async move {
            match request.path.as_str() {
                "/health" | "/proxy/health" => check_cluster_health(&cluster).await,
                "/proxy/metrics" => http_responses::ok(CONTENT_TYPE, cluster.metrics.render()),
                "/metrics" => fetch_member_metrics(&cluster.config()).await,
                _ => http_responses::not_found(),
            }
        })
    }
}

/// Returns the page of the first endpoint that responds. Endpoints are asked in order, so that consecutive
/// scrapes see the counters of one member.
async fn fetch_member_metrics(config: &kvorum_client::Config) -> HttpResponse {
    let mut endpoints = config.endpoints.iter();
    let mut fetches = JoinSet::new();
    let mut errors = Vec::new();
    loop {
        if let Some(endpoint) = endpoints.next() {
            let single = kvorum_client::Config {
                endpoints: vec![endpoint.clone()],
                ..config.clone()
            };
            // As in etcd, the proxy variables apply only to gRPC calls.
            fetches.spawn(
                async move { kvorum_client::fetch_page_directly(&single, "/metrics").await },
            );
        }
        match tokio::time::timeout(METRICS_HEAD_START, fetches.join_next()).await {
            Ok(Some(Ok(Ok(page)))) => return http_responses::ok(CONTENT_TYPE, page),
            Ok(Some(Ok(Err(error)))) => errors.push(error.to_string()),
            Ok(None) => return http_responses::error(502, &errors.join("; ")),
            Ok(Some(Err(_))) | Err(_) => {}
        }
    }
}

async fn check_cluster_health(cluster: &UpstreamCluster) -> HttpResponse {
    let range = RangeRequest::for_key("a".into());
    let read = tokio::time::timeout(
        HEALTH_TIMEOUT,
        cluster.check_read_permission_and_get_header(&ForwardedHeaders::default(), range),
    )
    .await;
    match read.unwrap_or(Err(Status::deadline_exceeded())) {
        Err(error)
            if !matches!(
                error.message(),
                "etcdserver: user name is empty" | "etcdserver: permission denied"
            ) =>
        {
            let reason = http_responses::json_string(&format!("GET ERROR:{}", error.message()));
            http_responses::error(503, &format!(r#"{{"health":"false","reason":{reason}}}"#))
        }
        _ => http_responses::ok_text(r#"{"health":"true","reason":""}"#),
    }
}

async fn serve_profile(request: HttpRequest, is_enabled: bool) -> HttpResponse {
    let mut response = match request.method.as_str() {
        "OPTIONS" => http_responses::empty(200),
        _ if is_enabled => handle_pprof_request(&request).await,
        _ => http_responses::not_found(),
    };
    // The gRPC proxy has no `--cors`.
    response.headers.extend(cors_headers(&[], &request));
    response
}
