//! Tests for TLS ports: handshake timeout, versions, cipher suites, revocation and the host whitelist.

use std::fs;
use std::io::{Read as _, Write as _};
use std::net::TcpStream;

use kvorum_e2e::grpc::block_on;
use kvorum_e2e::peers::ServerUnderTest;
use kvorum_e2e::process::run_to_completion;
use kvorum_e2e::server::free_port;
use kvorum_e2e::warnings::{self, causes};
use kvorum_e2e::{http, on_each_server};

use super::{
    CLIENT_AUTH, HTTP1_OK, TIMEOUT, TlsTestClient, command_in_dir, create_ca_and_certificates,
    get_health, start_tls_server,
};

on_each_server!(
    grpc_only_port_rejects_revoked_certificates,
    unfinished_handshakes_time_out,
    host_whitelist_applies_to_plaintext_only,
    clients_need_a_listed_version_and_cipher_suite,
);

fn grpc_only_port_rejects_revoked_certificates(subject: ServerUnderTest) {
    let (folder, ca) = create_ca_and_certificates();
    ca.write_revocation_list("crl", &["client"]);
    let http_url = format!(
        "--listen-client-http-urls=https://127.0.0.1:{}",
        free_port()
    );
    let flags = [CLIENT_AUTH[1], "--client-crl-file={}/crl", &http_url];
    let Some(server) = start_tls_server(subject, &folder, &flags) else {
        return;
    };
    for (certificate, expected) in [("server", "h2 415"), ("client", "closed")] {
        let client = TlsTestClient {
            folder: &folder,
            certificate: Some(certificate),
            alpn: &["h2"],
        };
        let result = block_on(client.get_health(server.port()));
        assert!(result.starts_with(expected), "{certificate}: {result}");
    }
    fs::remove_dir_all(folder).expect("the directory exists");
}

fn unfinished_handshakes_time_out(subject: ServerUnderTest) {
    let (folder, _ca) = create_ca_and_certificates();
    let Some(server) = start_tls_server(subject, &folder, &[]) else {
        return;
    };
    let mut stalled = TcpStream::connect(("127.0.0.1", server.port())).expect("a connection");
    stalled
        .write_all(b"\x16\x03\x01\x02\x00")
        .expect("the header of a TLS record is sent");
    assert_eq!(get_health(&folder, None, server.port()), HTTP1_OK);
    assert!(server.wait_for_log_line("i/o timeout", TIMEOUT));
    stalled.set_read_timeout(Some(TIMEOUT)).expect("a timeout");
    stalled
        .read_to_end(&mut Vec::new())
        .expect("the server closes the connection");
    fs::remove_dir_all(folder).expect("the directory exists");
}

fn host_whitelist_applies_to_plaintext_only(subject: ServerUnderTest) {
    warnings::allow(causes::PLAINTEXT_URL);
    warnings::allow(&["rejected an HTTP request whose Host header"]);
    let (folder, _ca) = create_ca_and_certificates();
    let (plain, secure) = (free_port(), free_port());
    let urls = format!("--listen-client-urls=http://127.0.0.1:{plain},https://127.0.0.1:{secure}");
    let Some(server) =
        start_tls_server(subject, &folder, &[&urls, "--host-whitelist=etcd.example"])
    else {
        return;
    };
    assert_eq!(http::get(plain, "/health").expect("a response").status, 421);
    assert_eq!(get_health(&folder, None, secure), HTTP1_OK);
    assert!(server.wait_for_log_line("ignoring key and cert files", TIMEOUT));
    assert!(http::get(secure, "/health").is_err());
    assert!(server.wait_for_log_line(
        "tls: first record does not look like a TLS handshake",
        TIMEOUT
    ));
    fs::remove_dir_all(folder).expect("the directory exists");
}

fn clients_need_a_listed_version_and_cipher_suite(subject: ServerUnderTest) {
    warnings::allow(&["ignoring weak cipher suites"]);
    let (folder, _ca) = create_ca_and_certificates();
    // The RSA key exchange suite is included because hardening guides still list it.
    let suites =
        "--cipher-suites=TLS_ECDHE_ECDSA_WITH_AES_128_GCM_SHA256,TLS_RSA_WITH_AES_128_GCM_SHA256";
    let Some(server) = start_tls_server(subject, &folder, &[suites]) else {
        return;
    };
    for (options, error) in [
        ("-tls1_3", None),
        ("-tls1_2 -cipher ECDHE-ECDSA-AES128-GCM-SHA256", None),
        (
            "-tls1_2 -cipher ECDHE-ECDSA-AES256-GCM-SHA384",
            Some("tls: no cipher suite supported"),
        ),
        (
            "-tls1_1 -cipher ALL:@SECLEVEL=0",
            Some("tls: client offered only unsupported versions"),
        ),
    ] {
        let line = format!("s_client -connect 127.0.0.1:{} {options}", server.port());
        let outcome =
            run_to_completion(&mut command_in_dir("openssl", &folder, &line), "", TIMEOUT);
        assert_eq!(
            outcome.code == Some(0),
            error.is_none(),
            "{options}: {outcome:?}"
        );
        assert!(
            error.is_none_or(|error| server.wait_for_log_line(error, TIMEOUT)),
            "{options}"
        );
    }
    fs::remove_dir_all(folder).expect("the directory exists");
}
