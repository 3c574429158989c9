//! Tests for TLS on the client ports: client certificates, ALPN, and the log lines for rejected clients.

mod chains;
mod deployments;
mod discovery;
mod libraries;
mod ports;
mod rotation;
mod tools;

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::Arc;
use std::time::Duration;

use kvorum_e2e::certificates::TestCa;
use kvorum_e2e::grpc::block_on;
use kvorum_e2e::on_each_server;
use kvorum_e2e::peers::ServerUnderTest;
use kvorum_e2e::process::{ProcessOutput, run_to_completion};
use kvorum_e2e::server::{SingleMemberServer, create_temp_dir, free_port};
use kvorum_e2e::warnings::{self, causes};
use kvorum_net::handshake::Trust;
use rustls::crypto::aws_lc_rs::default_provider;
use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName};
use rustls::{ClientConfig, RootCertStore};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;

on_each_server!(
    client_port_negotiates_alpn_and_requires_trusted_certificate,
    one_port_accepts_http_and_https,
    revoked_and_unlisted_clients_are_rejected,
    auto_tls_creates_a_certificate,
    metrics_port_rejects_client_whose_address_is_not_in_its_certificate,
    http_only_port_supports_tls,
);

/// Timeout for a log line to appear.
const TIMEOUT: Duration = Duration::from_secs(60);

/// A client with the certificate `NAME.pem` from `folder`, or without one. It trusts `ca.pem`.
struct TlsTestClient<'a> {
    folder: &'a Path,
    certificate: Option<&'a str>,
    alpn: &'a [&'a str],
}

impl TlsTestClient<'_> {
    fn tls_config(&self) -> ClientConfig {
        let mut roots = RootCertStore::empty();
        let ca = CertificateDer::from_pem_file(self.folder.join("ca.pem"))
            .expect("a valid CA certificate");
        roots.add(ca).expect("a valid CA certificate");
        let config = ClientConfig::builder_with_provider(Arc::new(default_provider()))
            .with_safe_default_protocol_versions()
            .expect("versions")
            .with_root_certificates(roots);
        let mut config = match self.certificate {
            None => config.with_no_client_auth(),
            Some(name) => {
                let file = |end: &str| self.folder.join(format!("{name}.{end}"));
                let chain =
                    vec![CertificateDer::from_pem_file(file("pem")).expect("a certificate")];
                let key = PrivateKeyDer::from_pem_file(file("key")).expect("a key");
                config.with_client_auth_cert(chain, key).expect("a pair")
            }
        };
        config.alpn_protocols = self
            .alpn
            .iter()
            .map(|name| name.as_bytes().into())
            .collect();
        config
    }

    /// Requests `/health`. Returns the negotiated protocol and the status, or `closed` if there is no
    /// response.
    async fn get_health(&self, port: u16) -> String {
        let closed = "closed".to_owned();
        let Ok(mut stream) = connect_tls(self.tls_config(), port).await else {
            return closed;
        };
        let alpn = stream.get_ref().1.alpn_protocol().map(<[u8]>::to_vec);
        let alpn = alpn.map_or("none".to_owned(), |name| {
            String::from_utf8_lossy(&name).into_owned()
        });
        if alpn == "h2" {
            return health_over_http2(stream)
                .await
                .map_or(closed, |page| format!("h2 {page}"));
        }
        let request = b"GET /health HTTP/1.1\r\nhost: a\r\nconnection: close\r\n\r\n";
        let mut response = Vec::new();
        if stream.write_all(request).await.is_err()
            || stream.read_to_end(&mut response).await.is_err()
        {
            return closed;
        }
        let response = String::from_utf8_lossy(&response);
        match response.lines().next() {
            Some(line) => format!("{alpn} {line}"),
            None => closed,
        }
    }
}

async fn connect_tls(config: ClientConfig, port: u16) -> std::io::Result<TlsStream<TcpStream>> {
    let socket = TcpStream::connect(("127.0.0.1", port)).await?;
    let name = ServerName::try_from("127.0.0.1").expect("a name");
    TlsConnector::from(Arc::new(config))
        .connect(name, socket)
        .await
}

/// Returns status, content type and length of the health page.
async fn health_over_http2(stream: TlsStream<TcpStream>) -> Result<String, h2::Error> {
    let (mut sender, connection) = h2::client::handshake(stream).await?;
    tokio::spawn(connection);
    let request = http::Request::get("https://127.0.0.1/health").body(());
    let (response, _) = sender.send_request(request.expect("a request"), true)?;
    let response = response.await?;
    let kind = response.headers().get("content-type").cloned();
    let mut body = response.into_parts();
    let mut length = 0;
    while let Some(piece) = body.1.data().await {
        length += piece?.len();
    }
    Ok(format!("{} {kind:?} {length}", body.0.status))
}

/// Creates a folder with the CA `ca.pem` and the certificates `server.pem` and `client.pem`, signed by it.
fn create_ca_and_certificates() -> (PathBuf, TestCa) {
    let folder = create_temp_dir();
    let ca = TestCa::new(&folder, "ca");
    ca.issue_certificate("server", "server", &["127.0.0.1"]);
    ca.issue_certificate("client", "client", &[]);
    (folder, ca)
}

