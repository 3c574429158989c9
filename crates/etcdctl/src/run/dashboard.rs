//! `dashboard`: serves a member's dashboard on loopback, through gRPC and with this tool's credentials.
//!
//! Other users of the machine can connect to the port too, so every path starts with a random token. A cookie would
//! not do, because browsers send it to all ports of a host. The files come from the member and so match its API.

use std::fs::File;
use std::io::{self, Read as _};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use aws_lc_rs::digest::{SHA256, digest};
use bytes::Bytes;
use kvorum_cli::failure::BAD_CONNECTION;
use kvorum_cli::{CommandError, ParsedArgs, go, print_stderr, print_text};
use kvorum_client::Client;
use kvorum_metrics::Metrics;
use kvorum_transport::{
    Code, HttpBody, HttpHandler, HttpRequest, HttpResponse, Listener, ListenerConfig, PortRole,
    SocketAddress, Status, StreamingResponseFuture, TransportServer, TransportSettings, browser,
    http_responses,
};
use serde_json::Value;

use super::load_settings;
use super::report::{cause_paragraph, error_code, error_text, fetch_report};

pub(crate) async fn serve_dashboard(mut line: ParsedArgs) -> Result<(), CommandError> {
    let [] = line.exact_arguments("dashboard takes no arguments; name members with --endpoints")?;
    let settings = load_settings(&mut line).await?;
    let port: u16 = match line.string_flag("port").trim() {
        "" => 0,
        text => text.parse().map_err(|_| {
            CommandError::bad_arguments(format!(
                "--port must be a number up to 65535, not {text:?}"
            ))
        })?,
    };
    // The members may be starting. If none comes up, the first call names the cause for each.
    let _ = settings.wait_for_connection(&settings.new_client()?).await;
    let mut members = Vec::new();
    for endpoint in settings.endpoints() {
        let client = settings.for_endpoint(endpoint).new_client()?;
        members.push((
            endpoint.clone(),
            client.with_timeout(settings.response_timeout()),
        ));
    }
    let token = random_token()
        .map_err(|error| CommandError::error(format!("cannot read /dev/urandom: {error}")))?;
    let relay = Relay {
        token,
        members,
        current: AtomicUsize::new(0),
        query_bytes_max: settings.config().request_bytes_max,
    };
    relay.check_login().await?;
    let relay = Arc::new(relay);
    let listener = Listener::bind(ListenerConfig {
        address: SocketAddress::Tcp(format!("127.0.0.1:{port}")),
        port_role: PortRole::Client,
        reuse_port: false,
        tls: None,
        accepts_plaintext: true,
        service: None,
        http: Some(Arc::new(RelayHandler(Arc::clone(&relay)))),
    })
    .await
    .map_err(|error| {
        CommandError::error(format!(
            "cannot listen on 127.0.0.1:{port}: {}",
            go::format_os_error(&error)
        ))
    })?;
    if let SocketAddress::Tcp(address) = listener.local_address() {
        print_stderr("Open this address in a browser. Press Ctrl-C to stop.");
        print_text(&format!("http://{address}/{}/dashboard/\n", relay.token));
    }
    let _server = TransportServer::start(
        vec![listener],
        TransportSettings::new(Arc::new(Metrics::new(false))),
    );
    std::future::pending().await
}

fn random_token() -> io::Result<String> {
    let mut bytes = [0; 16];
    File::open("/dev/urandom")?.read_exact(&mut bytes)?;
    Ok(format!("{:032x}", u128::from_le_bytes(bytes)))
}

struct Relay {
    token: String,
    /// A client for each endpoint.
    members: Vec<(String, Client)>,
    /// The member that answered last. The page stays with it, so that revisions do not jump back and forth.
    current: AtomicUsize,
    query_bytes_max: usize,
}

struct RelayHandler(Arc<Relay>);

