//! Decides which requests reach the JSON gateway.

use std::sync::Arc;

use kvorum_gateway::Gateway;
use kvorum_runtime::Member;
use kvorum_transport::{HttpBody, HttpExchange, HttpHandler, HttpReply, HttpRequest, HttpResponse};
use kvorum_transport::{answers, websocket};

use super::{HttpPort, access};

/// Source: v3.7.1 `server/embed/serve.go`, `accessController.ServeHTTP`.
const COMMON_NAME_IGNORED: &str = "CommonName of client sending a request against gateway will be ignored and not used as expected";

/// A client port with the JSON gateway.
pub struct GatewayPort {
    /// Handles all other requests.
    pub pages: HttpPort,
    /// Handles requests under `/v3/`.
    pub gateway: Arc<Gateway>,
    /// Knows whether authentication is on.
    pub member: Member,
    /// `--client-cert-auth`.
    pub client_cert_auth: bool,
}

impl GatewayPort {
    fn admit(&self, request: &HttpRequest) -> Result<(), HttpResponse> {
        let options = self.pages.options();
        access::check_host(&options.host_whitelist, request)?;
        if websocket::is_requested(request) {
            access::check_websocket_origin(&options.cors, request)?;
        }
        // Over gRPC this certificate would name a user. Tell the client that it does not here.
        let name = request.peer.certificate_name.as_deref().unwrap_or("");
        if self.client_cert_auth && !name.is_empty() && self.member.is_auth_enabled() {
            return Err(answers::error(400, COMMON_NAME_IGNORED));
        }
        Ok(())
    }
}

impl HttpHandler for GatewayPort {
    fn handle(&self, request: HttpRequest) -> HttpReply {
        self.pages.handle(request)
    }

    fn exchange(&self, request: HttpRequest, body: HttpBody) -> HttpExchange {
        if request.method == "OPTIONS" || !Gateway::serves(&request.path) {
            return self.pages.exchange(request, body);
        }
        let gateway = Arc::clone(&self.gateway);
        if let Err(refusal) = self.admit(&request) {
            return Box::pin(async move { gateway.answer_without_call(refusal, body).await });
        }
        let cors = access::cors_headers(&self.pages.options().cors, &request);
        Box::pin(async move {
            let mut response = gateway.answer(&request, body).await;
            response.headers.extend(cors);
            response
        })
    }
}