/// Starts a server with `server.pem` from `folder`. In `flags`, `{}` stands for the folder.
fn start_tls_server(
    subject: ServerUnderTest,
    folder: &Path,
    flags: &[&str],
) -> Option<SingleMemberServer> {
    let flags = split_command_line(folder, &format!("{SERVER_FLAGS} {}", flags.join(" ")));
    SingleMemberServer::start_with_tls(subject, &as_strs(&flags))
}

/// Splits a command line at white space. `{}` stands for the folder.
fn split_command_line(folder: &Path, line: &str) -> Vec<String> {
    let folder = folder.display().to_string();
    line.split_whitespace()
        .map(|word| word.replace("{}", &folder))
        .collect()
}

fn as_strs(words: &[String]) -> Vec<&str> {
    words.iter().map(String::as_str).collect()
}

fn command_in_dir(program: impl AsRef<Path>, folder: &Path, line: &str) -> Command {
    let mut command = Command::new(program.as_ref());
    command
        .current_dir(folder)
        .args(split_command_line(folder, line));
    command
}

/// Runs an etcdctl in `folder`, with timeouts for a busy machine.
fn run_etcdctl(tool: &Path, folder: &Path, endpoint: &str, line: &str) -> ProcessOutput {
    let line = format!("--endpoints={endpoint} --dial-timeout=30s --command-timeout=30s {line}");
    run_to_completion(&mut command_in_dir(tool, folder, &line), "", TIMEOUT)
}

/// Returns the standard output of a program that must have succeeded.
#[track_caller]
fn expect_success(outcome: ProcessOutput) -> String {
    assert_eq!(outcome.code, Some(0), "{outcome:?}");
    outcome.stdout
}

fn run_openssl(folder: &Path, line: &str) {
    expect_success(run_to_completion(
        &mut command_in_dir("openssl", folder, line),
        "",
        TIMEOUT,
    ));
}

/// etcdctl commands that create `root:secret` and `app:secret`. `app` may access keys under `/`.
const ENABLE_AUTH: [&str; 6] = [
    "user add root:secret",
    "user add app:secret",
    "role add app",
    "role grant-permission app --prefix readwrite /",
    "user grant-role app app",
    "auth enable",
];

/// Server flags that set its certificate, and cheap password hashes to keep the tests fast.
const SERVER_FLAGS: &str = "--cert-file={}/server.pem --key-file={}/server.key --bcrypt-cost=4";

/// The flags of etcdctl for `client.pem`.
const CLIENT_FLAGS: &str = "--cacert={}/ca.pem --cert={}/client.pem --key={}/client.key";

/// Flags that demand client certificates signed by `ca.pem`.
const CLIENT_AUTH: [&str; 2] = ["--client-cert-auth", "--trusted-ca-file={}/ca.pem"];

/// The result of a successful request over HTTP/1.
const HTTP1_OK: &str = "none HTTP/1.1 200 OK";

fn get_health(folder: &Path, certificate: Option<&str>, port: u16) -> String {
    let client = TlsTestClient {
        folder,
        certificate,
        alpn: &["http/1.1"],
    };
    block_on(client.get_health(port))
}

fn client_port_negotiates_alpn_and_requires_trusted_certificate(subject: ServerUnderTest) {
    let (folder, _ca) = create_ca_and_certificates();
    TestCa::new(&folder, "other-ca").issue_certificate("other", "other", &[]);
    let Some(server) = start_tls_server(subject, &folder, &CLIENT_AUTH) else {
        return;
    };
    let health = "h2 200 OK Some(\"text/plain; charset=utf-8\") 29";
    let cases: [(Option<&str>, &[&str], &str, &str); 7] = [
        (Some("client"), &["h2"], health, ""),
        (Some("client"), &["h2", "http/1.1"], health, ""),
        (Some("client"), &["http/1.1"], HTTP1_OK, ""),
        (Some("client"), &[], HTTP1_OK, ""),
        (
            Some("client"),
            &["spdy/3"],
            "closed",
            "tls: client requested unsupported application protocols",
        ),
        (
            None,
            &["h2"],
            "closed",
            "tls: client didn't provide a certificate",
        ),
        (
            Some("other"),
            &["h2"],
            "closed",
            "x509: certificate signed by unknown authority",
        ),
    ];
    for (certificate, alpn, expected, logged) in cases {
        let client = TlsTestClient {
            folder: &folder,
            certificate,
            alpn,
        };
        let result = block_on(client.get_health(server.port()));
        assert_eq!(result, expected, "{certificate:?} {alpn:?}");
        if !logged.is_empty() {
            assert!(
                server.wait_for_log_line(logged, TIMEOUT),
                "{logged}: {}",
                server.log_lines().join("\n")
            );
        }
    }
    assert!(server.wait_for_log_line("rejected connection on client endpoint", TIMEOUT));
    fs::remove_dir_all(folder).expect("the directory exists");
}

