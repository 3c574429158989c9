//! Tests for TLS between members: certificate checks, rotation, revocation and auto TLS.

use std::fs;
use std::net::TcpStream;
use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;
use std::time::Duration;

use kvorum_e2e::certificates::TestCa;
use kvorum_e2e::cluster::TestCluster;
use kvorum_e2e::peers::ServerUnderTest;
use kvorum_e2e::warnings::{self, causes};
use kvorum_e2e::{http, on_each_server};

on_each_server!(
    tls_cluster_elects_replicates_and_restarts,
    follower_receives_snapshot_over_tls,
    peer_certificate_from_unknown_ca_is_rejected,
    certificates_are_replaced_without_a_restart,
    peer_auto_tls_generates_and_keeps_certificates,
    revoked_peer_certificate_is_rejected,
    peer_with_disallowed_cn_or_hostname_is_rejected,
    peer_address_must_match_certificate_san,
    peers_need_common_tls_version_and_cipher_suite
);

/// Timeout for a log line to appear.
const TIMEOUT: Duration = Duration::from_secs(120);

const REJECTION_LOG_LINE: &str = "rejected connection on peer endpoint";

/// Errors that mean the peer disconnected on its own, or never used a spare connection of its pool.
const DISCONNECT_ERRORS: [&str; 4] = [
    "os error",
    "broken pipe",
    "connection reset",
    "timed out waiting for the client's first request",
];

/// The member presents `CERTIFICATE.pem` and requires peer certificates signed by `AUTHORITY.pem`.
fn add_peer_tls_flags(
    cluster: &mut TestCluster,
    member: usize,
    certificate: &str,
    authority: &str,
) {
    let path = |name: &str| {
        let path = cluster.folder().join(name);
        path.to_str().expect("a path in UTF-8").to_owned()
    };
    let (cert, key) = (
        path(&format!("{certificate}.pem")),
        path(&format!("{certificate}.key")),
    );
    let authority = path(&format!("{authority}.pem"));
    let flags = [
        "--peer-cert-file",
        &cert,
        "--peer-key-file",
        &key,
        "--peer-trusted-ca-file",
        &authority,
        "--peer-client-cert-auth",
    ];
    cluster.add_flags(member, &flags);
}

/// Prepares three members with certificates `n0.pem` to `n2.pem`, signed by `ca.pem`.
fn prepare_tls_cluster(
    subjects: [ServerUnderTest; 3],
    flags: &[&str],
) -> Option<(TestCluster, TestCa)> {
    let mut cluster = TestCluster::new_unstarted(&subjects, flags)?;
    cluster.enable_peer_tls();
    let authority = TestCa::new(cluster.folder(), "ca");
    for member in 0..3 {
        let name = format!("n{member}");
        authority.issue_certificate(&name, &name, &["127.0.0.1", "localhost"]);
        add_peer_tls_flags(&mut cluster, member, &name, "ca");
    }
    Some((cluster, authority))
}

/// Puts through each member, and reads it through the next.
fn check_puts_replicate_from_each_member(cluster: &TestCluster, round: &str) {
    for member in 0..cluster.size() {
        let key = format!("{round}by{member}");
        cluster.etcdctl_ok_on(member, &["put", &key, "v"]);
        let next = (member + 1) % cluster.size();
        let read = cluster.etcdctl_ok_on(next, &["get", &key, "--print-value-only"]);
        assert_eq!(read, "v\n");
    }
    cluster.wait_for_equal_hashes();
}

/// Generates peer traffic: replication under each leader, forwarded lease requests and a failover.
fn exercise_peer_traffic(cluster: &mut TestCluster) {
    for leader in [0, 1, 2] {
        cluster.move_leader_to(leader);
        check_puts_replicate_from_each_member(cluster, &format!("leader{leader}"));
    }
    let granted = cluster.etcdctl_ok_on(1, &["lease", "grant", "300"]);
    let id = granted.split_whitespace().nth(1).expect("an ID").to_owned();
    for member in 0..3 {
        let kept = cluster.etcdctl_ok_on(member, &["lease", "keep-alive", "--once", &id]);
        assert!(
            kept.contains("keepalived with TTL(300)"),
            "{member}: {kept}"
        );
        let output = cluster.etcdctl_ok_on(member, &["lease", "timetolive", &id]);
        assert!(
            output.contains("granted with TTL(300s)"),
            "{member}: {output}"
        );
    }
    let leader = cluster.wait_for_leader();
    cluster.kill(leader);
    cluster.put("after", "death");
    cluster.restart(leader);
    check_puts_replicate_from_each_member(cluster, "again");
    for member in 0..3 {
        let page = http::get(cluster.client_port(member), "/version").expect("an HTTP response");
        assert!(page.body.contains("\"etcdcluster\":\"3."), "{}", page.body);
    }
}

