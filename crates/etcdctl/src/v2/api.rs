//! HTTP requests to the v2 API, with failover.

use std::fmt::Display;
use std::io;
use std::time::Duration;

use kvorum_cli::failure::{BAD_CONNECTION, ERROR};
use kvorum_cli::{Failure, Line, complain, input, json, print_text};
use kvorum_proto::address::Url;
use kvorum_transport::{
    Address, AnswerBody, HttpConnection, OutgoingRequest, PairFiles, TlsClient, TlsOptions,
};
use serde_json::Value;

pub(super) const SERVER_ERROR: u8 = 4;

pub(super) struct Api {
    pub(super) endpoints: Vec<String>,
    tls: TlsClient,
    authorization: Option<String>,
    line: Line,
}

pub(super) struct Answer {
    pub(super) status: u16,
    pub(super) index: u64,
    pub(super) body: Value,
}

impl Api {
    pub(super) async fn connect(line: &Line) -> Result<Self, Failure> {
        let setting = |name: &str| {
            let variable =
                std::env::var(format!("ETCDCTL_{}", name.to_uppercase().replace('-', "_")));
            [line.text(name), variable.unwrap_or_default()]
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
            (Some(cert), Some(key)) => Some(PairFiles {
                cert: cert.into(),
                key: key.into(),
            }),
            (None, None) => None,
            _ => return Err(failure("--cert-file and --key-file must both be present")),
        };
        let tls = TlsClient::new(TlsOptions {
            pair,
            ca_file: setting("ca-file").map(Into::into),
            ..TlsOptions::default()
        });
        let mut api = Self {
            endpoints,
            tls,
            authorization: None,
            line: line.clone(),
        };
        if let Some(user) = setting("username") {
            let (user, password) = with_password(&user, "Password: ").await?;
            api.authorization = Some(format!(
                "Basic {}",
                json::base64(format!("{user}:{password}").as_bytes()).trim_matches('"')
            ));
        }
        if !line.flag("no-sync") {
            let list = api
                .send(&api.endpoints, "GET", "/v2/members", "")
                .await
                .map_err(|failure| Failure {
                    code: BAD_CONNECTION,
                    ..failure
                })?;
            let urls: Vec<_> = items(&list.body["members"])
                .flat_map(|member| texts(&member["clientURLs"]))
                .map(str::to_owned)
                .collect();
            if !urls.is_empty() {
                api.endpoints = urls;
            }
        }
        Ok(api)
    }

    /// Tries the endpoints in order. A write that may have arrived is not repeated.
    pub(super) async fn send(
        &self,
        endpoints: &[String],
        method: &'static str,
        path: &str,
        body: &str,
    ) -> Result<Answer, Failure> {
        let limit = if path.contains("?wait=true") {
            Duration::MAX
        } else {
            self.limit("total-timeout")
        };
        let mut message = "client: etcd cluster is unavailable or misconfigured".to_owned();
        for (number, endpoint) in endpoints.iter().enumerate() {
            if self.line.flag("debug") {
                complain(&format!("{method} {endpoint}{path}"));
            }
            let cause = match self.dial(endpoint).await {
                Ok(connection) => {
                    match tokio::time::timeout(limit, self.exchange(connection, method, path, body))
                        .await
                        .unwrap_or_else(|late| Err(late.into()))
                    {
                        Ok(response) => return Ok(response),
                        Err(cause) if method == "GET" => cause,
                        Err(cause) => return Err(error(SERVER_ERROR, cause)),
                    }
                }
                Err(cause) => cause,
            };
            message += &format!("; error #{number}: {endpoint}: {cause}");
        }
        Err(error(SERVER_ERROR, message))
    }

    /// A request about members, users or roles.
    pub(super) async fn manage(
        &self,
        method: &'static str,
        path: &str,
        body: Option<Value>,
    ) -> Result<Value, Failure> {
        let body = body.map(|body| body.to_string()).unwrap_or_default();
        let response = self
            .send(&self.endpoints, method, path, &body)
            .await
            .map_err(|it| failure(it.text))?;
        if response.status < 300 {
            Ok(response.body)
        } else {
            Err(failure(response.message()))
        }
    }

    fn limit(&self, flag: &str) -> Duration {
        Some(self.line.duration(flag))
            .filter(|limit| !limit.is_zero())
            .unwrap_or(Duration::MAX)
    }

    async fn dial(&self, endpoint: &str) -> io::Result<HttpConnection> {
        let url = Url::parse(endpoint.trim_end_matches('/'))
            .map_err(|error| io::Error::other(error.to_string()))?;
        let address = if url.is_unix() {
            Address::Unix(url.address().into())
        } else {
            Address::Tcp(url.address())
        };
        HttpConnection::open(
            &address,
            None,
            &url.address(),
            self.limit("timeout"),
            url.is_tls().then_some((&self.tls, url.host())),
        )
        .await
    }

    async fn exchange(
        &self,
        mut connection: HttpConnection,
        method: &'static str,
        path: &str,
        body: &str,
    ) -> io::Result<Answer> {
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
                body: AnswerBody::Whole(body.to_owned().into()),
            })
            .await?;
        let index = response
            .header("x-etcd-index")
            .and_then(|index| index.parse().ok())
            .unwrap_or(0);
        let bytes = response
            .body
            .whole(usize::MAX)
            .await
            .map_err(io::Error::other)?;
        let body = match serde_json::from_slice(&bytes) {
            Err(_) if bytes.is_empty() || response.status >= 300 => Value::Null,
            parsed => parsed?,
        };
        Ok(Answer {
            status: response.status,
            index,
            body,
        })
    }
}

impl Answer {
    pub(super) fn message(&self) -> String {
        let message = text(&self.body["message"]);
        match self.body["errorCode"].as_u64() {
            Some(code) => format!(
                "{code}: {message} ({}) [{}]",
                text(&self.body["cause"]),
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
pub(super) async fn with_password<'a>(
    user: &'a str,
    prompt: &str,
) -> Result<(&'a str, String), Failure> {
    Ok(match user.split_once(':') {
        Some((user, password)) => (user, password.to_owned()),
        None => (user, crate::password::ask(prompt).await.map_err(failure)?),
    })
}

/// Returns exactly `N` arguments, or fails with `usage`.
pub(super) fn arguments<const N: usize>(line: &Line, usage: &str) -> Result<[String; N], Failure> {
    let words: Result<Vec<_>, _> = line
        .arguments
        .iter()
        .map(|word| input::text("argument", word))
        .collect();
    words?.try_into().map_err(|_| failure(usage))
}

pub(super) fn escape(bytes: &[u8]) -> String {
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

pub(super) fn error(code: u8, message: impl Display) -> Failure {
    Failure::verbatim(code, format!("Error:  {message}"))
}

pub(super) fn failure(message: impl Display) -> Failure {
    Failure::verbatim(ERROR, message.to_string())
}

pub(super) fn say(line: impl Display) {
    print_text(&format!("{line}\n"));
}

pub(super) fn text(value: &Value) -> &str {
    value.as_str().unwrap_or_default()
}

pub(super) fn items(value: &Value) -> impl Iterator<Item = &Value> {
    value.as_array().into_iter().flatten()
}

pub(super) fn texts(value: &Value) -> Vec<&str> {
    items(value).map(text).collect()
}
