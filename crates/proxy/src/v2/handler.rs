//! Answers the proxy's own pages and forwards all other requests to the first endpoint that responds.

use std::borrow::Cow;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use kvorum_config::V2ProxyConfig;
use kvorum_metrics::{CONTENT_TYPE, Metrics};
use kvorum_pages::{JsonGateway, check_host, cors_headers};
use kvorum_proto::grpc::PROXIED_HEADER;
use kvorum_runtime::peer::Dialer;
use kvorum_transport::{
    HttpBody, HttpHandler, HttpRequest, HttpResponse, OutgoingHttpBody, OutgoingRequest,
    StreamingHttpResponse, StreamingResponseFuture, http_responses,
};
use serde_json::json;
use tokio::sync::watch;
use tracing::warn;

use super::endpoint::MemberEndpoint;
use super::metrics::RequestMetrics;

const FORWARDED_BODY_BYTES_MAX: usize = 16 << 20;
const METHODS: [&str; 6] = ["GET", "HEAD", "PUT", "POST", "DELETE", "PATCH"];
/// `Origin` is not among them, because the proxy's own `--cors` has decided on it.
const REQUEST_HEADERS: [&str; 5] = [
    "accept",
    "authorization",
    "content-type",
    "grpc-metadata-hasleader",
    "user-agent",
];
const ENDPOINTS_PAGE: &str = "/v2/config/local/proxy";

/// The paths that the v2 proxy serves itself. It forwards all others.
pub const ROUTES: &[&str] = &["/metrics", ENDPOINTS_PAGE];

/// The longest path and query that the HTTP client can send.
const TARGET_BYTES_MAX: usize = u16::MAX as usize - 2;
const FORM: &str = "application/x-www-form-urlencoded";

pub(super) struct V2Proxy {
    pub(super) endpoints: watch::Receiver<Vec<Arc<MemberEndpoint>>>,
    pub(super) dialer: Dialer,
    pub(super) flags: V2ProxyConfig,
    pub(super) cors: Vec<String>,
    pub(super) host_whitelist: Vec<String>,
    pub(super) process_metrics: Arc<Metrics>,
    pub(super) metrics: RequestMetrics,
}

pub(super) struct V2ProxyHandler(pub(super) Arc<V2Proxy>);

impl HttpHandler for V2ProxyHandler {
    fn handle_with_body(&self, request: HttpRequest, body: HttpBody) -> StreamingResponseFuture {
        let proxy = Arc::clone(&self.0);
        Box::pin(async move {
            if proxy.flags.is_read_only() && request.method != "GET" {
                return http_responses::empty(501).into();
            }
            if let Err(refusal) = check_host(&proxy.host_whitelist, &request) {
                return refusal.into();
            }
            let mut response = if request.method == "OPTIONS" {
                http_responses::empty(200).into()
            } else if let Some(page) = proxy.serve_metrics_or_endpoints_page(&request) {
                page.into()
            } else {
                proxy.forward(&request, body).await
            };
            response.headers.extend(cors_headers(&proxy.cors, &request));
            response
        })
    }
}

impl V2Proxy {
    fn available_endpoints(&self) -> Vec<Arc<MemberEndpoint>> {
        let failure_wait = Duration::from_millis(self.flags.failure_wait_ms);
        let mut endpoints = self.endpoints.borrow().clone();
        endpoints.retain(|endpoint| !endpoint.has_failed_within(failure_wait));
        endpoints
    }

    fn serve_metrics_or_endpoints_page(&self, request: &HttpRequest) -> Option<HttpResponse> {
        if !request.matches_route(ROUTES) {
            return None;
        }
        Some(match &*request.path {
            "/metrics" => http_responses::ok(
                CONTENT_TYPE,
                self.metrics.render() + &self.process_metrics.render(),
            ),
            ENDPOINTS_PAGE if request.method != "GET" => http_responses::method_not_allowed("GET"),
            ENDPOINTS_PAGE => {
                let endpoints = self.available_endpoints();
                let urls: Vec<_> = endpoints.iter().map(|endpoint| &endpoint.url).collect();
                http_responses::ok_text(format!("{}\n", json!({ "endpoints": urls })))
            }
            _ => return None,
        })
    }

