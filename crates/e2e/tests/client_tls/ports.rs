//! Rules of TLS ports: time limit, versions, cipher suites, revocation and the host whitelist.

use std::fs;
use std::io::{Read as _, Write as _};
use std::net::TcpStream;

use kvorum_e2e::grpc::block_on;
use kvorum_e2e::peers::Subject;
use kvorum_e2e::process::run;
use kvorum_e2e::server::free_port;
use kvorum_e2e::{http, on_each_server};

use super::{CLIENT_AUTH, LIMIT, SERVED, TestClient, command, get_health, new_authority, start};

on_each_server!(
    grpc_only_port_rejects_revoked_certificates,
    unfinished_handshakes_time_out,
    host_whitelist_applies_to_plaintext_only,
    clients_need_a_listed_version_and_cipher_suite,
);

fn grpc_only_port_rejects_revoked_certificates(subject: Subject) {
    let (folder, ca) = new_authority();
    ca.revoke("crl", &["client"]);
    let http_url = format!(
        "--listen-client-http-urls=https://127.0.0.1:{}",
        free_port()
    );
    let flags = [CLIENT_AUTH[1], "--client-crl-file={}/crl", &http_url];
    let Some(server) = start(subject, &folder, &flags) else {
        return;
    };
    for (certificate, expected) in [("server", "h2 415"), ("client", "closed")] {
        let client = TestClient {
            folder: &folder,
            certificate: Some(certificate),
            alpn: &["h2"],
        };
        let result = block_on(client.get_health(server.port()));
        assert!(result.starts_with(expected), "{certificate}: {result}");
    }
    fs::remove_dir_all(folder).expect("the directory exists");
}

fn unfinished_handshakes_time_out(subject: Subject) {
    let (folder, _ca) = new_authority();
    let Some(server) = start(subject, &folder, &[]) else {
        return;
    };
    let mut stalled = TcpStream::connect(("127.0.0.1", server.port())).expect("a connection");
    stalled
        .write_all(b"\x16\x03\x01\x02\x00")
        .expect("the header of a TLS record is sent");
    assert_eq!(get_health(&folder, None, server.port()), SERVED);
    assert!(server.logs("i/o timeout", LIMIT));
    stalled.set_read_timeout(Some(LIMIT)).expect("a timeout");
    stalled
        .read_to_end(&mut Vec::new())
        .expect("the server closes the connection");
    fs::remove_dir_all(folder).expect("the directory exists");
}

fn host_whitelist_applies_to_plaintext_only(subject: Subject) {
    let (folder, _ca) = new_authority();
    let (plain, secure) = (free_port(), free_port());
    let urls = format!("--listen-client-urls=http://127.0.0.1:{plain},https://127.0.0.1:{secure}");
    let Some(server) = start(subject, &folder, &[&urls, "--host-whitelist=etcd.example"]) else {
        return;
    };
    assert_eq!(http::get(plain, "/health").expect("a response").status, 421);
    assert_eq!(get_health(&folder, None, secure), SERVED);
    assert!(server.logs("ignoring key and cert files", LIMIT));
    assert!(http::get(secure, "/health").is_err());
    assert!(server.logs(
        "tls: first record does not look like a TLS handshake",
        LIMIT
    ));
    fs::remove_dir_all(folder).expect("the directory exists");
}

fn clients_need_a_listed_version_and_cipher_suite(subject: Subject) {
    let (folder, _ca) = new_authority();
    // Hardening guides still list the second one.
    let suites =
        "--cipher-suites=TLS_ECDHE_ECDSA_WITH_AES_128_GCM_SHA256,TLS_RSA_WITH_AES_128_GCM_SHA256";
    let Some(server) = start(subject, &folder, &[suites]) else {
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
        let outcome = run(&mut command("openssl", &folder, &line), "", LIMIT);
        assert_eq!(
            outcome.code == Some(0),
            error.is_none(),
            "{options}: {outcome:?}"
        );
        assert!(
            error.is_none_or(|error| server.logs(error, LIMIT)),
            "{options}"
        );
    }
    fs::remove_dir_all(folder).expect("the directory exists");
}