impl HttpHandler for RelayHandler {
    fn handle_with_body(&self, request: HttpRequest, body: HttpBody) -> StreamingResponseFuture {
        let relay = Arc::clone(&self.0);
        Box::pin(async move {
            let result = relay.respond(&request, body).await;
            browser::with_security_headers(result.unwrap_or_else(|it| browser::error_response(&it)))
                .into()
        })
    }
}

impl Relay {
    /// Reports on the terminal what would otherwise show only in the browser.
    async fn check_login(&self) -> Result<(), CommandError> {
        let problem = match self.fetch_json("overview").await {
            Ok(overview) if overview["authEnabled"] == true && overview["user"] == "" => {
                "the name in the client certificate is not a user; log in with --user".to_owned()
            }
            Ok(_) => return Ok(()),
            Err(status) if status.code() == Code::Unauthenticated => {
                format!("{}; log in with --user", status.message())
            }
            Err(status) if status.code() == Code::Unavailable => {
                format!(
                    "{}\n`etcdctl doctor` also works on etcd, and without a quorum.",
                    status.message()
                )
            }
            Err(status) => status.message().to_owned(),
        };
        Err(CommandError::new(BAD_CONNECTION, problem))
    }

    async fn respond(&self, request: &HttpRequest, body: HttpBody) -> Result<HttpResponse, Status> {
        let Some(path) = self
            .strip_token(&request.path)
            .filter(|_| browser::is_local(request))
        else {
            return Err(Status::new(
                Code::NotFound,
                "open the address that `etcdctl dashboard` has printed",
            ));
        };
        if let Some(name) = path.strip_prefix("dashboard/api/") {
            if let Some(refusal) = browser::refuse_foreign_call(request) {
                return Ok(refusal);
            }
            let query = body.read_to_end(self.query_bytes_max).await;
            let query =
                query.map_err(|error| Status::new(Code::InvalidArgument, error.to_string()))?;
            return Ok(http_responses::ok(
                "application/json",
                self.fetch(name, query).await?,
            ));
        }
        if path == "dashboard" {
            return Ok(http_responses::temporary_redirect(
                request,
                &format!("{}/", request.path),
            ));
        }
        let file = self.fetch_json(&format!("/{path}")).await?;
        let [kind, content] =
            ["type", "content"].map(|field| file[field].as_str().unwrap_or_default());
        Ok(http_responses::ok(kind, content.to_owned()))
    }

    fn strip_token<'a>(&self, path: &'a str) -> Option<&'a str> {
        let (token, rest) = path.strip_prefix('/')?.split_once('/')?;
        // The time to compare two hashes reveals nothing about the token.
        let [given, own] = [token, self.token.as_str()].map(|it| digest(&SHA256, it.as_bytes()));
        (given.as_ref() == own.as_ref()).then_some(rest)
    }

    async fn fetch_json(&self, name: &str) -> Result<Value, Status> {
        let body = self.fetch(name, Bytes::new()).await?;
        serde_json::from_slice(&body)
            .map_err(|error| Status::new(Code::Internal, error.to_string()))
    }

    /// Asks the current member, and the others if it is down or has no dashboard.
    async fn fetch(&self, name: &str, query: Bytes) -> Result<Bytes, Status> {
        let (first, count) = (self.current.load(Ordering::Relaxed), self.members.len());
        let mut text = "no member serves the dashboard".to_owned();
        for index in (first..count).chain(0..first) {
            let (endpoint, client) = &self.members[index];
            self.current.store(index, Ordering::Relaxed);
            let error = match fetch_report(client, name, query.clone()).await {
                Ok(body) => return Ok(body),
                Err(error) => error,
            };
            let cause = match (error_code(&error), error_text(&error)) {
                (Code::Unimplemented, cause) if cause.starts_with("unknown") => {
                    "the member runs etcd".to_owned()
                }
                (Code::Unavailable | Code::Unimplemented, cause) => cause,
                (_, cause) if cause.ends_with("for learner") => cause,
                (code, cause) => return Err(Status::new(code, cause)),
            };
            text += &cause_paragraph(endpoint, &cause);
        }
        Err(Status::new(Code::Unavailable, text))
    }
}
