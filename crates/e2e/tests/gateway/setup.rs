//! Servers with a client for their gateway.

use std::fs;
use std::path::PathBuf;

use kvorum_client::{Tls, TlsOptions};
use kvorum_e2e::certificates::Authority;
use kvorum_e2e::peers::Subject;
use kvorum_e2e::server::{Server, new_folder};
use rustls::ClientConfig;

use crate::client::Client;

#[derive(Clone, Copy, Debug)]
pub(crate) enum Protocol {
    Http1,
    Http1Tls,
    Http2Tls,
}

pub(crate) struct Setup {
    pub(crate) client: Client,
    pub(crate) server: Server,
    protocol: Protocol,
    certificates: PathBuf,
}

impl Setup {
    pub(crate) fn ours(protocol: Protocol, flags: &[&str]) -> Self {
        Self::start(Subject::Kvorum, protocol, flags).expect("Kvorum is built")
    }

    /// With TLS, the server requires client certificates, and `client` has one without a common name.
    pub(crate) fn start(subject: Subject, protocol: Protocol, flags: &[&str]) -> Option<Self> {
        let certificates = new_folder();
        let server = if let Protocol::Http1 = protocol {
            Server::start(subject, flags)?
        } else {
            let authority = Authority::new(&certificates, "ca");
            authority.issue("server", "server", &["127.0.0.1"]);
            authority.issue("anonymous", "", &["client.example"]);
            authority.issue("root", "root", &[]);
            let folder = certificates.display();
            let tls = [
                "--client-cert-auth",
                &format!("--cert-file={folder}/server.pem"),
                &format!("--key-file={folder}/server.key"),
                &format!("--trusted-ca-file={folder}/ca.pem"),
            ];
            Server::start_secure(subject, &[&tls, flags].concat())?
        };
        let client = Client::http1(server.port(), None);
        let mut setup = Self {
            client,
            server,
            protocol,
            certificates,
        };
        setup.client = setup.client_with("anonymous");
        Some(setup)
    }

    /// A client with the certificate `anonymous` or `root`.
    pub(crate) fn client_with(&self, certificate: &str) -> Client {
        let port = self.server.port();
        match self.protocol {
            Protocol::Http1 => Client::http1(port, None),
            Protocol::Http1Tls => Client::http1(port, Some(self.tls(certificate))),
            Protocol::Http2Tls => Client::http2(port, self.tls(certificate)),
        }
    }

    fn tls(&self, name: &str) -> ClientConfig {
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
        self.server.wait(sample, || {
            let mut page = self.client.request("GET", "/metrics", &[], "");
            let lines: Vec<String> = std::iter::from_fn(|| page.line()).collect();
            lines.into_iter().find(|line| line.trim_end() == sample)
        });
    }
}

impl Drop for Setup {
    fn drop(&mut self) {
        let _ = fs::remove_dir_all(&self.certificates);
    }
}
