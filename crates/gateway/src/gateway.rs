//! Answers a JSON request by calling the gRPC method behind its path.

use std::sync::Arc;
use std::time::Instant;

use kvorum_transport::{
    CallContext, InProcessCaller, MethodKind, OutgoingHttpBody, Status, websocket,
};
use kvorum_transport::{HttpBody, HttpRequest, HttpResponse, StreamingHttpResponse};

use crate::requests::{JsonRequestLimits, JsonRequestReader, RequestProtocol};
use crate::schema::Route;
use crate::{headers, paths, responses, stream};

/// Answers the JSON requests under `/v3/`.
#[derive(Clone)]
pub struct JsonGateway {
    caller: InProcessCaller,
    limits: JsonRequestLimits,
}

impl JsonGateway {
    /// A gateway to the services of `caller`. Its size limits follow from `--max-request-bytes`.
    #[must_use]
    pub fn new(caller: InProcessCaller, request_bytes_max: usize) -> Self {
        Self {
            caller,
            limits: JsonRequestLimits::new(request_bytes_max),
        }
    }

    /// Whether an HTTP path belongs to the JSON gateway.
    #[must_use]
    pub fn serves_path(path: &str) -> bool {
        let path = path.trim_start_matches('/');
        path.starts_with("v3/") || path.starts_with("v3beta/") || path == "v3"
    }

    /// Every path of the gateway, with the gRPC method that it calls; `None` for a file.
    pub fn routes() -> impl Iterator<Item = (&'static str, Option<&'static str>)> {
        let files = paths::OPENAPI_FILES.map(|(path, _)| (path, None));
        let calls = Route::paths_and_methods().map(|(path, method)| (path, Some(method)));
        calls.chain(files)
    }

    /// Whether the response to a call of this path may take forever.
    #[must_use]
    pub fn may_wait_forever(path: &str) -> bool {
        paths::find_route(path).is_ok_and(|it| it.waits_for_other_clients() || it.is_watch())
    }

    /// Answers a JSON gateway request. Dropping the future or the response body cancels the call.
    pub async fn handle_request(
        &self,
        request: &HttpRequest,
        body: HttpBody,
    ) -> StreamingHttpResponse {
        if websocket::is_upgrade_request(request) {
            return self.upgrade_to_websocket(request);
        }
        let response = match (
            paths::route_or_direct_response(request),
            headers::call_context(request, None),
        ) {
            (Ok(route), Ok(context)) => {
                // A client that has left must not get a lock.
                if route.waits_for_other_clients() {
                    request.half_close.cancel_at_end_of_input();
                }
                let answer = self
                    .call_service(route, context, body, RequestProtocol::Http)
                    .await;
                if route.is_watch() {
                    request.half_close.cancel_at_end_of_input();
                }
                return answer.unwrap_or_else(|status| responses::error(&status).into());
            }
            (Err(response), _) => response,
            (_, Err(status)) => responses::error(&status),
        };
        self.discard_body_and_respond(response, body).await
    }

    /// Returns `response` after discarding the request body, which keeps the connection usable.
    pub async fn discard_body_and_respond(
        &self,
        response: HttpResponse,
        body: HttpBody,
    ) -> StreamingHttpResponse {
        self.limits.discard_body(body).await;
        response.into()
    }

    /// Errors are sent after the WebSocket upgrade, because browsers hide the response to a failed handshake.
    fn upgrade_to_websocket(&self, request: &HttpRequest) -> StreamingHttpResponse {
        let bearer = headers::subprotocol_token(request);
        let context = headers::call_context(request, headers::cookie_token(request).or(bearer));
        let (route, gateway) = (paths::find_route(&request.path), self.clone());
        let respond = move |body| async move {
            let call = async {
                gateway
                    .call_service(route?, context?, body, RequestProtocol::WebSocket)
                    .await
            };
            match call.await {
                Ok(answer) => answer.body,
                Err(status) => OutgoingHttpBody::Whole(responses::error(&status).body),
            }
        };
        let mut answer = websocket::accept_upgrade(request, self.limits.json_bytes_max, respond);
        if bearer.is_some() {
            answer
                .headers
                .push(("Sec-WebSocket-Protocol", headers::BEARER.to_owned()));
        }
        answer
    }

    async fn call_service(
        &self,
        route: &'static Route,
        context: CallContext,
        body: HttpBody,
        protocol: RequestProtocol,
    ) -> Result<StreamingHttpResponse, Status> {
        let requests = JsonRequestReader::new(body, protocol, route.request, self.limits);
        if route.kind == MethodKind::Bidi {
            let call = self.caller.open_stream(route.method, context)?;
            return Ok(stream::streaming_response(route, call, Some(requests)).await);
        }
        let request = requests.read_single_request().await?;
        // The client considers an expired call failed, so it must not run.
        if context
            .deadline
            .is_some_and(|deadline| deadline <= Instant::now())
        {
            return Err(Status::deadline_exceeded());
        }
        if route.kind == MethodKind::Unary {
            let peer = Arc::clone(&context.peer);
            let reply = self
                .caller
                .call_lazily(route.method, context, request)
                .await?;
            let (reply, memory) = self.caller.memory_to_convert(reply, &peer).await;
            return responses::unary_response(route.response, reply, memory);
        }
        let mut call = self.caller.open_stream(route.method, context)?;
        call.send(request);
        Ok(stream::streaming_response(route, call, None).await)
    }
}