fn tls_cluster_elects_replicates_and_restarts(subject: ServerUnderTest) {
    warnings::allow(causes::BAD_HANDSHAKE);
    let Some((mut cluster, _)) = prepare_tls_cluster([subject; 3], &[]) else {
        return;
    };
    cluster.launch_all();
    exercise_peer_traffic(&mut cluster);
    // Plaintext requests are rejected.
    let port = cluster.peer_port(0);
    let page = http::get(port, "/members");
    assert!(!page.is_ok_and(|page| page.status == 200));
    assert!(cluster.wait_for_log_line(0, REJECTION_LOG_LINE, TIMEOUT));
    let expected_error = "first record does not look like a TLS handshake";
    assert!(cluster.wait_for_log_line(0, expected_error, TIMEOUT));
    // Idle connections must not block other peers.
    let silent: Vec<TcpStream> = (0..50)
        .map(|_| TcpStream::connect(("127.0.0.1", port)).expect("an open port"))
        .collect();
    cluster.restart(1);
    check_puts_replicate_from_each_member(&cluster, "beside");
    drop(silent);
}

#[test]
fn peer_tls_interoperates_with_official_members() {
    use ServerUnderTest::{Kvorum, Official371};
    let Some((mut cluster, _)) = prepare_tls_cluster([Official371, Kvorum, Kvorum], &[]) else {
        return;
    };
    cluster.launch_all();
    exercise_peer_traffic(&mut cluster);
}

fn follower_receives_snapshot_over_tls(subject: ServerUnderTest) {
    let flags = [
        "--snapshot-count=20",
        "--snapshot-catchup-entries=5",
        "--election-timeout=5000",
    ];
    let Some((mut cluster, _)) = prepare_tls_cluster([subject; 3], &flags) else {
        return;
    };
    cluster.launch_all();
    check_snapshot_catch_up(&mut cluster);
}

#[test]
fn snapshots_over_tls_interoperate_with_official_members() {
    use ServerUnderTest::{Kvorum, Official371};
    let flags = [
        "--snapshot-count=20",
        "--snapshot-catchup-entries=5",
        "--election-timeout=5000",
    ];
    for (sender, receiver) in [(Kvorum, Official371), (Official371, Kvorum)] {
        let Some((mut cluster, _)) = prepare_tls_cluster([receiver, sender, sender], &flags) else {
            return;
        };
        cluster.launch_all();
        check_snapshot_catch_up(&mut cluster);
    }
}

/// Makes member 0 fall behind so that it needs a snapshot.
fn check_snapshot_catch_up(cluster: &mut TestCluster) {
    cluster.kill(0);
    let leader = cluster.wait_for_leader();
    for number in 0..60 {
        cluster.etcdctl_ok_on(leader, &["put", &format!("k{number}"), "v"]);
    }
    cluster.wait_until_log_is_shorter(leader, 60);
    cluster.launch(0);
    assert!(cluster.wait_for_log_line(leader, "sent database snapshot", TIMEOUT));
    cluster.wait_ready(0);
    check_puts_replicate_from_each_member(cluster, "after");
    let count = cluster.etcdctl_ok_on(0, &["get", "k", "--prefix", "--keys-only"]);
    assert_eq!(count.split_whitespace().count(), 60, "{count}");
}

fn peer_certificate_from_unknown_ca_is_rejected(subject: ServerUnderTest) {
    warnings::allow(causes::BAD_HANDSHAKE);
    let Some((mut cluster, authority)) = prepare_tls_cluster([subject; 3], &[]) else {
        return;
    };
    cluster.launch_all();
    cluster.kill(2);
    let stranger = TestCa::new(cluster.folder(), "stranger");
    stranger.issue_certificate("n2", "n2", &["127.0.0.1"]);
    cluster.launch(2);
    // Connections fail in both directions.
    for member in 0..3 {
        assert!(
            cluster.wait_for_log_line(member, REJECTION_LOG_LINE, TIMEOUT),
            "{member}"
        );
    }
    cluster.put("without", "it");
    assert_eq!(cluster.endpoint_status(2).map_or(0, |it| it.leader), 0);
    // The member rejoins as soon as it has a valid certificate.
    authority.issue_certificate("n2", "n2", &["127.0.0.1"]);
    cluster.wait_ready(2);
    check_puts_replicate_from_each_member(&cluster, "again");
}

