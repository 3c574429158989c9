//! A blocking gRPC client that sends a token and never retries.

use std::path::Path;
use std::sync::LazyLock;

use kvorum_client::{Tls, TlsOptions};
use kvorum_e2e::grpc::{Connection, Failure, Stream, frame};
use kvorum_e2e::peers::Subject;
use kvorum_e2e::server::Server;
use kvorum_proto::authpb::permission::Type;
use kvorum_proto::etcdserverpb::{AuthenticateResponse, WatchResponse};
use prost::Message;
use tokio::net::TcpStream;
use tokio::runtime::Runtime;
use tokio_rustls::TlsConnector;

use crate::requests::{self, Request, rpc};

pub(crate) const OK: &str = "ok";
pub(crate) const DENIED: &str = "code 7: etcdserver: permission denied";
pub(crate) const NO_USER: &str = "code 3: etcdserver: user name is empty";
pub(crate) const INVALID_TOKEN: &str = "code 16: etcdserver: invalid auth token";
pub(crate) const WATCH_DENIED: &str =
    "rpc error: code = PermissionDenied desc = etcdserver: permission denied";

/// The password of every user.
pub(crate) const PASSWORD: &str = "correct horse battery";
pub(crate) const FAST_HASHES: &str = "--bcrypt-cost=4";

pub(crate) static RUNTIME: LazyLock<Runtime> = LazyLock::new(|| Runtime::new().expect("a runtime"));

#[derive(Clone)]
pub(crate) struct Client {
    connection: Connection,
    /// Metadata key that carries the token.
    pub(crate) header: &'static str,
    /// Empty for an anonymous client.
    pub(crate) token: String,
}

/// Starts a server with authentication, and logs in as root.
pub(crate) fn start(subject: Subject, flags: &[&str]) -> Option<(Server, Client)> {
    let server = Server::start(subject, &[&[FAST_HASHES], flags].concat())?;
    let root = Client::connect(server.port()).enable_authentication();
    Some((server, root))
}

impl Client {
    pub(crate) fn new(connection: Result<Connection, Failure>) -> Self {
        Self {
            connection: connection.expect("the server accepts connections"),
            header: "token",
            token: String::new(),
        }
    }

    pub(crate) fn connect(port: u16) -> Self {
        Self::new(RUNTIME.block_on(Connection::open(port)))
    }

    /// Connects with the certificate `NAME.pem` from `folder`.
    pub(crate) fn connect_with_certificate(port: u16, folder: &Path, name: &str) -> Self {
        let options = TlsOptions {
            ca_file: Some(folder.join("ca.pem")),
            cert_file: Some(folder.join(format!("{name}.pem"))),
            key_file: Some(folder.join(format!("{name}.key"))),
            ..TlsOptions::default()
        };
        let tls = Tls::new(&options).expect("valid TLS files");
        let host = tls.server_name("127.0.0.1").expect("a host");
        Self::new(RUNTIME.block_on(async {
            let socket = TcpStream::connect(("127.0.0.1", port))
                .await
                .expect("the server accepts connections");
            socket.set_nodelay(true).expect("a TCP socket");
            let secured = TlsConnector::from(tls.config()).connect(host, socket).await;
            Connection::over_tls(secured.expect("a handshake")).await
        }))
    }

    pub(crate) fn with_token(&self, token: &str) -> Self {
        Self {
            token: token.to_owned(),
            ..self.clone()
        }
    }

    #[track_caller]
    pub(crate) fn login(&self, user: &str) -> Self {
        let response: AuthenticateResponse = self.ask(requests::login(user, PASSWORD));
        self.with_token(&response.token)
    }

    /// Creates root, enables authentication and logs in.
    pub(crate) fn enable_authentication(&self) -> Self {
        self.add_user("root", &[]);
        self.must(rpc("Auth/AuthEnable", ()));
        self.login("root")
    }

    /// Adds a user with a role of the same name.
    pub(crate) fn add_user(&self, name: &str, permissions: &[(Type, &str, &str)]) {
        self.must(requests::add_user(name, Some(PASSWORD)));
        self.must(requests::named("RoleAdd", name));
        self.must(requests::grant_role(name, name));
        for (kind, key, end) in permissions {
            self.must(requests::grant(name, *kind, key, end));
        }
    }

    pub(crate) async fn send(&self, request: &Request) -> Stream {
        let token = (!self.token.is_empty()).then_some((self.header, self.token.as_str()));
        let stream = self
            .connection
            .start(&request.method, token.as_slice())
            .await;
        let mut stream = stream.expect("a new stream");
        let stays_open = ["Watch/Watch", "KeepAlive"]
            .iter()
            .any(|it| request.method.ends_with(it));
        // If the server has already ended the call, the next read reports why.
        let _ = stream.send_raw(frame(&request.message), !stays_open);
        stream
    }

    /// Sends a request without waiting for the response.
    pub(crate) fn begin(&self, request: &Request) -> Stream {
        RUNTIME.block_on(self.send(request))
    }

    /// Returns the first response. Panics if the call fails.
    #[track_caller]
    pub(crate) fn ask<A: Message + Default>(&self, request: Request) -> A {
        next(&mut self.begin(&request)).expect(&request.description)
    }

    #[track_caller]
    pub(crate) fn must(&self, request: Request) {
        assert_eq!(self.outcome(&request), OK, "{}", request.description);
    }

    /// Returns [`OK`], the code and text of the error, or the reason why a watcher was refused.
    pub(crate) fn outcome(&self, request: &Request) -> String {
        outcome(request, &mut self.begin(request))
    }
}

pub(crate) fn outcome(request: &Request, stream: &mut Stream) -> String {
    let refusal = match request.method.ends_with("Watch/Watch") {
        true => next(stream).map(|it: WatchResponse| it.canceled.then_some(it.cancel_reason)),
        false => next(stream).map(|()| None),
    };
    refusal.unwrap_or_else(Some).unwrap_or(OK.to_owned())
}

pub(crate) fn next<A: Message + Default>(stream: &mut Stream) -> Result<A, String> {
    let response = RUNTIME
        .block_on(stream.next())
        .map_err(|failure| failure.to_string())?;
    response.ok_or_else(|| "ended without a response".to_owned())
}