fn one_port_accepts_http_and_https(subject: ServerUnderTest) {
    warnings::allow(causes::PLAINTEXT_URL);
    let (folder, _ca) = create_ca_and_certificates();
    let port = free_port();
    let urls = format!("--listen-client-urls=http://127.0.0.1:{port},https://127.0.0.1:{port}");
    let Some(server) = start_tls_server(subject, &folder, &[&urls]) else {
        return;
    };
    let client = TlsTestClient {
        folder: &folder,
        certificate: None,
        alpn: &["h2"],
    };
    assert!(block_on(client.get_health(port)).starts_with("h2 200"));
    let page = kvorum_e2e::http::get(port, "/health").expect("an HTTP response");
    assert_eq!(page.status, 200);
    for line in [
        "serving client traffic securely",
        "serving client traffic insecurely",
    ] {
        assert!(server.wait_for_log_line(line, TIMEOUT), "{line}");
    }
    fs::remove_dir_all(folder).expect("the directory exists");
}

fn revoked_and_unlisted_clients_are_rejected(subject: ServerUnderTest) {
    warnings::allow(&["closing connection with a revoked certificate"]);
    let (folder, ca) = create_ca_and_certificates();
    ca.issue_certificate("good", "good", &["good.example"]);
    ca.issue_leaf_with_ca_flag("marked", "marked", &["good.example"]);
    ca.issue_certificate("revoked", "revoked", &["good.example"]);
    ca.issue_certificate("stranger", "stranger", &["bad.example"]);
    ca.write_revocation_list("crl", &["revoked"]);
    let more = [
        "--client-crl-file={}/crl",
        "--client-cert-allowed-hostname=good.example",
    ];
    let Some(server) = start_tls_server(subject, &folder, &[&CLIENT_AUTH[..], &more].concat())
    else {
        return;
    };
    let get = |name| get_health(&folder, Some(name), server.port());
    assert_eq!(get("good"), HTTP1_OK);
    assert_eq!(get("marked"), HTTP1_OK, "CA:TRUE is accepted");
    assert_eq!(get("revoked"), "closed");
    assert!(server.wait_for_log_line("revoked", TIMEOUT));
    assert_eq!(get("stranger"), "closed");
    assert!(server.wait_for_log_line("client certificate authentication failed", TIMEOUT));
    ca.write_revocation_list("crl", &["good"]);
    assert_eq!(get("good"), "closed");
    assert_eq!(get("revoked"), HTTP1_OK);
    fs::remove_dir_all(folder).expect("the directory exists");
}

fn auto_tls_creates_a_certificate(subject: ServerUnderTest) {
    let Some(server) = SingleMemberServer::start_with_tls(subject, &["--auto-tls"]) else {
        return;
    };
    assert!(server.wait_for_log_line("serving client traffic securely", TIMEOUT));
    let created = server.data_directory().join("fixtures/client/cert.pem");
    let created = CertificateDer::from_pem_file(created).expect("a certificate");
    let provider = Arc::new(default_provider());
    let config = ClientConfig::builder_with_provider(Arc::clone(&provider))
        .with_safe_default_protocol_versions()
        .expect("versions")
        .dangerous()
        .with_custom_certificate_verifier(Trust::everyone().shared_verifier(&provider))
        .with_no_client_auth();
    let stream = block_on(connect_tls(config, server.port())).expect("a handshake");
    let presented = stream.get_ref().1.peer_certificates();
    assert_eq!(presented, Some(&[created][..]));
}

fn metrics_port_rejects_client_whose_address_is_not_in_its_certificate(subject: ServerUnderTest) {
    let (folder, ca) = create_ca_and_certificates();
    ca.issue_certificate("elsewhere", "elsewhere", &["node.elsewhere.example"]);
    let port = free_port();
    let url = format!("--listen-metrics-urls=https://127.0.0.1:{port}");
    let flags = [&CLIENT_AUTH[..], &[&url]].concat();
    let Some(server) = start_tls_server(subject, &folder, &flags) else {
        return;
    };
    assert_eq!(get_health(&folder, Some("server"), port), HTTP1_OK);
    assert_eq!(
        get_health(&folder, Some("elsewhere"), server.port()),
        HTTP1_OK
    );
    assert_eq!(get_health(&folder, Some("elsewhere"), port), "closed");
    fs::remove_dir_all(folder).expect("the directory exists");
}

fn http_only_port_supports_tls(subject: ServerUnderTest) {
    let (folder, _ca) = create_ca_and_certificates();
    let port = free_port();
    let url = format!("--listen-client-http-urls=https://127.0.0.1:{port}");
    let Some(_server) = start_tls_server(subject, &folder, &[&url]) else {
        return;
    };
    let client = TlsTestClient {
        folder: &folder,
        certificate: None,
        alpn: &["h2", "http/1.1"],
    };
    // Official servers choose HTTP/2 when ALPN offers both protocols, so check only the status.
    let result = block_on(client.get_health(port));
    assert!(result.contains(" 200 OK"), "{result}");
    fs::remove_dir_all(folder).expect("the directory exists");
}