fn certificates_are_replaced_without_a_restart(subject: ServerUnderTest) {
    warnings::allow(causes::BAD_HANDSHAKE);
    let Some((mut cluster, _old)) = prepare_tls_cluster([subject; 3], &[]) else {
        return;
    };
    let folder = cluster.folder().to_owned();
    let new = TestCa::new(&folder, "new");
    let read = |name: &str| fs::read_to_string(folder.join(name)).expect("a certificate");
    // While certificates change, both authorities are trusted.
    let both = read("ca.pem") + &read("new.pem");
    fs::write(folder.join("ca.pem"), both).expect("a file");
    cluster.launch_all();
    for member in 0..3 {
        let name = format!("n{member}");
        new.issue_certificate(&name, &name, &["127.0.0.1"]);
    }
    // This member trusts only the new CA, so the others must use their new certificates as client and as
    // server.
    cluster.kill(2);
    copy_file(&folder, "new.pem", "ca.pem");
    cluster.launch(2);
    cluster.wait_ready(2);
    cluster.move_leader_to(2);
    check_puts_replicate_from_each_member(&cluster, "new");
    assert_eq!(
        count_logged_tls_rejections(&cluster, 2, ""),
        0,
        "{}",
        cluster.log_lines(2).join("\n")
    );
}

/// Restarts a member with extra flags and waits until a peer logs a rejection containing `text`.
fn restart_and_expect_rejection(
    cluster: &mut TestCluster,
    member: usize,
    flags: &[&str],
    text: &str,
) {
    let other = (member + 1) % 3;
    cluster.kill(member);
    let earlier = count_logged_tls_rejections(cluster, other, text);
    cluster.add_flags(member, flags);
    cluster.launch(member);
    cluster.poll_until(text, || {
        (count_logged_tls_rejections(cluster, other, text) > earlier).then_some(())
    });
    cluster.put("beside", "it");
}

/// Counts logged rejections that contain `text`. Ignores peers that disconnected because they were killed or
/// timed out.
fn count_logged_tls_rejections(cluster: &TestCluster, member: usize, text: &str) -> usize {
    let log = cluster.log_lines(member);
    let lines = log.iter();
    let lines = lines.filter(|line| line.contains(REJECTION_LOG_LINE) && line.contains(text));
    let lines = lines.filter(|line| !DISCONNECT_ERRORS.iter().any(|left| line.contains(left)));
    lines.count()
}

fn restart_and_expect_rejoin(cluster: &mut TestCluster, member: usize, flags: &[&str]) {
    let other = (member + 1) % 3;
    cluster.kill(member);
    // A summary of earlier rejections may come at any time.
    let count = |cluster: &TestCluster| {
        let log = cluster.log_lines(other).into_iter();
        let rejections =
            log.filter(|it| it.contains(REJECTION_LOG_LINE) && !it.contains("repeatedly"));
        rejections
            .filter(|line| !DISCONNECT_ERRORS.iter().any(|it| line.contains(it)))
            .count()
    };
    let earlier = count(cluster);
    cluster.add_flags(member, flags);
    cluster.launch(member);
    cluster.wait_ready(member);
    check_puts_replicate_from_each_member(cluster, "again");
    assert_eq!(count(cluster), earlier);
}

fn peer_auto_tls_generates_and_keeps_certificates(subject: ServerUnderTest) {
    warnings::allow(causes::BAD_HANDSHAKE);
    let Some(mut cluster) = TestCluster::new_unstarted(&[subject; 3], &["--peer-auto-tls"]) else {
        return;
    };
    cluster.enable_peer_tls();
    cluster.launch_all();
    exercise_peer_traffic(&mut cluster);
    let files = ["cert.pem", "key.pem"].map(|name| {
        let path = cluster.data_directory(1).join("fixtures/peer").join(name);
        (path.clone(), fs::read(path).expect("a file"))
    });
    let mode = fs::metadata(&files[1].0)
        .expect("a key")
        .permissions()
        .mode();
    assert_eq!(mode & 0o777, 0o600);
    // A restart reuses the generated certificate files.
    cluster.restart(1);
    check_puts_replicate_from_each_member(&cluster, "stay");
    for (path, bytes) in files {
        assert_eq!(
            fs::read(&path).expect("a file"),
            bytes,
            "{}",
            path.display()
        );
    }
    assert!(!http::get(cluster.peer_port(1), "/members").is_ok_and(|page| page.status == 200));
}

