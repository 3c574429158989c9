//! Client-side TLS handshakes.

use std::io;
use std::sync::OnceLock;

use kvorum_net::dial::Socket;
use kvorum_net::files::ReloadingPair;
use kvorum_net::handshake::{ClientStream, Connector, Trust};
use tokio::time::timeout;

use super::protocols::enabled_protocols;
use super::{HANDSHAKE_TIMEOUT, TlsError, TransportTlsOptions};

/// TLS configuration for outgoing connections.
#[derive(Debug, Default)]
pub struct TlsClient {
    options: TransportTlsOptions,
    /// Built on first use, so that a member without TLS never loads the system CAs.
    connector: OnceLock<Connector>,
}

impl TlsClient {
    /// Creates a TLS client configuration that loads its certificate and CA files on first use.
    #[must_use]
    pub fn new(options: TransportTlsOptions) -> Self {
        Self {
            options,
            connector: OnceLock::new(),
        }
    }

    /// Loads the client's certificate and CA files now, to report errors early.
    ///
    /// # Errors
    /// A file cannot be used.
    pub fn load_files(&self) -> Result<(), TlsError> {
        self.get_or_load_connector().map(drop)
    }

    fn get_or_load_connector(&self) -> Result<&Connector, TlsError> {
        if let Some(connector) = self.connector.get() {
            return Ok(connector);
        }
        let options = &self.options;
        let pair = options.outgoing_cert_files().cloned();
        let pair = pair
            .map(|files| ReloadingPair::open(files, |_| Ok(())))
            .transpose()?;
        let trust = if options.skips_server_verification {
            Trust::everyone()
        } else {
            Trust::open(options.ca_file.as_deref(), options.allowed.clone())?
        };
        let loaded = Connector::new(enabled_protocols(options), trust, pair)?;
        // If another thread initialized the TLS configuration first, it has loaded the same files.
        Ok(self.connector.get_or_init(|| loaded))
    }

    /// Performs the handshake with the server at `host`, an IP address or DNS name.
    ///
    /// # Errors
    /// The handshake fails, the certificate is rejected, or [`HANDSHAKE_TIMEOUT`] expires.
    pub(crate) async fn connect(
        &self,
        stream: Socket,
        host: &str,
    ) -> io::Result<ClientStream<Socket>> {
        let connector = self.get_or_load_connector().map_err(io::Error::other)?;
        let name = self.options.server_name.as_deref().unwrap_or(host);
        let timed_out =
            |_| io::Error::new(io::ErrorKind::TimedOut, "net/http: TLS handshake timeout");
        timeout(HANDSHAKE_TIMEOUT, connector.connect(stream, name, None))
            .await
            .map_err(timed_out)?
    }
}
