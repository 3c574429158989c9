//! The HTTP client for S3 and its credential services. It dials and verifies certificates as the rest of Kvorum does.

use std::error::Error;
use std::time::Duration;

use async_trait::async_trait;
use futures_util::stream::try_unfold;
use http::header::{AUTHORIZATION, CONTENT_RANGE, HOST, LOCATION, USER_AGENT};
use http::{HeaderValue, Response, StatusCode};
use http_body_util::{BodyExt as _, StreamBody};
use hyper::body::Incoming;
use kvorum_net::dial::ProxySetting;
use kvorum_net::handshake::{Connector, Protocols, Trust};
use kvorum_threads::Mutex;
use object_store::client::{
    HttpClient, HttpConnector, HttpError, HttpErrorKind, HttpRequest, HttpResponse,
    HttpResponseBody, HttpService,
};
use object_store::{ClientConfigKey as Key, ClientOptions};
use tokio::time::{Instant, timeout};
use url::{Position, Url};

use super::connections::{ConnectionPool, connection_error, request_error};
use crate::failure::OTHER_REGION;

/// An older connection is not used again, because a firewall may have forgotten it.
const IDLE_TIMEOUT: Duration = Duration::from_secs(90);
/// Stops a loop of redirects.
const REDIRECTS_MAX: usize = 10;
/// These do not follow a redirect to another server.
const SECRET_HEADERS: [&str; 5] = [
    "authorization",
    "x-amz-s3session-token",
    "x-amz-security-token",
    "x-amz-server-side-encryption-customer-key",
    "x-aws-ec2-metadata-token",
];

#[derive(Clone, Debug)]
pub(super) struct VerifyingConnector(pub(super) Trust);

impl HttpConnector for VerifyingConnector {
    fn connect(&self, options: &ClientOptions) -> object_store::Result<HttpClient> {
        let (client, store) = (self.build(options).map(HttpClient::new), "S3");
        client.map_err(|source| object_store::Error::Generic { store, source })
    }
}

impl VerifyingConnector {
    fn build(
        &self,
        options: &ClientOptions,
    ) -> Result<DialingClient, Box<dyn Error + Send + Sync>> {
        let get = |key| options.get_config_value(&key);
        let is_on = |key| get(key).is_some_and(|it| super::settings::is_true(&it));
        let duration = |key, default| {
            get(key).map_or(Ok(default), |it| {
                kvorum_go::parse_duration(it.replace(' ', ""))
            })
        };
        let trust = match is_on(Key::AllowInvalidCertificates) {
            true => Trust::everyone(),
            false => self.0.clone(),
        };
        let proxy = get(Key::ProxyUrl).map(|url| ProxySetting {
            variable: "AWS_PROXY_URL",
            url: url.into(),
            no_proxy: get(Key::ProxyExcludes).unwrap_or_default(),
        });
        Ok(DialingClient {
            pool: ConnectionPool {
                tls: Connector::new(Protocols::default(), trust, None)?,
                proxy,
                connect_timeout: duration(Key::ConnectTimeout, Duration::MAX)?,
                idle_timeout: duration(Key::PoolIdleTimeout, IDLE_TIMEOUT)?,
                connections: Mutex::default(),
            },
            user_agent: get(Key::UserAgent).as_deref().unwrap_or("kvorum").parse()?,
            allows_http: is_on(Key::AllowHttp),
            request_timeout: duration(Key::Timeout, Duration::MAX)?,
            read_timeout: duration(Key::ReadTimeout, Duration::MAX)?,
        })
    }
}

#[derive(Debug)]
struct DialingClient {
    pool: ConnectionPool,
    user_agent: HeaderValue,
    allows_http: bool,
    /// Until the end of the response's body.
    request_timeout: Duration,
    /// For the response's headers, and for each chunk of its body.
    read_timeout: Duration,
}

