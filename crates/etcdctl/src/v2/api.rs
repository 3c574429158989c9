//! HTTP requests to the v2 API, with failover.

use std::fmt;
use std::time::Duration;

use kvorum_cli::failure::BAD_CONNECTION;
use kvorum_cli::{CommandError, ParsedArgs, go, json, print_stderr};
use kvorum_net::dial::is_dial_error;
use kvorum_proto::address::Url;
use kvorum_transport::{
    CertKeyFiles, HttpConnection, HttpDialer, OutgoingHttpBody, OutgoingRequest, TlsClient,
    TransportTlsOptions,
};
use serde_json::Value;
use tokio::time::{sleep, timeout};

use super::settings;
use super::text::{json_array_items, json_str, json_strings, plain_error, prefixed_error};

pub(super) const SERVER_ERROR: u8 = 4;
pub(super) const MEMBERS: &str = "/v2/members";
pub(super) const V2_OFF_HINT: &str = "The server does not serve the v2 API: start it with --enable-v2, or use the v3 \
                                      commands, such as `put` and `get`.";
/// How long to wait for an endpoint's first response before also trying the next one.
const PROBE_HEAD_START: Duration = Duration::from_millis(100);

pub(super) struct V2HttpClient {
    pub(super) endpoints: Vec<String>,
    dialer: HttpDialer,
    /// User name and password.
    pub(super) login: Option<(String, String)>,
    line: ParsedArgs,
}

pub(super) struct V2JsonResponse {
    pub(super) status: u16,
    pub(super) index: u64,
    /// The response's JSON body. Null if it is empty or is an error page that is not JSON.
    pub(super) body: Value,
}

/// Reasons a request got no usable response.
pub(super) enum SendError {
    /// The request did not finish within `--total-timeout`.
    DeadlineExceeded,
    /// The error of each endpoint that was tried.
    Unavailable(Vec<EndpointError>),
}

pub(super) struct EndpointError {
    pub(super) message: String,
    stage: RequestStage,
}

/// How far a failed request got.
#[derive(Clone, Copy, PartialEq)]
enum RequestStage {
    Dialing,
    Handshake,
    Sent,
}

impl V2HttpClient {
    /// Creates a v2 client and, unless `--no-sync` is set, replaces its endpoints with the cluster's client
    /// URLs.
    pub(super) async fn connect(line: &ParsedArgs) -> Result<Self, CommandError> {
        let mut api = Self::new_without_endpoint_sync(line).await?;
        if !line.bool_flag("no-sync") {
            api.replace_endpoints_with_member_urls().await?;
        }
        api.print_endpoints_if_debug();
        Ok(api)
    }

    pub(super) async fn new_without_endpoint_sync(line: &ParsedArgs) -> Result<Self, CommandError> {
        let endpoints = settings::resolve_endpoints(line).await?;
        let options = settings::tls_options(line)?;
        let pair = options
            .cert_file
            .zip(options.key_file)
            .map(|(cert, key)| CertKeyFiles { cert, key });
        Ok(Self {
            endpoints,
            dialer: HttpDialer {
                tls: TlsClient::new(TransportTlsOptions {
                    pair,
                    ca_file: options.ca_file,
                    server_name: options.server_name,
                    ..TransportTlsOptions::default()
                }),
                source: None,
                honours_proxy_variables: true,
            },
            login: settings::read_or_prompt_credentials(line).await?,
            line: line.clone(),
        })
    }

    pub(super) fn print_endpoints_if_debug(&self) {
        self.print_if_debug(format_args!(
            "Cluster-Endpoints: {}",
            self.endpoints.join(", ")
        ));
    }

    /// Tries the endpoints in order, from the first that responds. A write that may have arrived is not repeated.
    pub(super) async fn send_with_failover(
        &self,
        method: &'static str,
        path: &str,
        body: &str,
    ) -> Result<V2JsonResponse, SendError> {
        let attempts = async {
            // A frozen member accepts connections. A write sent to it could not be repeated elsewhere, and a
            // watch would wait forever.
            let first = if self.endpoints.len() > 1 || is_watch(path) {
                self.find_responding_endpoint().await?
            } else {
                0
            };
            let (before, after) = self.endpoints.split_at(first);
            let mut errors = Vec::new();
            for endpoint in after.iter().chain(before) {
                self.print_if_debug(format_args!(
                    "cURL Command: curl -X {method} {}{path}{}",
                    endpoint.trim_end_matches('/'),
                    curl_data_option(method, path, body)
                ));
                let error = match self.send_to_endpoint(endpoint, method, path, body).await {
                    Ok(response) if response.status < 500 => return Ok(response),
                    Ok(response) => response.to_endpoint_error(endpoint),
                    Err(error) => error,
                };
                let may_be_applied = method != "GET" && error.stage == RequestStage::Sent;
                errors.push(error);
                if may_be_applied {
                    break;
                }
            }
            Err(SendError::Unavailable(errors))
        };
        timeout(self.timeout_unless_watch("total-timeout", path), attempts)
            .await
            .map_err(|_| SendError::DeadlineExceeded)?
    }

