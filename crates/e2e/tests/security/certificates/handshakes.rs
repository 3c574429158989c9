//! Whom a member accepts, and what it logs about the others.

use std::io::{Read as _, Write as _};
use std::net::TcpStream;
use std::path::Path;
use std::process::Command;

use kvorum_e2e::on_each_server;
use kvorum_e2e::peers::ServerUnderTest;
use kvorum_e2e::process::BackgroundProcess;
use kvorum_e2e::server::free_port;

use super::{Files, TIMEOUT, assert_succeeds};

on_each_server!(
    limits_of_issuers_and_roots_are_enforced,
    invalid_server_name_is_ignored
);

fn limits_of_issuers_and_roots_are_enforced(subject: ServerUnderTest) {
    let files = Files::new(
        r#"
        leaf() { cert "$@" basicConstraints=CA:FALSE; cat "$2.pem" >> "$1.pem"; }
        cert strict strict $CA,pathlen:0; cert sub strict $CA; leaf too-deep sub; leaf direct strict
        cert clerk ca $CA keyUsage=critical,digitalSignature; leaf by-clerk clerk
        cert old old $CA; cert by-old old; openssl x509 -in old.pem -signkey old.key -days -1 -out expired.pem
        cert odd odd $CA 1.2.3.4=critical,ASN1:NULL; leaf by-odd odd
        cert pinned pinned $CA extendedKeyUsage=serverAuth
        cert policy ca $CA policyConstraints=critical,requireExplicitPolicy:0 certificatePolicies=critical,1.2.3
        leaf no-policy policy; leaf with-policy policy certificatePolicies=1.2.3
        cert corp ca $CA 'nameConstraints=critical,permitted;URI:.corp.test'
        leaf inside corp subjectAltName=URI:spiffe://a.corp.test/app; leaf outside corp subjectAltName=URI:spiffe://a.test/app
        cat ca.pem strict.pem expired.pem odd.pem pinned.pem > trusted.pem
        "#,
    );
    let Some(server) = files.serve(subject, "--trusted-ca-file={}/trusted.pem") else {
        return;
    };
    for name in ["direct", "sub", "clerk", "with-policy", "inside"] {
        assert!(files.is_accepted(&server, name), "{name}");
    }
    for (name, logged) in [
        (
            "too-deep",
            "too many intermediates for path length constraint",
        ),
        ("by-clerk", "certificate signed by unknown authority"),
        ("by-old", "certificate has expired or is not yet valid"),
        ("by-odd", "unhandled critical extension"),
        ("pinned", "certificate specifies an incompatible key usage"),
        ("no-policy", "invalid policies"),
        ("outside", "is not permitted by any constraint"),
    ] {
        assert!(!files.is_accepted(&server, name), "{name}");
        assert!(
            server.wait_for_log_line(logged, TIMEOUT),
            "{name}: {:?}",
            server.log_lines()
        );
    }
}

fn invalid_server_name_is_ignored(subject: ServerUnderTest) {
    let files = Files::new("");
    let Some(server) = files.serve(subject, "--trusted-ca-file={}/ca.pem") else {
        return;
    };
    // With X448 first, the server asks for a second hello. The long ALPN list splits the hello into records.
    let fragmented = format!(
        "-max_send_frag 512 -alpn {0},{0},{0},http/1.1",
        "x".repeat(200)
    );
    for options in [
        "-tls1_2",
        "-tls1_3",
        "-tls1_3 -groups X448:P-256",
        &fragmented,
    ] {
        for name in ["localhost:2379", "etcd.0"] {
            let script = format!(
                r"printf 'GET /version HTTP/1.0\r\n\r\n' | openssl s_client -quiet -connect 127.0.0.1:{} -servername {name} -cert server.pem -key server.key {options}",
                server.port()
            );
            let outcome = files.run(Path::new("bash"), &["-c", &script]);
            assert!(
                outcome.stdout.contains("etcdserver"),
                "{name} {options}: {outcome:?}"
            );
        }
    }
}

#[test]
fn repeated_rejections_are_summarized() {
    let files = Files::new("");
    let server = files
        .serve(ServerUnderTest::Kvorum, "")
        .expect("our server");
    for _ in 0..20 {
        let mut socket = TcpStream::connect(("127.0.0.1", server.port())).expect("a connection");
        socket
            .write_all(b"GET / HTTP/1.1\r\n\r\n")
            .expect("an open connection");
        drop(socket.read_to_end(&mut Vec::new()));
    }
    let lines = server.poll_until("all rejections in the log", || {
        let lines = server
            .log_lines()
            .into_iter()
            .filter(|it| it.contains("rejected connection"));
        let lines: Vec<serde_json::Value> = lines
            .map(|it| serde_json::from_str(&it).expect("JSON"))
            .collect();
        let total: u64 = lines
            .iter()
            .map(|it| it["count"].as_u64().unwrap_or(1))
            .sum();
        (total == 20).then_some(lines)
    });
    assert!(lines.len() < 5, "{lines:?}");
    assert_eq!(
        lines[0]["remedy"],
        "use the same scheme, http or https, on both sides"
    );
}

#[test]
fn proxy_uses_a_renewed_certificate_unless_it_names_a_user() {
    let files = Files::new(
        "cert old old $CA; subject=/O=proxy cert proxy old; cat ca.pem old.pem > trusted.pem",
    );
    let subject = ServerUnderTest::Kvorum;
    let mut server = files
        .serve(subject, "--trusted-ca-file={}/trusted.pem")
        .expect("our server");
    let address = format!("127.0.0.1:{}", free_port());
    let line = format!(
        "grpc-proxy start --listen-addr={address} --endpoints={} --cacert=ca.pem --cert=proxy.pem --key=proxy.key",
        server.endpoint()
    );
    let etcd = subject.etcd_binary().expect("our server");
    let proxy = BackgroundProcess::spawn(
        Command::new(etcd)
            .current_dir(&files.0)
            .args(files.flags(&line)),
    );
    let put = |server: &kvorum_e2e::server::SingleMemberServer| {
        server.poll_until("a put through the proxy", || {
            (files.etcdctl(&address, "put k v").code == Some(0)).then_some(())
        });
    };
    put(&server);
    for change in [
        "subject=/O=proxy cert proxy ca; cp ca.pem trusted.pem",
        "subject=/CN=root cert proxy ca",
    ] {
        server.kill();
        files.change(change);
        server.restart();
        put(&server);
    }
    assert!(
        proxy
            .wait_for_output_line("has a common name", 0, TIMEOUT)
            .is_some()
    );
    assert_succeeds(&files.etcdctl(&address, "get k"));
}
