//! Tests for TLS on both sides of a proxy, and for verification of endpoints found through SRV records.

use std::path::{Path, PathBuf};
use std::process::Command;

use kvorum_client::{Config, Tls, TlsOptions, fetch_page};
use kvorum_e2e::certificates::TestCa;
use kvorum_e2e::grpc::{LIMIT, block_on};
use kvorum_e2e::name_server;
use kvorum_e2e::peers::ServerUnderTest;
use kvorum_e2e::process::run_to_completion;
use kvorum_e2e::server::{SingleMemberServer, create_temp_dir, free_port};
use kvorum_e2e::warnings;

use crate::proxies::harness::{
    PROXY_KINDS, assert_etcdctl_prints, kvorum_binary, proxy_command, spawn_until_ready,
    start_member, start_proxy, wait_for_log,
};

/// Returns the member and the folder with its certificates. `{}` in the flags stands for that folder.
fn start_tls_member(flags: &str) -> (SingleMemberServer, PathBuf) {
    let folder = create_temp_dir();
    let ca = TestCa::new(&folder, "ca");
    TestCa::new(&folder, "other-ca");
    ca.issue_certificate(
        "server",
        "server",
        &["127.0.0.1", "localhost", "cluster.test"],
    );
    for name in ["nameless", "revoked"] {
        ca.issue_certificate(name, "", &["127.0.0.1"]);
    }
    ca.write_revocation_list("crl", &["revoked"]);
    let flags = expand_folder_placeholder(&folder, &[SERVER_FLAGS, flags].join(" "));
    let server = SingleMemberServer::start_with_tls(
        ServerUnderTest::Kvorum,
        &Vec::from_iter(flags.split_whitespace()),
    );
    (server.expect("Kvorum is built"), folder)
}

const SERVER_FLAGS: &str = "--cert-file={}/server.pem --key-file={}/server.key";
const CLIENT_FLAGS: &str = "--cacert={}/ca.pem --cert={}/nameless.pem --key={}/nameless.key";
const REQUIRE_CERTIFICATE: &str = "--trusted-ca-file={}/ca.pem";

fn expand_folder_placeholder(folder: &Path, flags: &str) -> String {
    flags.replace("{}", &folder.display().to_string())
}

fn serves_page(folder: &Path, port: u16, path: &str, certificate: Option<&str>) -> bool {
    let file = |extension| certificate.map(|name| folder.join(name).with_extension(extension));
    let options = TlsOptions {
        ca_file: Some(folder.join("ca.pem")),
        cert_file: file("pem"),
        key_file: file("key"),
        ..Default::default()
    };
    let config = Config {
        tls: Some(Tls::new(&options).expect("valid files")),
        dial_timeout: LIMIT,
        ..Config::new([format!("https://127.0.0.1:{port}")])
    };
    block_on(fetch_page(&config, path)).is_ok()
}

#[test]
fn proxies_use_mutual_tls_on_both_sides() {
    let (server, folder) = start_tls_member(REQUIRE_CERTIFICATE);
    let grpc_flags = [
        SERVER_FLAGS,
        CLIENT_FLAGS,
        REQUIRE_CERTIFICATE,
        "--client-crl-file={}/crl",
    ]
    .join(" ");
    for (kind, flags) in [("gateway", ""), ("grpc-proxy", &grpc_flags)] {
        let (_proxy, port) = start_proxy(
            kind,
            &server.endpoint(),
            &expand_folder_placeholder(&folder, flags),
        );
        let client = expand_folder_placeholder(&folder, CLIENT_FLAGS);
        assert_etcdctl_prints(port, &format!("{client} put k {kind}"), "OK");
        assert_etcdctl_prints(port, &format!("{client} get k --consistency=s"), kind);
        let served = [Some("nameless"), None, Some("revoked")]
            .map(|name| serves_page(&folder, port, "/metrics", name));
        assert_eq!(served, [true, false, kind == "gateway"]);
    }
    std::fs::remove_dir_all(folder).expect("removed");
}

