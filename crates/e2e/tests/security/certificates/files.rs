//! Certificate, key and CA files as people have them.

use std::fs;
use std::process::Command;

use kvorum_e2e::on_each_server;
use kvorum_e2e::peers::{ServerUnderTest, kvorum_etcdctl_binary};
use kvorum_e2e::process::run_to_completion;
use kvorum_e2e::server::SingleMemberServer;
use kvorum_e2e::warnings;

use super::{Files, TIMEOUT, assert_succeeds};

on_each_server!(mislabelled_keys_and_cut_off_bundles_work);

fn mislabelled_keys_and_cut_off_bundles_work(subject: ServerUnderTest) {
    warnings::allow(&["ignoring a certificate in the CA file"]);
    let files = Files::new(
        r"
        openssl genpkey -algorithm RSA -out client.key; cert client ca
        sed -i 's/ PRIVATE/ RSA PRIVATE/' client.key; sed -i 's/EC PRIVATE/PRIVATE/' server.key
        openssl pkey -in ca.key -pubout | sed 's/PUBLIC/EC/' > jwt.pub; openssl ec -in ca.key | sed 's/EC PRIVATE/ECDSA/' > jwt.key
        head -n 4 server.pem >> ca.pem; head -n 4 ca.pem >> server.pem
        ",
    );
    let flags = "--trusted-ca-file={}/ca.pem --bcrypt-cost=4 --auth-token=jwt,sign-method=ES256,priv-key={}/jwt.key,pub-key={}/jwt.pub";
    let Some(server) = files.serve(subject, flags) else {
        return;
    };
    for command in [
        "user add root:a",
        "user grant-role root root",
        "auth enable",
        "--user=root:a put k v",
    ] {
        let line = format!("--cacert=ca.pem --cert=client.pem --key=client.key {command}");
        assert_succeeds(&files.etcdctl(&server.endpoint(), &line));
    }
}

#[test]
fn system_cas_come_from_the_variables_of_openssl_and_files_may_be_pipes() {
    let files = Files::new("mkdir certs; cp ca.pem certs/company.crt");
    let server = files
        .serve(ServerUnderTest::Kvorum, "--trusted-ca-file={}/ca.pem")
        .expect("our server");
    let etcdctl = format!(
        "{} --endpoints={} --command-timeout=30s --cert <(cat server.pem) --key <(cat server.key) get k",
        kvorum_etcdctl_binary().display(),
        server.endpoint()
    );
    for variables in [
        "SSL_CERT_FILE=none SSL_CERT_DIR=missing:certs",
        "SSL_CERT_FILE=ca.pem SSL_CERT_DIR=missing",
    ] {
        files.change(&format!("{variables} {etcdctl}"));
    }
}

#[test]
fn start_error_names_the_file_the_cause_and_the_remedy() {
    let files = Files::new(
        r"
        openssl genrsa -out small.key 1024; cert small ca $LOCAL; openssl pkey -in small.key -pubout -out small.pub
        openssl ecparam -genkey -name secp256k1 -out curve.key; cert curve ca $LOCAL
        openssl ec -in server.key -aes128 -passout pass:secret -out locked.key
        openssl x509 -in ca.pem -outform DER -out ca.der
        ",
    );
    let jwt = "--auth-token=jwt,sign-method";
    for (flags, expected) in [
        (
            "--cert-file=small.pem --key-file=small.key",
            ["small.pem", "1024-bit RSA", "2048"],
        ),
        (
            "--cert-file=curve.pem --key-file=curve.key",
            ["curve.pem", "unsupported elliptic curve", "P-256"],
        ),
        (
            "--key-file=locked.key",
            ["locked.key", "encrypted", "openssl pkey"],
        ),
        (
            "--trusted-ca-file=ca.der",
            ["ca.der", "probably DER", "-inform DER"],
        ),
        (
            &format!("{jwt}=ES256,priv-key=locked.key"),
            ["locked.key", "encrypted", "openssl pkey"],
        ),
        (
            &format!("{jwt}=RS256,pub-key=small.pub"),
            ["small.pub", "type or size", "2048"],
        ),
    ] {
        let line = format!(
            "--listen-client-urls=https://127.0.0.1:0 --advertise-client-urls=https://127.0.0.1:0 --listen-peer-urls=http://127.0.0.1:0 \
             --cert-file=server.pem --key-file=server.key {flags}"
        );
        let mut command = Command::new(ServerUnderTest::Kvorum.etcd_binary().expect("our server"));
        let outcome = run_to_completion(
            command.current_dir(&files.0).args(files.flags(&line)),
            "",
            TIMEOUT,
        );
        let is_explained = outcome
            .stderr
            .lines()
            .any(|line| expected.iter().all(|it| line.contains(it)));
        assert!(
            outcome.code == Some(1) && is_explained,
            "{flags}: {outcome:?}"
        );
    }
}

#[test]
fn automatic_tls_replaces_a_damaged_pair_and_keeps_a_good_one() {
    warnings::allow(&["replacing the damaged self-signed certificate"]);
    let mut server = SingleMemberServer::start_with_tls(ServerUnderTest::Kvorum, &["--auto-tls"])
        .expect("our server");
    let key = server.data_directory().join("fixtures/client/key.pem");
    let first = fs::read(&key).expect("a key");
    let mut restart_with = |content: &[u8]| {
        server.kill();
        fs::write(&key, content).expect("a writable key");
        server.restart();
        fs::read(&key).expect("a key")
    };
    assert_eq!(restart_with(&first), first);
    assert!(!restart_with(b"").is_empty());
    assert_ne!(
        restart_with(&first),
        first,
        "the key of the previous certificate"
    );
}