#[test]
fn auto_tls_certificates_are_interchangeable_with_etcd() {
    use ServerUnderTest::{Kvorum, Official371};
    let subjects = [Official371, Official371, Kvorum];
    let Some(mut cluster) = TestCluster::new_unstarted(&subjects, &["--peer-auto-tls"]) else {
        return;
    };
    cluster.enable_peer_tls();
    cluster.launch_all();
    check_puts_replicate_from_each_member(&cluster, "mixed");
    let file = |member| {
        cluster
            .data_directory(member)
            .join("fixtures/peer/cert.pem")
    };
    let (official, ours) = (file(1), file(2));
    let original = fs::read(&official).expect("a certificate");
    cluster.kill(1);
    cluster
        .replace_binary(1, Kvorum)
        .expect("the binary is installed");
    cluster.launch(1);
    cluster.wait_ready(1);
    check_puts_replicate_from_each_member(&cluster, "taken over");
    assert_eq!(fs::read(&official).expect("a certificate"), original);
    // An official member uses a certificate generated by Kvorum.
    cluster.kill(0);
    for name in ["cert.pem", "key.pem"] {
        let to = cluster.data_directory(0).join("fixtures/peer").join(name);
        fs::copy(ours.with_file_name(name), to).expect("a copy");
    }
    cluster.launch(0);
    cluster.wait_ready(0);
    check_puts_replicate_from_each_member(&cluster, "taken back");
}

fn revoked_peer_certificate_is_rejected(subject: ServerUnderTest) {
    warnings::allow(causes::BAD_HANDSHAKE);
    warnings::allow(&["closing connection with a revoked certificate"]);
    let Some((mut cluster, authority)) = prepare_tls_cluster([subject; 3], &[]) else {
        return;
    };
    authority.write_revocation_list("revoked.crl", &[]);
    let list = cluster.folder().join("revoked.crl");
    let list = list.to_str().expect("a path in UTF-8").to_owned();
    for member in 0..3 {
        cluster.add_flags(member, &["--peer-crl-file", &list]);
    }
    cluster.launch_all();
    check_puts_replicate_from_each_member(&cluster, "all good");
    // The CRL is reloaded at runtime.
    authority.write_revocation_list("revoked.crl", &["n2"]);
    let number = format!("transport: certificate serial {:x} revoked", 202);
    restart_and_expect_rejection(&mut cluster, 2, &[], &number);
    // The revoked member rejoins with a new certificate.
    authority.issue_certificate("n2", "n2", &["127.0.0.1"]);
    restart_and_expect_rejoin(&mut cluster, 2, &[]);
    // With a malformed CRL, official members reject every peer; ours keep the previous CRL.
    fs::write(&list, "rubbish").expect("a file");
    if subject == ServerUnderTest::Kvorum {
        assert!(cluster.wait_for_log_line(0, "x509: malformed crl", TIMEOUT));
        check_puts_replicate_from_each_member(&cluster, "malformed");
    } else {
        restart_and_expect_rejection(&mut cluster, 2, &[], "x509: malformed crl");
    }
}

fn peer_with_disallowed_cn_or_hostname_is_rejected(subject: ServerUnderTest) {
    warnings::allow(causes::BAD_HANDSHAKE);
    let hosts = ["127.0.0.1", "members.example"];
    for (flag, names, bad_name, bad_hosts) in [
        ("--peer-cert-allowed-cn", "n0,n1,n2", "n3", &hosts[..]),
        (
            "--peer-cert-allowed-hostname",
            "127.0.0.9,members.example",
            "n2",
            &hosts[..1],
        ),
    ] {
        let Some((mut cluster, authority)) = prepare_tls_cluster([subject; 3], &[]) else {
            return;
        };
        for member in 0..3 {
            cluster.add_flags(member, &[flag, names]);
            let name = format!("n{member}");
            authority.issue_certificate(&name, &name, &hosts);
        }
        cluster.launch_all();
        check_puts_replicate_from_each_member(&cluster, "all good");
        authority.issue_certificate("n2", bad_name, bad_hosts);
        let text = "client certificate authentication failed";
        restart_and_expect_rejection(&mut cluster, 2, &[], text);
        // Connections to the rejected member fail too.
        assert_eq!(cluster.endpoint_status(2).map_or(0, |it| it.leader), 0);
        authority.issue_certificate("n2", "n2", &hosts);
        restart_and_expect_rejoin(&mut cluster, 2, &[]);
    }
}

