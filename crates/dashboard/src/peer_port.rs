//! Serves this member's reports to its peers' dashboards.

use std::sync::Arc;

use kvorum_proto::ids::ClusterId;
use kvorum_transport::{HttpBody, HttpExchange, HttpHandler, HttpReply, HttpRequest, answers};

use crate::health::Health;
use crate::health::report::LIVE_PATH;

pub(crate) struct PeerPort {
    pub(crate) health: Arc<Health>,
    pub(crate) cluster: ClusterId,
    pub(crate) others: Arc<dyn HttpHandler>,
}

impl HttpHandler for PeerPort {
    fn handle(&self, request: HttpRequest) -> HttpReply {
        self.others.handle(request)
    }

    fn exchange(&self, request: HttpRequest, body: HttpBody) -> HttpExchange {
        if request.method != "GET" || !request.path.starts_with(LIVE_PATH) {
            return self.others.exchange(request, body);
        }
        let (health, cluster) = (Arc::clone(&self.health), self.cluster.to_string());
        Box::pin(async move {
            if request.header("x-etcd-cluster-id") != Some(cluster.as_str()) {
                return answers::error(412, "cluster ID mismatch").into();
            }
            let report = health.report(&request.path).await;
            report
                .map_or_else(answers::not_found, |json| {
                    answers::ok("application/json", json)
                })
                .into()
        })
    }
}
