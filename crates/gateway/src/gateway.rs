//! Answers a request by calling the service behind its path.

use std::time::Instant;

use kvorum_transport::{AnswerBody, CallContext, Caller, MethodKind, Status, websocket};
use kvorum_transport::{HttpAnswer, HttpBody, HttpRequest, HttpResponse};

use crate::requests::{Carrier, Limits, Requests};
use crate::schema::Route;
use crate::{headers, paths, responses, stream};

/// Answers the requests under `/v3/`.
#[derive(Clone)]
pub struct Gateway {
    caller: Caller,
    limits: Limits,
}

impl Gateway {
    /// A gateway to the services of `caller`. Its size limits follow from `--max-request-bytes`.
    #[must_use]
    pub fn new(caller: Caller, request_bytes_max: usize) -> Self {
        Self {
            caller,
            limits: Limits::new(request_bytes_max),
        }
    }

    /// Whether a path belongs to the gateway.
    #[must_use]
    pub fn serves(path: &str) -> bool {
        paths::is_gateway_path(path)
    }

    /// Answers a request. Dropping the future or the response body cancels the call.
    pub async fn answer(&self, request: &HttpRequest, body: HttpBody) -> HttpAnswer {
        if websocket::is_requested(request) {
            return self.upgrade(request);
        }
        let response = match (paths::resolve(request), headers::context(request, None)) {
            (Ok(route), Ok(context)) => {
                let answer = self.call(route, context, body, Carrier::Http).await;
                return answer.unwrap_or_else(|status| responses::error(&status).into());
            }
            (Err(response), _) => response,
            (_, Err(status)) => responses::error(&status),
        };
        self.answer_without_call(response, body).await
    }

    /// Returns `response` after discarding the request body, which keeps the connection usable.
    pub async fn answer_without_call(&self, response: HttpResponse, body: HttpBody) -> HttpAnswer {
        self.limits.discard(body).await;
        response.into()
    }

    /// Errors are sent after the upgrade, because browsers hide the response to a failed handshake.
    fn upgrade(&self, request: &HttpRequest) -> HttpAnswer {
        let bearer = headers::subprotocol_token(request);
        let context = headers::context(request, headers::cookie_token(request).or(bearer));
        let (route, gateway) = (paths::route(&request.path), self.clone());
        let respond = move |body| async move {
            let call = async {
                gateway
                    .call(route?, context?, body, Carrier::WebSocket)
                    .await
            };
            match call.await {
                Ok(answer) => answer.body,
                Err(status) => AnswerBody::Whole(responses::error(&status).body),
            }
        };
        let mut answer = websocket::accept(request, self.limits.json_bytes_max, respond);
        if bearer.is_some() {
            answer
                .headers
                .push(("Sec-WebSocket-Protocol", headers::BEARER.to_owned()));
        }
        answer
    }

    async fn call(
        &self,
        route: &'static Route,
        context: CallContext,
        body: HttpBody,
        protocol: Carrier,
    ) -> Result<HttpAnswer, Status> {
        let requests = Requests::new(body, protocol, route.request, self.limits);
        if route.kind == MethodKind::Bidi {
            let call = self.caller.open(route.method, context)?;
            return Ok(stream::respond(route, call, Some(requests)).await);
        }
        let request = requests.single().await?;
        // The client considers an expired call failed, so it must not run.
        if context
            .deadline
            .is_some_and(|deadline| deadline <= Instant::now())
        {
            return Err(Status::deadline_exceeded());
        }
        if route.kind == MethodKind::Unary {
            let reply = self.caller.call_lazily(route.method, context, request);
            return responses::unary(route.response, reply.await?);
        }
        let mut call = self.caller.open(route.method, context)?;
        call.send(request);
        Ok(stream::respond(route, call, None).await)
    }
}
