//! Handshakes between the two sides of this crate, in memory.

use std::sync::Arc;

use kvorum_net::files::{CertKeyFiles, ReloadingPair};
use kvorum_net::handshake::{Acceptor, AllowedCertNames, Connector, Protocols, Trust};
use rcgen::{ExtendedKeyUsagePurpose, date_time_ymd};
use rustls::pki_types::ServerName;
use rustls::sign::{CertifiedKey, SingleCertAndKey};
use rustls::version::{TLS12, TLS13};
use rustls::{ClientConfig, SupportedProtocolVersion};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _, duplex};
use tokio_rustls::{TlsAcceptor, TlsConnector};

use super::{Authority, assert_contains};

static VERSIONS: [[&SupportedProtocolVersion; 1]; 2] = [[&TLS12], [&TLS13]];

fn open(files: &CertKeyFiles) -> Arc<ReloadingPair> {
    ReloadingPair::open(files.clone(), |_| Ok(())).expect("a pair")
}

fn trust(ca: &Authority, allowed: AllowedCertNames) -> Trust {
    Trust::open(Some(&ca.file()), allowed).expect("a CA")
}

fn acceptor(files: &CertKeyFiles, clients: Trust) -> Acceptor {
    Acceptor::new(Protocols::default(), open(files), Some(clients)).expect("valid protocols")
}

fn connector(ca: &Authority, files: Option<&CertKeyFiles>) -> Connector {
    let servers = trust(ca, AllowedCertNames::All);
    Connector::new(Protocols::default(), servers, files.map(open)).expect("valid protocols")
}

/// Returns what the client and the server report: `ok` and the client's name, or their errors.
async fn shake_hands(client: &Connector, host: &str, server: &Acceptor) -> (String, String) {
    let (near, far) = duplex(1 << 16);
    let client = async {
        let mut text = String::new();
        client
            .connect(near, host, None)
            .await?
            .read_to_string(&mut text)
            .await?;
        Ok::<_, std::io::Error>(text)
    };
    let (client, server) = tokio::join!(client, serve(server, far));
    (client.unwrap_or_else(|it| it.to_string()), server)
}

async fn serve(server: &Acceptor, socket: tokio::io::DuplexStream) -> String {
    match server.accept(socket, true).await {
        Ok(mut accepted) => {
            accepted
                .stream
                .write_all(b"ok")
                .await
                .expect("an open stream");
            accepted.stream.shutdown().await.expect("an open stream");
            accepted
                .chain
                .expect("a client certificate")
                .leaf()
                .common_name()
                .to_owned()
        }
        Err(error) => error.problem.to_string(),
    }
}

#[tokio::test]
async fn rejected_client_gets_the_alert_of_go_and_both_sides_know_why() {
    let (ca, stranger) = (Authority::new("ca"), Authority::new("stranger"));
    let names = ["ann", "old", "web", "eve"].map(str::to_owned).to_vec();
    let expired = ca.issue("old", |it| it.not_after = date_time_ymd(2020, 1, 2));
    let for_servers = ca.issue("web", |it| {
        it.extended_key_usages = vec![ExtendedKeyUsagePurpose::ServerAuth];
    });
    let cases = [
        (Some(ca.issue("ann", |_| {})), "ok", "ann"),
        (
            Some(ca.issue("bob", |_| {})),
            "tls: bad certificate",
            "\"bob\" has none of the allowed",
        ),
        (
            Some(expired),
            "tls: expired certificate",
            "is after 2020-01-02T00:00:00Z; renew certificate \"old\"",
        ),
        (
            Some(for_servers),
            "tls: bad certificate",
            "extended key usage clientAuth",
        ),
        (
            Some(stranger.issue("eve", |_| {})),
            "tls: unknown certificate authority",
            "ca.pem",
        ),
        (
            None,
            "tls: certificate required",
            "client didn't provide a certificate",
        ),
    ];
    for allowed in [
        AllowedCertNames::CommonNames(names.clone()),
        AllowedCertNames::Hosts(names),
    ] {
        let server = acceptor(&ca.issue("server", |_| {}), trust(&ca, allowed));
        for (files, at_client, at_server) in &cases {
            let outcome = shake_hands(&connector(&ca, files.as_ref()), "server", &server).await;
            assert_contains(outcome.0, at_client);
            assert_contains(outcome.1, at_server);
        }
    }
}

#[tokio::test]
async fn empty_allowed_name_admits_nobody() {
    let ca = Authority::new("ca");
    let allowed = AllowedCertNames::CommonNames(vec![String::new()]);
    let server = acceptor(&ca.issue("server", |_| {}), trust(&ca, allowed));
    let nameless = ca.issue("a", |it| {
        it.distinguished_name = rcgen::DistinguishedName::new();
    });
    let outcome = shake_hands(&connector(&ca, Some(&nameless)), "server", &server).await;
    assert_contains(outcome.1, "client certificate authentication failed");
}

#[tokio::test]
async fn server_must_have_the_dialed_name_even_if_rustls_cannot_express_it() {
    let ca = Authority::new("ca");
    let client = connector(&ca, Some(&ca.issue("ann", |_| {})));
    for (name, host, at_client, at_server) in [
        ("*.etcd", "etcd-0.etcd.", "ok", "ann"),
        ("etcd.0", "etcd.0", "ok", "ann"),
        (
            "etcd.0",
            "etcd.1",
            "valid for etcd.0, not etcd.1",
            "bad certificate",
        ),
        (
            "0.0.0.0",
            "etcd.1",
            "wanted to match etcd.1",
            "bad certificate",
        ),
    ] {
        let server = acceptor(&ca.issue(name, |_| {}), trust(&ca, AllowedCertNames::All));
        let outcome = shake_hands(&client, host, &server).await;
        assert_contains(outcome.0, at_client);
        assert_contains(outcome.1, at_server);
    }
}

#[tokio::test]
async fn certificate_without_its_key_is_rejected_on_both_sides() {
    let ca = Authority::new("ca");
    let (honest, thief) = (ca.issue("ann", |_| {}), ca.issue("eve", |_| {}));
    let stolen = CertifiedKey::new(
        honest.load().expect("a pair").0.cert,
        thief.load_key().expect("a key"),
    );
    let stolen = Arc::new(SingleCertAndKey::from(stolen));
    let clients = trust(&ca, AllowedCertNames::All);
    for versions in &VERSIONS {
        let protocols = Protocols {
            versions,
            ..Protocols::default()
        };
        let mut config: ClientConfig = Connector::new(protocols.clone(), clients.clone(), None)
            .expect("valid protocols")
            .config(None);
        config.client_auth_cert_resolver = stolen.clone();
        let (near, far) = duplex(1 << 16);
        let name = ServerName::try_from("ann").expect("a name");
        let server = acceptor(&honest, clients.clone());
        let (_, outcome) = tokio::join!(
            TlsConnector::from(Arc::new(config)).connect(name, near),
            serve(&server, far)
        );
        assert_contains(outcome, "invalid signature");

        let config = rustls::ServerConfig::builder_with_provider(protocols.provider)
            .with_protocol_versions(versions);
        let config = config
            .expect("valid protocols")
            .with_no_client_auth()
            .with_cert_resolver(stolen.clone());
        let (near, far) = duplex(1 << 16);
        let client = connector(&ca, None);
        let (outcome, _) = tokio::join!(
            client.connect(near, "ann", None),
            TlsAcceptor::from(Arc::new(config)).accept(far)
        );
        assert_contains(outcome.expect_err("a refusal"), "invalid signature");
    }
}