fn peer_address_must_match_certificate_san(subject: ServerUnderTest) {
    warnings::allow(causes::BAD_HANDSHAKE);
    let Some((mut cluster, authority)) = prepare_tls_cluster([subject; 3], &[]) else {
        return;
    };
    cluster.launch_all();
    // Outgoing connections use their own certificate, so that only its SANs vary.
    let path = |name: &str| {
        let path = cluster.folder().join(name);
        path.to_str().expect("a path in UTF-8").to_owned()
    };
    let (cert, key) = (path("caller.pem"), path("caller.key"));
    let flags = [
        "--peer-client-cert-file",
        &cert,
        "--peer-client-key-file",
        &key,
    ];
    authority.issue_certificate("caller", "caller", &["10.9.9.9"]);
    let text = "x509: certificate is valid for 10.9.9.9, not 127.0.0.1";
    restart_and_expect_rejection(&mut cluster, 2, &flags, text);
    authority.issue_certificate("caller", "caller", &["elsewhere.invalid"]);
    let text = "does not match any of DNSNames [\\\"elsewhere.invalid\\\"]";
    restart_and_expect_rejection(&mut cluster, 2, &[], text);
    // Any one SAN may match. Certificates without SANs are not checked.
    for names in [&["10.9.9.9", "localhost"][..], &[]] {
        authority.issue_certificate("caller", "caller", names);
        restart_and_expect_rejoin(&mut cluster, 2, &[]);
    }
    for member in 0..2 {
        restart_and_expect_rejoin(
            &mut cluster,
            member,
            &["--peer-skip-client-san-verification"],
        );
    }
    authority.issue_certificate("caller", "caller", &["10.9.9.9"]);
    restart_and_expect_rejoin(&mut cluster, 2, &[]);
}

fn peers_need_common_tls_version_and_cipher_suite(subject: ServerUnderTest) {
    warnings::allow(causes::BAD_HANDSHAKE);
    let Some((mut cluster, _)) = prepare_tls_cluster([subject; 3], &[]) else {
        return;
    };
    let (small, large) = (
        "TLS_ECDHE_ECDSA_WITH_AES_128_GCM_SHA256",
        "TLS_ECDHE_ECDSA_WITH_AES_256_GCM_SHA384",
    );
    cluster.add_flags(0, &["--tls-max-version=TLS1.2", "--cipher-suites", small]);
    cluster.launch_all();
    check_puts_replicate_from_each_member(&cluster, "all good");
    // Members 0 and 2 share no cipher suite.
    let old = ["--tls-max-version=TLS1.2", "--cipher-suites", large];
    cluster.move_leader_to(1);
    cluster.kill(2);
    cluster.add_flags(2, &old);
    cluster.launch(2);
    cluster.poll_until("a rejection", || {
        (count_logged_tls_rejections(&cluster, 0, "") > 0).then_some(())
    });
    restart_and_expect_rejoin(&mut cluster, 2, &["--cipher-suites", small]);
    // Members restricted to TLS 1.3 reject one restricted to TLS 1.2.
    for member in 0..2 {
        cluster.kill(member);
        let new = ["--tls-min-version=TLS1.3", "--tls-max-version=TLS1.3"];
        let list = cluster.initial_cluster_flag();
        cluster.replace_flags(member, &["--initial-cluster", &list]);
        add_peer_tls_flags(&mut cluster, member, &format!("n{member}"), "ca");
        cluster.add_flags(member, &new);
    }
    cluster.launch(0);
    cluster.launch(1);
    cluster.wait_ready(0);
    cluster.wait_ready(1);
    restart_and_expect_rejection(&mut cluster, 2, &[], "");
    restart_and_expect_rejoin(&mut cluster, 2, &["--tls-max-version=TLS1.3"]);
}

fn copy_file(folder: &Path, from: &str, to: &str) {
    fs::copy(folder.join(from), folder.join(to)).expect("a copy");
}