    async fn forward(&self, request: &HttpRequest, body: HttpBody) -> StreamingHttpResponse {
        let Some(method) = METHODS.into_iter().find(|method| *method == request.method) else {
            return http_responses::method_not_allowed(&METHODS.join(",")).into();
        };
        let started = Instant::now();
        self.metrics.count_received(method);
        let body = match body.read_to_end(FORWARDED_BODY_BYTES_MAX).await {
            Ok(body) => body,
            Err(error) => {
                return error_response(400, &format!("failed to read request body: {error}"));
            }
        };
        if may_wait_forever(request) {
            request.half_close.cancel_at_end_of_input();
        }
        let Some((request, body)) = shorten_target(request, body) else {
            let text = format!("the URL is longer than {TARGET_BYTES_MAX} bytes");
            return error_response(414, &text);
        };
        let mut attempts = 0;
        for endpoint in self.available_endpoints() {
            attempts += 1;
            let connected = endpoint
                .reuse_or_open_connection(&self.dialer, &self.flags)
                .await;
            // Retry on another endpoint only for reads and failed connects: a write that was sent may have
            // been executed.
            let may_retry = connected.is_err() || matches!(method, "GET" | "HEAD");
            let outgoing = outgoing_request(method, &request, body.clone());
            let exchange = async {
                Arc::clone(&endpoint)
                    .forward_request_to_member(connected?, outgoing, &self.flags)
                    .await
            };
            match exchange.await {
                Ok(response) => {
                    self.metrics
                        .count_handled(method, response.status, started.elapsed());
                    return response;
                }
                Err(error) => warn!(endpoint = endpoint.url, %error, "marked endpoint unavailable"),
            }
            endpoint.mark_failed();
            self.metrics.count_dropped(method, "failed_sending_request");
            if !may_retry {
                break;
            }
        }
        if attempts == 0 {
            self.metrics.count_dropped(method, "zero_endpoints");
            return error_response(503, "zero endpoints currently available");
        }
        self.metrics
            .count_dropped(method, "failed_getting_response");
        error_response(
            502,
            &format!("unable to get response from {attempts} endpoint(s)"),
        )
    }
}

/// Whether the request may be a watch, a lock or a profile. Erring towards yes only drops a half-closed request.
fn may_wait_forever(request: &HttpRequest) -> bool {
    let mut parameters = request.query.split('&');
    parameters.any(|it| it.starts_with("wait=t") || it.starts_with("wait=T") || it == "wait=1")
        || request.path == "/debug/pprof/profile"
        || JsonGateway::may_wait_forever(&request.path)
}

/// Moves a query that is too long to forward into the form of a write. Returns `None` if that does not help.
fn shorten_target(request: &HttpRequest, body: Bytes) -> Option<(Cow<'_, HttpRequest>, Bytes)> {
    if request.path.len() + request.query.len() <= TARGET_BYTES_MAX {
        return Some((Cow::Borrowed(request), body));
    }
    let is_form = request
        .header("content-type")
        .is_some_and(|it| it.starts_with(FORM));
    if !matches!(request.method.as_str(), "PUT" | "POST")
        || !request.path.starts_with("/v2/keys")
        || request.path.len() > TARGET_BYTES_MAX
        || !(is_form || body.is_empty())
    {
        return None;
    }
    let mut request = request.clone();
    request
        .headers
        .insert(0, ("content-type".to_owned(), FORM.to_owned()));
    // The query goes last, because parameters in the body take precedence.
    let form = [
        &body[..],
        b"&",
        std::mem::take(&mut request.query).as_bytes(),
    ]
    .concat();
    Some((Cow::Owned(request), form.into()))
}

fn outgoing_request(method: &'static str, request: &HttpRequest, body: Bytes) -> OutgoingRequest {
    let mut headers: Vec<_> = REQUEST_HEADERS
        .iter()
        .filter_map(|name| Some((*name, request.header(name)?.to_owned())))
        .collect();
    let client = request
        .peer
        .address
        .parse()
        .map_or("unknown".to_owned(), |address: SocketAddr| {
            address.ip().to_string()
        });
    let hops: Vec<_> = request
        .header_values("x-forwarded-for")
        .chain([&*client])
        .collect();
    headers.push(("x-forwarded-for", hops.join(", ")));
    headers.push((PROXIED_HEADER, "true".to_owned()));
    let separator = if request.query.is_empty() { "" } else { "?" };
    OutgoingRequest {
        method,
        path: format!("{}{separator}{}", request.path, request.query),
        headers,
        body: OutgoingHttpBody::Whole(body),
    }
}

fn error_response(status: u16, message: &str) -> StreamingHttpResponse {
    let body = json!({ "message": format!("httpproxy: {message}") }).to_string();
    http_responses::ok("application/json", body)
        .with_status(status)
        .into()
}
