//! Decides which requests reach the v2 API.

use std::sync::Arc;

use kvorum_transport::{HttpBody, HttpExchange, HttpHandler, HttpReply, HttpRequest};
use kvorum_v2::V2Service;

use super::{HttpOptions, access};

/// A client port with the v2 API.
pub struct V2Port {
    /// Handles requests under `/v2/`.
    pub service: Arc<V2Service>,
    /// Handles all other requests.
    pub others: Arc<dyn HttpHandler>,
    /// Has the host whitelist and the CORS origins.
    pub options: HttpOptions,
}

impl HttpHandler for V2Port {
    fn handle(&self, request: HttpRequest) -> HttpReply {
        self.others.handle(request)
    }

    fn exchange(&self, request: HttpRequest, body: HttpBody) -> HttpExchange {
        if request.method == "OPTIONS" || !V2Service::serves(&request.path) {
            return self.others.exchange(request, body);
        }
        if let Err(refusal) = access::check_host(&self.options.host_whitelist, &request) {
            return Box::pin(async move { refusal.into() });
        }
        let service = Arc::clone(&self.service);
        let cors = access::cors_headers(&self.options.cors, &request);
        Box::pin(async move {
            let mut response = service.answer(&request, body).await;
            response.headers.extend(cors);
            response
        })
    }
}
