//! HTTP requests to the v2 API, with failover.

use std::fmt::Display;
use std::io;
use std::time::Duration;

use kvorum_cli::failure::{BAD_CONNECTION, ERROR};
use kvorum_cli::{CommandError, ParsedArgs, input, json, print_stderr, print_text};
use kvorum_proto::address::Url;
use kvorum_transport::{
    CertKeyFiles, HttpConnection, OutgoingHttpBody, OutgoingRequest, SocketAddress, TlsClient,
    TransportTlsOptions,
};
use serde_json::Value;

pub(super) const SERVER_ERROR: u8 = 4;

pub(super) struct V2HttpClient {
    pub(super) endpoints: Vec<String>,
    tls: TlsClient,
    authorization: Option<String>,
    line: ParsedArgs,
}

pub(super) struct V2JsonResponse {
    pub(super) status: u16,
    pub(super) index: u64,
    pub(super) body: Value,
}

impl V2HttpClient {
    pub(super) async fn connect(line: &ParsedArgs) -> Result<Self, CommandError> {
        let setting = |name: &str| {
            let variable =
                std::env::var(format!("ETCDCTL_{}", name.to_uppercase().replace('-', "_")));
            [line.string_flag(name), variable.unwrap_or_default()]
                .into_iter()
                .find(|value| !value.is_empty())
        };
        let given = ["endpoints", "endpoint", "peers"]
            .into_iter()
            .find_map(setting);
        let given =
            kvorum_proto::list::items(given.as_deref().unwrap_or("127.0.0.1:2379,127.0.0.1:4001"));
        let endpoints = given
            .into_iter()
            .map(|url| {
                if url.contains("://") {
                    url.to_owned()
                } else {
                    format!("http://{url}")
                }
            })
            .collect();
        let pair = match (setting("cert-file"), setting("key-file")) {
            (Some(cert), Some(key)) => Some(CertKeyFiles {
                cert: cert.into(),
                key: key.into(),
            }),
            (None, None) => None,
            _ => {
                return Err(plain_error(
                    "--cert-file and --key-file must both be present",
                ));
            }
        };
        let tls = TlsClient::new(TransportTlsOptions {
            pair,
            ca_file: setting("ca-file").map(Into::into),
            ..TransportTlsOptions::default()
        });
        let mut api = Self {
            endpoints,
            tls,
            authorization: None,
            line: line.clone(),
        };
        if let Some(user) = setting("username") {
            let (user, password) = split_or_prompt_password(&user, "Password: ").await?;
            api.authorization = Some(format!(
                "Basic {}",
                json::base64(format!("{user}:{password}").as_bytes()).trim_matches('"')
            ));
        }
        if !line.bool_flag("no-sync") {
            let list = api
                .send_with_failover(&api.endpoints, "GET", "/v2/members", "")
                .await
                .map_err(|failure| CommandError {
                    code: BAD_CONNECTION,
                    ..failure
                })?;
            let urls: Vec<_> = json_array_items(&list.body["members"])
                .flat_map(|member| json_strings(&member["clientURLs"]))
                .map(str::to_owned)
                .collect();
            if !urls.is_empty() {
                api.endpoints = urls;
            }
        }
        Ok(api)
    }

    /// Tries the endpoints in order. A write that may have arrived is not repeated.
    pub(super) async fn send_with_failover(
        &self,
        endpoints: &[String],
        method: &'static str,
        path: &str,
        body: &str,
    ) -> Result<V2JsonResponse, CommandError> {
        let limit = if path.contains("?wait=true") {
            Duration::MAX
        } else {
            self.timeout_from_flag("total-timeout")
        };
        let mut message = "client: etcd cluster is unavailable or misconfigured".to_owned();
        for (number, endpoint) in endpoints.iter().enumerate() {
            if self.line.bool_flag("debug") {
                print_stderr(&format!("{method} {endpoint}{path}"));
            }
            let cause = match self.dial(endpoint).await {
                Ok(connection) => {
                    match tokio::time::timeout(
                        limit,
                        self.send_http_request(connection, method, path, body),
                    )
                    .await
                    .unwrap_or_else(|late| Err(late.into()))
                    {
                        Ok(response) => return Ok(response),
                        Err(cause) if method == "GET" => cause,
                        Err(cause) => return Err(prefixed_error(SERVER_ERROR, cause)),
                    }
                }
                Err(cause) => cause,
            };
            message += &format!("; error #{number}: {endpoint}: {cause}");
        }
        Err(prefixed_error(SERVER_ERROR, message))
    }

