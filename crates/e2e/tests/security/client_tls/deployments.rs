//! Tests that start TLS clusters with the flags and certificates of kubeadm and of common systemd units. Only
//! paths and ports differ from real installations.

use std::fs;
use std::os::unix::net::UnixDatagram;
use std::path::Path;

use kvorum_e2e::cluster::TestCluster;
use kvorum_e2e::peers::ServerUnderTest;
use kvorum_e2e::process::BackgroundProcess;
use kvorum_e2e::server::free_port;
use kvorum_e2e::warnings::{self, causes};
use kvorum_e2e::{http, on_each_server};

use super::chains::{CA, RSA, issue_certificate};
use super::{TIMEOUT, as_strs, command_in_dir, run_openssl, split_command_line};

on_each_server!(
    kubeadm_starts_a_member_and_joins_a_learner,
    systemd_units_start_three_members
);

const SERVER_AND_CLIENT_EXTENSIONS: &str = "keyUsage=critical,digitalSignature,keyEncipherment\n\
    extendedKeyUsage=serverAuth,clientAuth\n\
    basicConstraints=critical,CA:FALSE\n\
    subjectAltName=DNS:localhost,IP:127.0.0.1,IP:::1";

/// Creates the files that kubeadm keeps in `/etc/kubernetes/pki/etcd`: RSA keys in PKCS 1, certificates named
/// `*.crt`.
fn create_kubeadm_certificates(folder: &Path) {
    for (name, extensions) in [
        ("ca", CA),
        ("server", SERVER_AND_CLIENT_EXTENSIONS),
        ("peer", SERVER_AND_CLIENT_EXTENSIONS),
        ("healthcheck-client", "extendedKeyUsage=clientAuth"),
    ] {
        issue_certificate(folder, name, "ca", RSA, extensions);
        run_openssl(
            folder,
            &format!("rsa -traditional -in {name}.key -out {name}.key"),
        );
        run_openssl(folder, &format!("x509 -in {name}.pem -out {name}.crt"));
    }
}

/// Starts a member with kubeadm's flags and returns its metrics port. `TestCluster` adds the name, the data
/// directory and the other URLs.
fn start_like_kubeadm(cluster: &mut TestCluster, member: usize) -> u16 {
    let metrics = free_port();
    let urls = format!(
        "--listen-client-urls=https://127.0.0.1:{},{} --listen-metrics-urls=http://127.0.0.1:{metrics}",
        free_port(),
        cluster.endpoint(member)
    );
    let flags = urls + "
        --cert-file={}/server.crt --key-file={}/server.key --trusted-ca-file={}/ca.crt --client-cert-auth=true
        --peer-cert-file={}/peer.crt --peer-key-file={}/peer.key --peer-trusted-ca-file={}/ca.crt
        --peer-client-cert-auth=true --snapshot-count=10000 --watch-progress-notify-interval=5s
        --feature-gates=InitialCorruptCheck=true";
    cluster.add_flags(
        member,
        &as_strs(&split_command_line(cluster.folder(), &flags)),
    );
    cluster.launch(member);
    for line in [
        "starting with client TLS",
        "serving metrics",
        "now serving peer/client/metrics",
        "ready to serve client requests",
        "serving client traffic securely",
    ] {
        let is_logged = cluster.wait_for_log_line(member, line, TIMEOUT);
        assert!(is_logged, "{line}: {:#?}", cluster.log_lines(member));
    }
    metrics
}

fn kubeadm_starts_a_member_and_joins_a_learner(subject: ServerUnderTest) {
    let Some(mut cluster) = TestCluster::new_unstarted(&[subject], &[]) else {
        return;
    };
    create_kubeadm_certificates(cluster.folder());
    cluster.enable_peer_tls();
    let client =
        "--cacert={}/ca.crt --cert={}/healthcheck-client.crt --key={}/healthcheck-client.key";
    cluster.enable_client_tls(split_command_line(cluster.folder(), client));
    let first = start_like_kubeadm(&mut cluster, 0);
    cluster.put("/registry/k", "v");
    let learner = cluster
        .add_member(subject, true)
        .expect("the binary exists");
    let second = start_like_kubeadm(&mut cluster, learner);
    cluster.change_membership(&["member", "promote", &cluster.member_id_hex(learner)]);
    for port in [first, second] {
        for probe in ["/livez", "/readyz", "/health?serializable=true"] {
            cluster.poll_until(probe, || {
                http::get(port, probe)
                    .ok()
                    .filter(|page| page.status == 200)
            });
        }
    }
    assert_eq!(
        cluster.etcdctl_ok_on(learner, &["get", "/registry/k"]),
        "/registry/k\nv\n"
    );
}