#[test]
fn grpc_proxy_rejects_untrusted_member_unless_verification_is_skipped() {
    warnings::allow(&["--insecure-skip-tls-verify was given"]);
    let (server, folder) = start_tls_member("");
    let command = || proxy_command("grpc-proxy", free_port(), &server.endpoint());
    let outcome = run_to_completion(
        command()
            .arg("--cert")
            .arg(folder.join("server.pem"))
            .arg("--key")
            .arg(folder.join("server.key")),
        "",
        LIMIT,
    );
    assert!(outcome.stderr.contains("common name"), "{outcome:?}");
    let distrustful = spawn_until_ready(
        command()
            .args(["--debug", "--cacert"])
            .arg(folder.join("other-ca.pem")),
    );
    wait_for_log(&distrustful, "signed by unknown authority");
    let flags = expand_folder_placeholder(
        &folder,
        "--insecure-skip-tls-verify --auto-tls --data-dir={}",
    );
    let (_proxy, port) = start_proxy("grpc-proxy", &server.endpoint(), &flags);
    assert_etcdctl_prints(
        port,
        &expand_folder_placeholder(&folder, "--cacert={}/fixtures/proxy/cert.pem put k v"),
        "OK",
    );
    std::fs::remove_dir_all(folder).expect("removed");
}

#[test]
fn proxies_discover_and_verify_srv_endpoints() {
    warnings::allow(&["ignoring a discovered endpoint"]);
    let peer_port = free_port();
    let peer = format!("http://127.0.0.1:{peer_port}");
    let (secure, folder) = start_tls_member(&format!(
        "--listen-peer-urls={peer} --initial-advertise-peer-urls={peer} --initial-cluster=default={peer}"
    ));
    let plain = start_member();
    let records = [
        ("client-ssl._tcp.cluster", secure.port()),
        ("client-ssl._tcp.other", secure.port()),
        ("client-blue._tcp.cluster", plain.port()),
        ("server._tcp.cluster", peer_port),
    ];
    let records = records.map(|(name, port)| (format!("_etcd-{name}.test"), vec![port]));
    let test = "proxies_discover_and_verify_srv_endpoints";
    let Some(wrapper) =
        name_server::start_with_srv_records(test, "127.0.53.19", &folder, records.to_vec())
    else {
        return;
    };
    let etcd = |flags: String| {
        let mut command = Command::new(&wrapper[0]);
        command
            .args(&wrapper[1..])
            .arg(kvorum_binary())
            .current_dir(&folder)
            .args(flags.replace("{}", ".").split(' '));
        command
    };
    for (kind, trust) in PROXY_KINDS
        .into_iter()
        .zip([REQUIRE_CERTIFICATE, CLIENT_FLAGS])
    {
        let command = |port, flags| {
            etcd(format!(
                "{kind} start --listen-addr=127.0.0.1:{port} {trust} --discovery-srv={flags}"
            ))
        };
        for flags in ["other.test", "cluster.test --discovery-srv-name=blue"] {
            let outcome = run_to_completion(&mut command(free_port(), flags), "", LIMIT);
            assert!(
                outcome.stderr.contains("no discovered endpoint"),
                "{outcome:?}"
            );
        }
        let port = free_port();
        let _insecure = spawn_until_ready(&mut command(
            port,
            "cluster.test --discovery-srv-name=blue --insecure-discovery",
        ));
        assert_etcdctl_prints(port, "put k v", "OK");
        let port = free_port();
        let _verified = spawn_until_ready(&mut command(port, "cluster.test"));
        let put = if kind == "gateway" {
            "--cacert={}/ca.pem put k v"
        } else {
            "put k v"
        };
        assert_etcdctl_prints(port, &expand_folder_placeholder(&folder, put), "OK");
    }
    let port = free_port();
    let _v2 = spawn_until_ready(&mut etcd(format!(
        "--proxy=on --discovery-srv=cluster.test --listen-client-urls=https://127.0.0.1:{port} {SERVER_FLAGS} {REQUIRE_CERTIFICATE}"
    )));
    secure.poll_until("the version", || {
        serves_page(&folder, port, "/version", Some("nameless")).then_some(())
    });
    assert!(!serves_page(&folder, port, "/version", None));
    std::fs::remove_dir_all(folder).expect("removed");
}