#[async_trait]
impl HttpService for DialingClient {
    async fn call(&self, request: HttpRequest) -> Result<HttpResponse, HttpError> {
        let (started, total, each) = (Instant::now(), self.request_timeout, self.read_timeout);
        let time_left = move || total.saturating_sub(started.elapsed()).min(each);
        let timed_out = |_| request_error(HttpErrorKind::Timeout, "operation timed out");
        let response = timeout(time_left(), self.follow_redirects(request)).await;
        let (mut head, body) = response.map_err(timed_out)??.into_parts();
        // rclone sends a range with the wrong status. The caller compares the range with the one it has asked for.
        if head.status == StatusCode::OK && head.headers.contains_key(CONTENT_RANGE) {
            head.status = StatusCode::PARTIAL_CONTENT;
        }
        let frames = try_unfold(body, move |mut body: Incoming| async move {
            let frame = timeout(time_left(), body.frame())
                .await
                .map_err(timed_out)?;
            let frame = frame
                .transpose()
                .map_err(|error| connection_error(&error))?;
            Ok::<_, HttpError>(frame.map(|frame| (frame, body)))
        });
        Ok(Response::from_parts(
            head,
            HttpResponseBody::new(StreamBody::new(frames)),
        ))
    }
}

impl DialingClient {
    /// Some gateways redirect reads to the server that has the object.
    async fn follow_redirects(
        &self,
        mut request: HttpRequest,
    ) -> Result<Response<Incoming>, HttpError> {
        let mut url = Url::parse(&request.uri().to_string()).map_err(invalid)?;
        for _ in 0..=REDIRECTS_MAX {
            let response = self.send(&url, request.clone()).await?;
            if let Some(region) = find_other_region(&request, &response) {
                let text = format!("{OTHER_REGION} {region}; set AWS_REGION={region}");
                return Err(invalid(text));
            }
            let follows = response.status().is_redirection() && request.method().is_safe();
            let location = response.headers().get(LOCATION).filter(|_| follows);
            let Some(next) = location.and_then(|it| url.join(it.to_str().ok()?).ok()) else {
                return Ok(response);
            };
            if next.origin() != url.origin() {
                for name in SECRET_HEADERS {
                    request.headers_mut().remove(name);
                }
            }
            url = next;
        }
        Err(invalid("too many redirects"))
    }

    async fn send(
        &self,
        url: &Url,
        mut request: HttpRequest,
    ) -> Result<Response<Incoming>, HttpError> {
        if !matches!(
            (url.scheme(), self.allows_http),
            ("https", _) | ("http", true)
        ) {
            return Err(invalid("the URL must start with https://"));
        }
        // The signature covers the host and the path as `Url` writes them.
        let host = &url[Position::BeforeHost..Position::AfterPort];
        let path = &url[Position::BeforePath..Position::AfterQuery];
        *request.uri_mut() = path.parse::<http::Uri>().map_err(invalid)?;
        let headers = request.headers_mut();
        headers.insert(HOST, HeaderValue::from_str(host).map_err(invalid)?);
        headers.insert(USER_AGENT, self.user_agent.clone());
        self.pool.send(url, request).await
    }
}

/// The bucket's region, if the request was turned away and was signed for another one.
fn find_other_region<'a, T>(request: &HttpRequest, response: &'a Response<T>) -> Option<&'a str> {
    let status = response.status();
    let region = response
        .headers()
        .get("x-amz-bucket-region")?
        .to_str()
        .ok()?;
    let signature = request.headers().get(AUTHORIZATION)?.to_str().ok()?;
    let is_turned_away = status.is_redirection() || status == StatusCode::BAD_REQUEST;
    let is_other = !region.is_empty() && !signature.contains(&format!("/{region}/"));
    (is_turned_away && is_other).then_some(region)
}

fn invalid(cause: impl Into<Box<dyn Error + Send + Sync>>) -> HttpError {
    HttpError::new_boxed(HttpErrorKind::InvalidRequest, cause.into())
}
