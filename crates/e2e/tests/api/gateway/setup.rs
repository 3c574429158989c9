//! Test fixtures: a server with a client for its JSON gateway.

use std::fs;
use std::path::PathBuf;

use kvorum_client::{Tls, TlsOptions};
use kvorum_e2e::certificates::TestCa;
use kvorum_e2e::peers::ServerUnderTest;
use kvorum_e2e::server::{SingleMemberServer, create_temp_dir};
use rustls::ClientConfig;

use crate::gateway::client::GatewayClient;

#[derive(Clone, Copy, Debug)]
pub(crate) enum HttpProtocol {
    Http1,
    Http1Tls,
    Http2Tls,
}

pub(crate) struct GatewayFixture {
    pub(crate) client: GatewayClient,
    pub(crate) server: SingleMemberServer,
    protocol: HttpProtocol,
    certificates: PathBuf,
}

impl GatewayFixture {
    pub(crate) fn start_kvorum(protocol: HttpProtocol, flags: &[&str]) -> Self {
        Self::start(ServerUnderTest::Kvorum, protocol, flags).expect("Kvorum is built")
    }

    /// With TLS, the server requires client certificates, and `client` has one without a common name.
    pub(crate) fn start(
        subject: ServerUnderTest,
        protocol: HttpProtocol,
        flags: &[&str],
    ) -> Option<Self> {
        let certificates = create_temp_dir();
        let server = if let HttpProtocol::Http1 = protocol {
            SingleMemberServer::start(subject, flags)?
        } else {
            let authority = TestCa::new(&certificates, "ca");
            authority.issue_certificate("server", "server", &["127.0.0.1"]);
            authority.issue_certificate("anonymous", "", &["client.example"]);
            authority.issue_certificate("root", "root", &[]);
            let folder = certificates.display();
            let tls = [
                "--client-cert-auth",
                &format!("--cert-file={folder}/server.pem"),
                &format!("--key-file={folder}/server.key"),
                &format!("--trusted-ca-file={folder}/ca.pem"),
            ];
            SingleMemberServer::start_with_tls(subject, &[&tls, flags].concat())?
        };
        let client = GatewayClient::http1(server.port(), None);
        let mut setup = Self {
            client,
            server,
            protocol,
            certificates,
        };
        setup.client = setup.client_with_certificate("anonymous");
        Some(setup)
    }

    /// A client with the certificate `anonymous` or `root`.
    pub(crate) fn client_with_certificate(&self, certificate: &str) -> GatewayClient {
        let port = self.server.port();
        match self.protocol {
            HttpProtocol::Http1 => GatewayClient::http1(port, None),
            HttpProtocol::Http1Tls => {
                GatewayClient::http1(port, Some(self.tls_config(certificate)))
            }
            HttpProtocol::Http2Tls => GatewayClient::http2(port, self.tls_config(certificate)),
        }
    }

    fn tls_config(&self, name: &str) -> ClientConfig {
        let options = TlsOptions {
            ca_file: Some(self.certificates.join("ca.pem")),
            cert_file: Some(self.certificates.join(format!("{name}.pem"))),
            key_file: Some(self.certificates.join(format!("{name}.key"))),
            ..TlsOptions::default()
        };
        let mut config = ClientConfig::clone(&Tls::new(&options).expect("certificates").config());
        config.alpn_protocols.clear();
        config
    }

    /// Waits until `/metrics` has this line.
    pub(crate) fn wait_for_metric(&self, sample: &str) {
        self.server.poll_until(sample, || {
            let mut page = self.client.request("GET", "/metrics", &[], "");
            let lines: Vec<String> = std::iter::from_fn(|| page.next_line()).collect();
            lines.into_iter().find(|line| line.trim_end() == sample)
        });
    }
}

impl Drop for GatewayFixture {
    fn drop(&mut self) {
        let _ = fs::remove_dir_all(&self.certificates);
    }
}