    /// Asks the endpoints for their version, each with a head start over the next, and returns the index of the
    /// first that responds.
    async fn find_responding_endpoint(&self) -> Result<usize, SendError> {
        let probes = (0..self.endpoints.len()).map(|index| async move {
            sleep(PROBE_HEAD_START * index as u32).await;
            let probe = self.send_to_endpoint(&self.endpoints[index], "GET", "/version", "");
            probe.await.map(|_| index)
        });
        let first = kvorum_net::first_success(probes.collect(), Duration::ZERO).await;
        first.map_err(SendError::Unavailable)
    }

    /// Sends a v2 request about members, users or roles and returns the JSON body. Fails on an HTTP error
    /// status.
    pub(super) async fn send_admin_request(
        &self,
        method: &'static str,
        path: &str,
        body: Option<Value>,
    ) -> Result<Value, CommandError> {
        let body = body.map(|body| body.to_string()).unwrap_or_default();
        let response = self
            .send_with_failover(method, path, &body)
            .await
            .map_err(plain_error)?;
        if response.status < 300 {
            Ok(response.body)
        } else {
            Err(plain_error(response.error_message()))
        }
    }

    pub(super) async fn send_to_endpoint(
        &self,
        endpoint: &str,
        method: &'static str,
        path: &str,
        body: &str,
    ) -> Result<V2JsonResponse, EndpointError> {
        let form = if path.starts_with("/v2/keys") {
            "x-www-form-urlencoded"
        } else {
            "json"
        };
        let mut headers = vec![("Content-Type", format!("application/{form}"))];
        if let Some((user, password)) = &self.login {
            let encoded = json::base64(format!("{user}:{password}").as_bytes());
            headers.push((
                "Authorization",
                format!("Basic {}", encoded.trim_matches('"')),
            ));
        }
        let request = OutgoingRequest {
            method,
            path: path.to_owned(),
            headers,
            body: OutgoingHttpBody::Whole(body.to_owned().into()),
        };
        let late = |stage: RequestStage| {
            stage.endpoint_error(format!(
                "client: endpoint {endpoint} exceeded header timeout"
            ))
        };
        let connecting = timeout(self.timeout_from_flag("timeout"), self.dial(endpoint));
        let mut connection = connecting
            .await
            .map_err(|_| late(RequestStage::Handshake))??;
        let sent = RequestStage::Sent;
        let response = timeout(
            self.timeout_unless_watch("timeout", path),
            connection.send(request),
        )
        .await;
        let response = response
            .map_err(|_| late(sent))?
            .map_err(|error| sent.endpoint_error(error))?;
        let index = response
            .header("x-etcd-index")
            .and_then(|index| index.parse().ok())
            .unwrap_or(0);
        let bytes = response
            .body
            .read_to_end(usize::MAX)
            .await
            .map_err(|error| sent.endpoint_error(error))?;
        let body = match serde_json::from_slice(&bytes) {
            Err(_) if bytes.is_empty() || response.status >= 300 => Value::Null,
            parsed => parsed.map_err(|error| sent.endpoint_error(error))?,
        };
        Ok(V2JsonResponse {
            status: response.status,
            index,
            body,
        })
    }

    /// Returns the timeout that `flag` sets. A value of zero means no timeout.
    pub(super) fn timeout_from_flag(&self, flag: &str) -> Duration {
        Some(self.line.duration_flag(flag))
            .filter(|limit| !limit.is_zero())
            .unwrap_or(Duration::MAX)
    }

    /// Returns the timeout that `flag` sets, except for watch requests, which have none.
    fn timeout_unless_watch(&self, flag: &str, path: &str) -> Duration {
        if is_watch(path) {
            Duration::MAX
        } else {
            self.timeout_from_flag(flag)
        }
    }

