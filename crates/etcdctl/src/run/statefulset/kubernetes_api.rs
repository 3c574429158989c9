//! Patches objects in the Kubernetes API, as the service account of this pod.

use std::path::{Path, PathBuf};
use std::time::Duration;
use std::{env, fs, io};

use bytes::Bytes;
use http::Request;
use http::header::{AUTHORIZATION, CONTENT_TYPE, HOST};
use http_body_util::{BodyExt as _, Full, Limited};
use hyper::client::conn::http1::handshake;
use hyper_util::rt::TokioIo;
use kvorum_cli::CommandError;
use kvorum_client::{Tls, TlsOptions};
use kvorum_net::dial::{Destination, DialOptions, dial};
use serde_json::Value;
use tokio::time::timeout;

/// Allows for admission webhooks, which get ten seconds by default.
const PATCH_TIMEOUT: Duration = Duration::from_secs(30);
/// A response is one small object.
const RESPONSE_BYTES_MAX: usize = 1 << 20;

/// Changes the given fields of an object that exists.
pub(super) const MERGE: &str = "application/merge-patch+json";
/// Also creates the object. Unlike a POST, a role can allow it for just one name.
pub(super) const APPLY: &str = "application/apply-patch+yaml";

pub(super) struct KubernetesApi {
    host: String,
    port: u16,
    tls: Tls,
    /// The kubelet replaces the token in this file before it expires.
    token_file: PathBuf,
}

impl KubernetesApi {
    /// Takes the address from the variables that the kubelet gives every container.
    pub(super) fn open(service_account: &Path) -> Result<Self, CommandError> {
        let port = env::var("KUBERNETES_SERVICE_PORT").unwrap_or_default();
        let (Ok(host), Ok(port)) = (env::var("KUBERNETES_SERVICE_HOST"), port.parse()) else {
            return Err(CommandError::error(
                "KUBERNETES_SERVICE_HOST and KUBERNETES_SERVICE_PORT must have the address of the Kubernetes API",
            ));
        };
        let tls = Tls::new(&TlsOptions {
            ca_file: Some(service_account.join("ca.crt")),
            ..TlsOptions::default()
        });
        Ok(Self {
            host,
            port,
            tls: tls.map_err(|error| CommandError::error(error.to_string()))?,
            token_file: service_account.join("token"),
        })
    }

    /// `kind` is [`MERGE`] or [`APPLY`].
    pub(super) async fn patch(&self, path: &str, kind: &str, patch: &Value) -> io::Result<()> {
        timeout(PATCH_TIMEOUT, self.send(path, kind, patch)).await?
    }

    async fn send(&self, path: &str, kind: &str, patch: &Value) -> io::Result<()> {
        let token = fs::read_to_string(&self.token_file)?;
        let destination = Destination::Tcp(self.host.clone(), self.port);
        let request = Request::patch(path)
            .header(HOST, "kubernetes.default.svc")
            .header(AUTHORIZATION, format!("Bearer {}", token.trim()))
            .header(CONTENT_TYPE, kind)
            .body(Full::new(Bytes::from(patch.to_string())))
            .map_err(io::Error::other)?;
        let socket = dial(&destination, &DialOptions::new(PATCH_TIMEOUT)).await?;
        let socket = self.tls.connect(socket, &self.host, "http/1.1").await?;
        let opened = handshake(TokioIo::new(socket)).await;
        let (mut sender, connection) = opened.map_err(io::Error::other)?;
        // The connection ends when this block drops the sender.
        let exchange = async move {
            let response = sender.send_request(request).await;
            let (head, body) = response.map_err(io::Error::other)?.into_parts();
            let body = Limited::new(body, RESPONSE_BYTES_MAX).collect().await;
            let body = body.map_err(io::Error::other)?.to_bytes();
            if head.status.is_success() {
                return Ok(());
            }
            let status: Value = serde_json::from_slice(&body).unwrap_or_default();
            let message = status["message"].as_str().unwrap_or_default();
            Err(io::Error::other(format!("{}: {message}", head.status)))
        };
        tokio::join!(exchange, connection).0
    }
}
