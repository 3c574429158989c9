//! Tests certificate chain validation with certificates from common OpenSSL recipes. The official server
//! shows which ones Go accepts.

use std::fs;
use std::path::Path;
use std::sync::Arc;

use kvorum_e2e::grpc::block_on;
use kvorum_e2e::on_each_server;
use kvorum_e2e::peers::{self, ServerUnderTest};
use kvorum_e2e::server::create_temp_dir;
use kvorum_net::files::read_certificates;
use rustls::crypto::aws_lc_rs::default_provider;
use rustls::pki_types::PrivateKeyDer;
use rustls::pki_types::pem::PemObject as _;
use rustls::sign::{CertifiedKey, SingleCertAndKey};

use super::{
    CLIENT_AUTH, TIMEOUT, TlsTestClient, connect_tls, expect_success, health_over_http2,
    run_etcdctl, run_openssl, start_tls_server,
};

on_each_server!(certificate_chain_validation_matches_go);

pub(crate) const RSA: &str = "rsa:2048";
const P256: &str = "ec -pkeyopt ec_paramgen_curve:P-256";
pub(crate) const CA: &str = "basicConstraints=critical,CA:TRUE";
const LEAF: &str = "basicConstraints=CA:FALSE";

/// Creates `NAME.pem` and `NAME.key`. Without extensions, OpenSSL before 3.2 issues X.509 version 1.
pub(crate) fn issue_certificate(
    folder: &Path,
    name: &str,
    issuer: &str,
    key: &str,
    extensions: &str,
) {
    run_openssl(
        folder,
        &format!("req -new -nodes -newkey {key} -subj /CN={name} -keyout {name}.key -out request"),
    );
    let mut line = format!("x509 -req -in request -days 365 -out {name}.pem");
    if issuer == name {
        line += &format!(" -signkey {name}.key");
    } else {
        line += &format!(" -CA {issuer}.pem -CAkey {issuer}.key -CAcreateserial");
    }
    if !extensions.is_empty() {
        fs::write(folder.join("extensions"), extensions).expect("a file");
        line += " -extfile extensions";
    }
    run_openssl(folder, &line);
}

/// Whether the server answers a client that presents `chain` and signs with the key of `signer`.
fn server_accepts_chain(folder: &Path, port: u16, chain: &[&str], signer: &str) -> bool {
    let read =
        |name| read_certificates(&folder.join(format!("{name}.pem"))).expect("a certificate");
    let key = PrivateKeyDer::from_pem_file(folder.join(format!("{signer}.key"))).expect("a key");
    let key = default_provider()
        .key_provider
        .load_private_key(key)
        .expect("a supported key");
    let pair = CertifiedKey::new(chain.iter().flat_map(read).collect(), key);
    let mut config = TlsTestClient {
        folder,
        certificate: None,
        alpn: &["h2"],
    }
    .tls_config();
    config.client_auth_cert_resolver = Arc::new(SingleCertAndKey::from(pair));
    block_on(async {
        health_over_http2(connect_tls(config, port).await.ok()?)
            .await
            .ok()
    })
    .is_some()
}

fn certificate_chain_validation_matches_go(subject: ServerUnderTest) {
    let folder = create_temp_dir();
    issue_certificate(&folder, "ca", "ca", RSA, CA);
    issue_certificate(&folder, "stranger", "stranger", P256, CA);
    issue_certificate(&folder, "server", "ca", P256, "subjectAltName=IP:127.0.0.1");
    // Each case has a certificate's name, issuer, key and extensions, and whether the server accepts it.
    let cases = [
        ("v1", "ca", P256, "", true),
        ("v1-rsa", "ca", RSA, "", true),
        ("ed25519", "ca", "ed25519", LEAF, true),
        (
            "p384",
            "ca",
            "ec -pkeyopt ec_paramgen_curve:P-384",
            LEAF,
            true,
        ),
        (
            "any-usage",
            "ca",
            P256,
            "extendedKeyUsage=anyExtendedKeyUsage",
            true,
        ),
        ("intermediate", "ca", P256, CA, true),
        ("v1-by-intermediate", "intermediate", P256, "", true),
        ("pinned", "stranger", P256, LEAF, true),
        ("pinned-self-signed", "pinned-self-signed", P256, LEAF, true),
        ("by-pinned", "pinned", P256, LEAF, false),
        ("by-v1", "v1", P256, LEAF, false),
        ("v1-by-leaf", "p384", P256, "", false),
        ("v1-by-stranger", "stranger", P256, "", false),
        (
            "server-usage",
            "ca",
            P256,
            "extendedKeyUsage=serverAuth",
            false,
        ),
        (
            "unknown-extension",
            "ca",
            P256,
            "1.2.3.4=critical,ASN1:NULL",
            false,
        ),
    ];
    for (name, issuer, key, extensions, _) in cases {
        issue_certificate(&folder, name, issuer, key, extensions);
    }
    let trusted = ["ca.pem", "pinned.pem", "pinned-self-signed.pem"];
    let trusted = trusted.map(|name| fs::read(folder.join(name)).expect("a certificate"));
    fs::write(folder.join("ca.pem"), trusted.concat()).expect("a file");
    for version in ["--tls-max-version=TLS1.2", "--tls-min-version=TLS1.3"] {
        let Some(server) = start_tls_server(subject, &folder, &[CLIENT_AUTH[1], version]) else {
            return;
        };
        for (name, issuer, .., expected) in cases {
            let served = server_accepts_chain(&folder, server.port(), &[name, issuer], name);
            assert_eq!(served, expected, "{name} {version}");
        }
        assert!(server.wait_for_log_line(
            "x509: certificate specifies an incompatible key usage",
            TIMEOUT
        ));
        assert!(
            !server_accepts_chain(&folder, server.port(), &["v1"], "pinned"),
            "signed with another key"
        );
        let put = "--cacert=ca.pem --cert=v1.pem --key=v1.key put k v";
        expect_success(run_etcdctl(
            &peers::kvorum_etcdctl_binary(),
            &folder,
            &server.endpoint(),
            put,
        ));
    }
    fs::remove_dir_all(folder).expect("the directory exists");
}
