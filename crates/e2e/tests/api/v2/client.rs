//! A blocking HTTP client for the v2 API. A request is written as one line: method, path and optional body.

use std::collections::BTreeMap;
use std::io::{BufRead as _, BufReader, Write as _};
use std::net::TcpStream;
use std::process::Command;
use std::time::Duration;

use base64::prelude::{BASE64_STANDARD, Engine as _};
use kvorum_e2e::peers::{ServerUnderTest, kvorum_etcdctl_binary};
use kvorum_e2e::process::{ProcessOutput, run_to_completion};
use kvorum_e2e::server::SingleMemberServer;
use serde_json::Value;

/// A timeout so long that only a hung process reaches it.
pub(crate) const TIMEOUT: Duration = Duration::from_secs(300);

pub(crate) fn start_v2_server(subject: ServerUnderTest) -> Option<(SingleMemberServer, V2Client)> {
    let server = SingleMemberServer::start(subject, &["--enable-v2", "--bcrypt-cost=4"])?;
    // In etcd, setting the cluster version consumes a v2 index.
    assert!(
        subject == ServerUnderTest::Kvorum
            || server.wait_for_log_line("enabled capabilities", TIMEOUT)
    );
    let client = V2Client::new(server.port());
    Some((server, client))
}

pub(crate) fn start_kvorum_v2() -> (SingleMemberServer, V2Client) {
    start_v2_server(ServerUnderTest::Kvorum).expect("Kvorum is built")
}

/// Runs a v3 etcdctl command. Panics if it fails.
pub(crate) fn run_v3_etcdctl(server: &SingleMemberServer, line: &str) {
    let outcome = try_v3_etcdctl(server, line);
    assert_eq!(outcome.code, Some(0), "{outcome:?}");
}

pub(crate) fn try_v3_etcdctl(server: &SingleMemberServer, line: &str) -> ProcessOutput {
    let mut command = Command::new(kvorum_etcdctl_binary());
    command.env_clear().args([
        "--dial-timeout=60s",
        "--command-timeout=60s",
        "--endpoints",
        &server.endpoint(),
    ]);
    run_to_completion(command.args(line.split(' ')), "", TIMEOUT)
}

#[derive(Clone, Copy)]
pub(crate) struct V2Client {
    port: u16,
    login: Option<&'static str>,
}

impl V2Client {
    pub(crate) fn new(port: u16) -> Self {
        Self { port, login: None }
    }

    pub(crate) fn with_credentials(self, login: &'static str) -> Self {
        Self {
            login: Some(login),
            ..self
        }
    }

    /// Returns once the headers have arrived. Uses HTTP/1.0, so the body is not chunked.
    pub(crate) fn send(self, request: &str) -> V2Response {
        let mut words = request.splitn(3, ' ');
        let [method, path, body] = [(); 3].map(|()| words.next().unwrap_or(""));
        let kind = if body.starts_with('{') {
            "json"
        } else {
            "x-www-form-urlencoded"
        };
        let mut head = format!("{method} {path} HTTP/1.0\r\nContent-Type: application/{kind}\r\n");
        if let Some(login) = self.login {
            head += &format!("Authorization: Basic {}\r\n", BASE64_STANDARD.encode(login));
        }
        let mut socket = TcpStream::connect(("127.0.0.1", self.port)).expect("a connection");
        socket.set_read_timeout(Some(TIMEOUT)).expect("a timeout");
        let text = format!("{head}Content-Length: {}\r\n\r\n{body}", body.len());
        socket
            .write_all(text.as_bytes())
            .expect("an open connection");
        let mut response = V2Response {
            status: 0,
            headers: BTreeMap::new(),
            reader: BufReader::new(socket),
        };
        response.status = response.next_line()[9..12].parse().expect("a status");
        while let Some((name, value)) = response.next_line().split_once(": ") {
            response
                .headers
                .insert(name.to_lowercase(), value.to_owned());
        }
        response
    }

    #[track_caller]
    pub(crate) fn expect_status(self, status: u16, request: &str) -> Value {
        let mut response = self.send(request);
        let body = response.next_line();
        assert_eq!(response.status, status, "{request:.200}: {body}");
        serde_json::from_str(&body).unwrap_or_default()
    }

    /// Returns the status, index and exact body, without TTL and expiration values.
    pub(crate) fn send_and_normalize_response(self, request: &str) -> String {
        let mut response = self.send(request);
        let body = response.next_line();
        let fields = body.split(',').map(|field| match field.split_once(':') {
            Some((name @ ("\"ttl\"" | "\"expiration\""), _)) => name,
            _ => field,
        });
        let body = fields.collect::<Vec<_>>().join(",");
        format!(
            "{} {:?} {body}",
            response.status,
            response.headers.get("x-etcd-index")
        )
    }
}

pub(crate) struct V2Response {
    pub(crate) status: u16,
    pub(crate) headers: BTreeMap<String, String>,
    reader: BufReader<TcpStream>,
}

impl V2Response {
    /// Returns an empty string at the end of the body.
    pub(crate) fn next_line(&mut self) -> String {
        let mut line = String::new();
        self.reader.read_line(&mut line).expect("a line");
        line.trim_end().to_owned()
    }

    pub(crate) fn next_json(&mut self) -> Value {
        serde_json::from_str(&self.next_line()).expect("JSON")
    }

    /// The action and key of the next event.
    pub(crate) fn next_event_summary(&mut self) -> String {
        let event = self.next_json();
        format!("{} {}", event["action"], event["node"]["key"]).replace('"', "")
    }
}
