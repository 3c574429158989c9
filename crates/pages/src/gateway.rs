//! Decides which requests reach the JSON gateway.

use std::sync::Arc;

use kvorum_gateway::JsonGateway;
use kvorum_runtime::MemberHandle;
use kvorum_transport::http_responses;
use kvorum_transport::{HttpBody, HttpHandler, HttpRequest, HttpResponse, StreamingResponseFuture};

use crate::{StatusPagesHandler, access};

/// Source: v3.7.1 `server/embed/serve.go`, `accessController.ServeHTTP`.
const COMMON_NAME_IGNORED: &str = "CommonName of client sending a request against gateway will be ignored and not used as expected";

/// The HTTP handler of a client port that serves the JSON gateway as well as the status pages.
pub struct GatewayHttpHandler {
    /// Handles requests that are not for the JSON gateway.
    pub pages: StatusPagesHandler,
    /// Handles requests under `/v3/`.
    pub gateway: Arc<JsonGateway>,
    /// The member, used to check whether authentication is enabled.
    pub member: MemberHandle,
    /// Whether client certificates are required (`--client-cert-auth`).
    pub client_cert_auth: bool,
}

impl GatewayHttpHandler {
    fn check_request_allowed(&self, request: &HttpRequest) -> Result<(), HttpResponse> {
        access::check_host(&self.pages.options().host_whitelist, request)?;
        // Over gRPC this certificate would name a user. Tell the client that the JSON gateway ignores that
        // name.
        let name = request.peer.certificate_name.as_deref().unwrap_or("");
        if self.client_cert_auth && !name.is_empty() && self.member.is_auth_enabled() {
            return Err(http_responses::error(400, COMMON_NAME_IGNORED));
        }
        Ok(())
    }
}

impl HttpHandler for GatewayHttpHandler {
    fn handle_with_body(&self, request: HttpRequest, body: HttpBody) -> StreamingResponseFuture {
        if request.method == "OPTIONS" || !JsonGateway::serves_path(&request.path) {
            return self.pages.handle_with_body(request, body);
        }
        let gateway = Arc::clone(&self.gateway);
        if let Err(refusal) = self.check_request_allowed(&request) {
            return Box::pin(async move { gateway.discard_body_and_respond(refusal, body).await });
        }
        let cors = access::cors_headers(&self.pages.options().cors, &request);
        Box::pin(async move {
            let mut response = gateway.handle_request(&request, body).await;
            response.headers.extend(cors);
            response
        })
    }
}