    /// Replaces the endpoints with the members' client URLs. Errors other than an unreachable cluster are
    /// left for the command's own request to report.
    async fn replace_endpoints_with_member_urls(&mut self) -> Result<(), CommandError> {
        self.print_if_debug(format_args!(
            "start to sync cluster using endpoints({})",
            self.endpoints.join(",")
        ));
        match self.send_with_failover("GET", MEMBERS, "").await {
            Ok(list) => {
                let members = json_array_items(&list.body["members"]);
                let urls: Vec<_> = members
                    .flat_map(|member| json_strings(&member["clientURLs"]))
                    .map(str::to_owned)
                    .collect();
                if !urls.is_empty() {
                    self.endpoints = urls;
                }
            }
            Err(SendError::Unavailable(errors))
                if errors
                    .iter()
                    .any(|error| error.stage != RequestStage::Dialing) => {}
            Err(error) => return Err(error.command_error_with_code(BAD_CONNECTION)),
        }
        self.print_if_debug(format_args!(
            "got endpoints({}) after sync",
            self.endpoints.join(",")
        ));
        Ok(())
    }

    async fn dial(&self, endpoint: &str) -> Result<HttpConnection, EndpointError> {
        let url = Url::parse(endpoint.trim_end_matches('/'))
            .map_err(|error| RequestStage::Dialing.endpoint_error(error))?;
        let dialed = self.dialer.dial(&url, Duration::MAX).await;
        dialed.map_err(|error| match is_dial_error(&error) {
            true => RequestStage::Dialing.endpoint_error(error),
            false => RequestStage::Handshake.endpoint_error(error),
        })
    }

    fn print_if_debug(&self, message: fmt::Arguments<'_>) {
        if self.line.bool_flag("debug") {
            print_stderr(&message.to_string());
        }
    }
}

impl V2JsonResponse {
    /// The v2 API describes its own errors in JSON, so a plain 404 means that it is not there.
    pub(super) fn is_v2_disabled(&self) -> bool {
        self.status == 404 && self.body.is_null()
    }

    pub(super) fn error_message(&self) -> String {
        let message = json_str(&self.body["message"]);
        match self.body["errorCode"].as_u64() {
            Some(code) => format!(
                "{code}: {message} ({}) [{}]",
                json_str(&self.body["cause"]),
                self.body["index"]
            ),
            None if self.is_v2_disabled() => format!("unexpected status code 404\n{V2_OFF_HINT}"),
            None if message.is_empty() => format!("unexpected status code {}", self.status),
            None => message.to_owned(),
        }
    }

    /// etcdctl 3.4 blames every internal error on a missing leader, which would hide causes such as a full quota.
    fn to_endpoint_error(&self, endpoint: &str) -> EndpointError {
        let cause = self.error_message();
        RequestStage::Sent.endpoint_error(
            if self.status == 503 || cause.contains("timed out") || cause.contains("no leader") {
                format!("client: etcd member {endpoint} has no leader")
            } else {
                format!("client: etcd member {endpoint} returns server error [{cause}]")
            },
        )
    }
}

impl SendError {
    /// Builds the command's error. It lists each endpoint's error twice, as etcdctl 3.4 does.
    pub(super) fn command_error_with_code(&self, code: u8) -> CommandError {
        match self {
            Self::DeadlineExceeded => prefixed_error(code, self),
            Self::Unavailable(errors) => prefixed_error(
                code,
                format!("{self}\n{}", numbered_error_lines(errors).concat()),
            ),
        }
    }
}

impl fmt::Display for SendError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::DeadlineExceeded => f.write_str("context deadline exceeded"),
            Self::Unavailable(errors) => write!(
                f,
                "client: etcd cluster is unavailable or misconfigured; {}",
                numbered_error_lines(errors).join("; ")
            ),
        }
    }
}

impl RequestStage {
    fn endpoint_error(self, message: impl fmt::Display) -> EndpointError {
        EndpointError {
            message: message.to_string(),
            stage: self,
        }
    }
}

fn is_watch(path: &str) -> bool {
    path.contains("&wait=true")
}

fn numbered_error_lines(errors: &[EndpointError]) -> Vec<String> {
    errors
        .iter()
        .enumerate()
        .map(|(number, error)| format!("error #{number}: {}\n", error.message))
        .collect()
}

/// Formats curl's `-d` option for `body` in `--debug` output, with any password masked.
fn curl_data_option(method: &str, path: &str, body: &str) -> String {
    let has_form = matches!(method, "PUT" | "POST") && path.starts_with("/v2/keys");
    let shown = match serde_json::from_str::<Value>(body) {
        Ok(mut user) if user["password"].is_string() => {
            user["password"] = "***".into();
            user.to_string()
        }
        _ if body.is_empty() && !has_form => return String::new(),
        _ => body.to_owned(),
    };
    format!(" -d {}", go::quote(shown.as_bytes()))
}
