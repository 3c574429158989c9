//! Serves this member's reports to its peers' dashboards.

use std::sync::Arc;

use kvorum_proto::ids::ClusterId;
use kvorum_transport::{
    HttpBody, HttpHandler, HttpRequest, HttpResponseFuture, StreamingResponseFuture, http_responses,
};

use crate::health::ClusterHealthMonitor;
use crate::health::report::LIVE_PATH;

pub(crate) struct PeerReportHandler {
    pub(crate) health: Arc<ClusterHealthMonitor>,
    pub(crate) cluster: ClusterId,
    pub(crate) fallback: Arc<dyn HttpHandler>,
}

impl HttpHandler for PeerReportHandler {
    fn handle(&self, request: HttpRequest) -> HttpResponseFuture {
        self.fallback.handle(request)
    }

    fn handle_with_body(&self, request: HttpRequest, body: HttpBody) -> StreamingResponseFuture {
        if request.method != "GET" || !request.path.starts_with(LIVE_PATH) {
            return self.fallback.handle_with_body(request, body);
        }
        let (health, cluster) = (Arc::clone(&self.health), self.cluster.to_string());
        Box::pin(async move {
            if request.header("x-etcd-cluster-id") != Some(cluster.as_str()) {
                return http_responses::error(412, "cluster ID mismatch").into();
            }
            let report = health.local_report_json(&request.path).await;
            report
                .map_or_else(http_responses::not_found, |json| {
                    http_responses::ok("application/json", json)
                })
                .into()
        })
    }
}