/// The systemd unit's `ExecStart=` line. All other settings are in its `EnvironmentFile=`.
const EXEC_START: &str = "
    --cert-file={}/server.pem --key-file={}/server.key --trusted-ca-file={}/ca.pem
    --peer-cert-file={}/server.pem --peer-key-file={}/server.key --peer-trusted-ca-file={}/ca.pem
    --logger=zap";

/// What tutorials for etcd 3.2 add to `ExecStart=`, including their wrong variable for the token.
const REPEATED_VARIABLES: &str = "
    --name=${ETCD_NAME} --data-dir=${ETCD_DATA_DIR} --listen-peer-urls=${ETCD_LISTEN_PEER_URLS}
    --listen-client-urls=${ETCD_LISTEN_CLIENT_URLS},http://127.0.0.1:0
    --advertise-client-urls=${ETCD_ADVERTISE_CLIENT_URLS}
    --initial-advertise-peer-urls=${ETCD_INITIAL_ADVERTISE_PEER_URLS} --initial-cluster=${ETCD_INITIAL_CLUSTER}
    --initial-cluster-token=${ETCD_INITIAL_CLUSTER} --initial-cluster-state=new";

fn systemd_units_start_three_members(subject: ServerUnderTest) {
    check_cluster_starts_from_systemd_units(subject, EXEC_START);
}

#[test]
fn systemd_units_may_repeat_environment_variables_as_flags() {
    warnings::allow(causes::ODD_SETTINGS);
    check_cluster_starts_from_systemd_units(
        ServerUnderTest::Kvorum,
        &format!("{REPEATED_VARIABLES} {EXEC_START}"),
    );
}

fn check_cluster_starts_from_systemd_units(subject: ServerUnderTest, exec_start: &str) {
    warnings::allow(causes::OPEN_DIRECTORY);
    warnings::allow(causes::PLAINTEXT_URL);
    warnings::allow(causes::TLS);
    let (Some(etcd), Some(mut cluster)) = (
        subject.etcd_binary(),
        TestCluster::new_unstarted(&[subject; 3], &[]),
    ) else {
        return;
    };
    let folder = cluster.folder().to_owned();
    issue_certificate(&folder, "ca", "ca", RSA, CA);
    issue_certificate(&folder, "server", "ca", RSA, SERVER_AND_CLIENT_EXTENSIONS);
    cluster.enable_peer_tls();
    cluster.enable_client_tls(split_command_line(
        &folder,
        "--cacert={}/ca.pem --cert={}/server.pem --key={}/server.key",
    ));
    let units = [0, 1, 2].map(|member| {
        let (client, peer, list) = (
            cluster.endpoint(member),
            cluster.peer_url(member),
            cluster.initial_cluster_flag(),
        );
        let local = free_port();
        let environment = format!(
            "ETCD_NAME=n{member}
             ETCD_DATA_DIR={{}}/n{member}
             ETCD_LISTEN_PEER_URLS={peer}
             ETCD_LISTEN_CLIENT_URLS={client},http://127.0.0.1:{local}
             ETCD_INITIAL_ADVERTISE_PEER_URLS={peer}
             ETCD_ADVERTISE_CLIENT_URLS={client}
             ETCD_INITIAL_CLUSTER={list}
             ETCD_INITIAL_CLUSTER_TOKEN=etcd-cluster
             ETCD_INITIAL_CLUSTER_STATE=new
             NOTIFY_SOCKET={{}}/notify{member}"
        );
        let environment = split_command_line(&folder, &environment);
        fs::create_dir(cluster.data_directory(member)).expect("a state directory");
        let socket = UnixDatagram::bind(folder.join(format!("notify{member}"))).expect("a socket");
        socket
            .set_nonblocking(true)
            .expect("the blocking mode is set");
        let variables = environment.iter().filter_map(|line| line.split_once('='));
        let expanded = variables
            .clone()
            .fold(exec_start.to_owned(), |line, (name, value)| {
                line.replace(&format!("${{{name}}}"), value)
            });
        let mut unit = command_in_dir(&etcd, &folder, &expanded);
        unit.env_clear().envs(variables);
        (BackgroundProcess::spawn(&mut unit), socket)
    });
    for (member, (process, socket)) in units.iter().enumerate() {
        let notified =
            process.wait_for_output_line("successfully notified init daemon", 0, TIMEOUT);
        assert!(notified.is_some(), "{}", process.output_lines().join("\n"));
        let mut message = [0; 64];
        let length = socket.recv(&mut message).expect("a notification");
        assert_eq!(message[..length].trim_ascii_end(), b"READY=1");
        cluster.etcdctl_ok_on(member, &["put", "k", "v"]);
    }
    assert_eq!(
        cluster
            .etcdctl_ok_on(0, &["member", "list"])
            .matches(", started,")
            .count(),
        3
    );
}
