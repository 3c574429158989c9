//! Health and metrics pages of the gRPC proxy.

use std::sync::Arc;
use std::time::Duration;

use kvorum_metrics::CONTENT_TYPE;
use kvorum_proto::etcdserverpb::RangeRequest;
use kvorum_transport::{HttpHandler, HttpReply, HttpRequest, HttpResponse, Status, answers};

use crate::upstream::{Caller, Cluster};

const HEALTH_TIMEOUT: Duration = Duration::from_secs(1);

pub(crate) struct Pages(pub(crate) Arc<Cluster>);

impl HttpHandler for Pages {
    fn handle(&self, request: HttpRequest) -> HttpReply {
        let cluster = Arc::clone(&self.0);
        Box::pin(async move {
            match request.path.as_str() {
                "/health" | "/proxy/health" => health(&cluster).await,
                "/proxy/metrics" => answers::ok(CONTENT_TYPE, cluster.metrics.render()),
                "/metrics" => match kvorum_client::fetch_page(&cluster.config, "/metrics").await {
                    Ok(page) => answers::ok(CONTENT_TYPE, page),
                    Err(error) => answers::error(502, &error.to_string()),
                },
                _ => answers::not_found(),
            }
        })
    }
}

async fn health(cluster: &Cluster) -> HttpResponse {
    let range = RangeRequest {
        key: "a".into(),
        ..Default::default()
    };
    let read = tokio::time::timeout(
        HEALTH_TIMEOUT,
        cluster.check_read(&Caller::default(), range),
    )
    .await;
    match read.unwrap_or(Err(Status::deadline_exceeded())) {
        Err(error)
            if !matches!(
                error.message(),
                "etcdserver: user name is empty" | "etcdserver: permission denied"
            ) =>
        {
            let reason = answers::json_string(&format!("GET ERROR:{}", error.message()));
            answers::error(503, &format!(r#"{{"health":"false","reason":{reason}}}"#))
        }
        _ => answers::text(r#"{"health":"true","reason":""}"#),
    }
}