    /// A request about members, users or roles.
    pub(super) async fn admin_request(
        &self,
        method: &'static str,
        path: &str,
        body: Option<Value>,
    ) -> Result<Value, CommandError> {
        let body = body.map(|body| body.to_string()).unwrap_or_default();
        let response = self
            .send_with_failover(&self.endpoints, method, path, &body)
            .await
            .map_err(|it| plain_error(it.text))?;
        if response.status < 300 {
            Ok(response.body)
        } else {
            Err(plain_error(response.error_message()))
        }
    }

    fn timeout_from_flag(&self, flag: &str) -> Duration {
        Some(self.line.duration_flag(flag))
            .filter(|limit| !limit.is_zero())
            .unwrap_or(Duration::MAX)
    }

    async fn dial(&self, endpoint: &str) -> io::Result<HttpConnection> {
        let url = Url::parse(endpoint.trim_end_matches('/'))
            .map_err(|error| io::Error::other(error.to_string()))?;
        let address = if url.is_unix() {
            SocketAddress::Unix(url.address().into())
        } else {
            SocketAddress::Tcp(url.address())
        };
        HttpConnection::open(
            &address,
            None,
            &url.address(),
            self.timeout_from_flag("timeout"),
            url.is_tls().then_some((&self.tls, url.host())),
        )
        .await
    }

    async fn send_http_request(
        &self,
        mut connection: HttpConnection,
        method: &'static str,
        path: &str,
        body: &str,
    ) -> io::Result<V2JsonResponse> {
        let form = if path.starts_with("/v2/keys") {
            "x-www-form-urlencoded"
        } else {
            "json"
        };
        let mut headers = vec![("Content-Type", format!("application/{form}"))];
        headers.extend(
            self.authorization
                .clone()
                .map(|value| ("Authorization", value)),
        );
        let response = connection
            .send(OutgoingRequest {
                method,
                path: path.to_owned(),
                headers,
                body: OutgoingHttpBody::Whole(body.to_owned().into()),
            })
            .await?;
        let index = response
            .header("x-etcd-index")
            .and_then(|index| index.parse().ok())
            .unwrap_or(0);
        let bytes = response
            .body
            .read_to_end(usize::MAX)
            .await
            .map_err(io::Error::other)?;
        let body = match serde_json::from_slice(&bytes) {
            Err(_) if bytes.is_empty() || response.status >= 300 => Value::Null,
            parsed => parsed?,
        };
        Ok(V2JsonResponse {
            status: response.status,
            index,
            body,
        })
    }
}

impl V2JsonResponse {
    pub(super) fn error_message(&self) -> String {
        let message = json_str(&self.body["message"]);
        match self.body["errorCode"].as_u64() {
            Some(code) => format!(
                "{code}: {message} ({}) [{}]",
                json_str(&self.body["cause"]),
                self.body["index"]
            ),
            None if message.is_empty() => format!(
                "unexpected status code {}; is the server running with --enable-v2?",
                self.status
            ),
            None => message.to_owned(),
        }
    }
}

/// Splits `user:password`, or asks for the password.
pub(super) async fn split_or_prompt_password<'a>(
    user: &'a str,
    prompt: &str,
) -> Result<(&'a str, String), CommandError> {
    Ok(match user.split_once(':') {
        Some((user, password)) => (user, password.to_owned()),
        None => (
            user,
            crate::password::prompt_password(prompt)
                .await
                .map_err(plain_error)?,
        ),
    })
}

/// Returns exactly `N` arguments, or fails with `usage`.
pub(super) fn exact_arguments<const N: usize>(
    line: &ParsedArgs,
    usage: &str,
) -> Result<[String; N], CommandError> {
    let words: Result<Vec<_>, _> = line
        .arguments
        .iter()
        .map(|word| input::require_utf8("argument", word))
        .collect();
    words?.try_into().map_err(|_| plain_error(usage))
}

pub(super) fn percent_encode(bytes: &[u8]) -> String {
    bytes
        .iter()
        .map(|&byte| {
            if byte.is_ascii_alphanumeric() {
                char::from(byte).to_string()
            } else {
                format!("%{byte:02X}")
            }
        })
        .collect()
}

pub(super) fn prefixed_error(code: u8, message: impl Display) -> CommandError {
    CommandError::verbatim(code, format!("Error:  {message}"))
}

pub(super) fn plain_error(message: impl Display) -> CommandError {
    CommandError::verbatim(ERROR, message.to_string())
}

pub(super) fn print_line(line: impl Display) {
    print_text(&format!("{line}\n"));
}

pub(super) fn json_str(value: &Value) -> &str {
    value.as_str().unwrap_or_default()
}

pub(super) fn json_array_items(value: &Value) -> impl Iterator<Item = &Value> {
    value.as_array().into_iter().flatten()
}

pub(super) fn json_strings(value: &Value) -> Vec<&str> {
    json_array_items(value).map(json_str).collect()
}
