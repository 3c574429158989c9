//! A blocking gRPC client that sends a token and never retries.

use std::path::Path;
use std::sync::LazyLock;

use kvorum_client::{Tls, TlsOptions};
use kvorum_e2e::grpc::{RawGrpcConnection, RawGrpcError, RawGrpcStream, frame};
use kvorum_e2e::peers::ServerUnderTest;
use kvorum_e2e::server::SingleMemberServer;
use kvorum_proto::authpb::permission::Type;
use kvorum_proto::etcdserverpb::{AuthenticateResponse, WatchResponse};
use prost::Message;
use tokio::net::TcpStream;
use tokio::runtime::Runtime;
use tokio_rustls::TlsConnector;

use crate::auth::requests::{self, RpcUnderTest, rpc};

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
pub(crate) struct AuthClient {
    connection: RawGrpcConnection,
    /// Metadata key that carries the token.
    pub(crate) header: &'static str,
    /// The auth token; empty for an anonymous client.
    pub(crate) token: String,
}

/// Starts a server with authentication, and logs in as root.
pub(crate) fn start_with_auth(
    subject: ServerUnderTest,
    flags: &[&str],
) -> Option<(SingleMemberServer, AuthClient)> {
    let server = SingleMemberServer::start(subject, &[&[FAST_HASHES], flags].concat())?;
    let root = AuthClient::connect(server.port()).enable_authentication();
    Some((server, root))
}

impl AuthClient {
    pub(crate) fn new(connection: Result<RawGrpcConnection, RawGrpcError>) -> Self {
        Self {
            connection: connection.expect("the server accepts connections"),
            header: "token",
            token: String::new(),
        }
    }

    pub(crate) fn connect(port: u16) -> Self {
        Self::new(RUNTIME.block_on(RawGrpcConnection::open(port)))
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
            RawGrpcConnection::over_tls(secured.expect("a handshake")).await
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
        let response: AuthenticateResponse = self.expect_response(requests::login(user, PASSWORD));
        self.with_token(&response.token)
    }

    /// Creates root, enables authentication and logs in.
    pub(crate) fn enable_authentication(&self) -> Self {
        self.add_user("root", &[]);
        self.assert_ok(rpc("Auth/AuthEnable", ()));
        self.login("root")
    }

    /// Adds a user with a role of the same name.
    pub(crate) fn add_user(&self, name: &str, permissions: &[(Type, &str, &str)]) {
        self.assert_ok(requests::add_user(name, Some(PASSWORD)));
        self.assert_ok(requests::auth_rpc_with_name("RoleAdd", name));
        self.assert_ok(requests::grant_role(name, name));
        for (kind, key, end) in permissions {
            self.assert_ok(requests::grant_permission(name, *kind, key, end));
        }
    }

    pub(crate) async fn send(&self, request: &RpcUnderTest) -> RawGrpcStream {
        let token = (!self.token.is_empty()).then_some((self.header, self.token.as_str()));
        let stream = self
            .connection
            .start_call(&request.method, token.as_slice())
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
    pub(crate) fn start_call(&self, request: &RpcUnderTest) -> RawGrpcStream {
        RUNTIME.block_on(self.send(request))
    }

    /// Returns the first response. Panics if the call fails.
    #[track_caller]
    pub(crate) fn expect_response<A: Message + Default>(&self, request: RpcUnderTest) -> A {
        next_response(&mut self.start_call(&request)).expect(&request.description)
    }

    #[track_caller]
    pub(crate) fn assert_ok(&self, request: RpcUnderTest) {
        assert_eq!(self.call_status(&request), OK, "{}", request.description);
    }

    /// Returns [`OK`], the code and text of the error, or the reason why a watcher was refused.
    pub(crate) fn call_status(&self, request: &RpcUnderTest) -> String {
        read_call_status(request, &mut self.start_call(request))
    }
}

pub(crate) fn read_call_status(request: &RpcUnderTest, stream: &mut RawGrpcStream) -> String {
    let refusal = match request.method.ends_with("Watch/Watch") {
        true => {
            next_response(stream).map(|it: WatchResponse| it.canceled.then_some(it.cancel_reason))
        }
        false => next_response(stream).map(|()| None),
    };
    refusal.unwrap_or_else(Some).unwrap_or(OK.to_owned())
}

pub(crate) fn next_response<A: Message + Default>(stream: &mut RawGrpcStream) -> Result<A, String> {
    let response = RUNTIME
        .block_on(stream.next())
        .map_err(|failure| failure.to_string())?;
    response.ok_or_else(|| "ended without a response".to_owned())
}
