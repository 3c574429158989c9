//! Tests for cluster bootstrap through a discovery service or DNS SRV records.

use std::process::Command;
use std::time::Duration;

use kvorum_e2e::certificates::TestCa;
use kvorum_e2e::cluster::TestCluster;
use kvorum_e2e::name_server::NameServer;
use kvorum_e2e::peers::{ServerUnderTest, third_party_file};
use kvorum_e2e::process::run_to_completion;
use kvorum_e2e::server::SingleMemberServer;
use kvorum_e2e::warnings::{self, causes};
use kvorum_e2e::{name_server, on_each_server, peers};

on_each_server!(
    cluster_bootstraps_through_discovery_service,
    tls_cluster_bootstraps_from_srv_records,
    system_roots_verify_peers_against_srv_domain,
    member_retries_until_peer_names_resolve,
    short_srv_domain_uses_dns_search_list,
    single_member_bootstraps_from_ssl_srv_record
);

/// Timeout for a log line to appear.
const TIMEOUT: Duration = Duration::from_secs(120);

fn cluster_bootstraps_through_discovery_service(subject: ServerUnderTest) {
    warnings::allow(causes::EXIT);
    let Some(service) = SingleMemberServer::start(subject, &[]) else {
        return;
    };
    let registry = TestCluster::new_unstarted(&[subject], &[]).expect("the release is installed");
    let size = "/_etcd/registry/token/_config/size";
    let put_in_registry = |key: &str, value: &str| {
        let endpoint = service.endpoint();
        let outcome = registry.etcdctl_at(&endpoint, &["put", key, value]);
        assert_eq!(outcome.code, Some(0), "{outcome:?}");
    };
    let endpoint = service.endpoint();
    let flags = [
        "--discovery-token",
        "token",
        "--discovery-endpoints",
        &endpoint,
    ];
    let mut cluster =
        TestCluster::new_unstarted(&[subject; 3], &[]).expect("the binary is installed");
    for member in 0..3 {
        cluster.replace_flags(member, &flags);
    }
    // The cluster size has not been set in the discovery service yet.
    cluster.launch(2);
    assert!(cluster.wait_for_log_line(2, "discovery: size key not found", TIMEOUT));
    cluster.kill(2);
    put_in_registry(size, "two");
    cluster.launch(2);
    assert!(cluster.wait_for_log_line(2, "discovery: size key is bad", TIMEOUT));
    cluster.kill(2);
    put_in_registry(size, "2");
    for member in 0..2 {
        cluster.launch(member);
    }
    for member in 0..2 {
        cluster.wait_ready(member);
    }
    // The third member exceeds the cluster size.
    cluster.launch(2);
    assert!(cluster.wait_for_log_line(2, "discovery: cluster is full", TIMEOUT));
    cluster.kill(2);
    cluster.etcdctl_ok(&["put", "k", "v"]);
    let list = cluster.etcdctl_ok(&["member", "list"]);
    assert_eq!(list.lines().count(), 2, "{list}");
    // A restart does not need the discovery service.
    drop(service);
    cluster.restart(0);
    cluster.etcdctl_ok(&["put", "k", "w"]);
}

/// As in a StatefulSet with a headless service: at first, a member can resolve only its own name.
fn member_retries_until_peer_names_resolve(subject: ServerUnderTest) {
    let Some(mut cluster) = TestCluster::new_unstarted(&[subject; 3], &[]) else {
        return;
    };
    // The name server has no records. Each member resolves names through its own hosts file.
    let test = "member_retries_until_peer_names_resolve";
    let address = match subject {
        ServerUnderTest::Kvorum => "127.0.53.21",
        _ => "127.0.53.22",
    };
    let folder = cluster.folder().to_owned();
    let Some(resolver) = name_server::start_with_srv_records(test, address, &folder, Vec::new())
    else {
        return;
    };
    let urls: Vec<String> = (0..3)
        .map(|member| format!("http://member{member}.test:{}", cluster.peer_port(member)))
        .collect();
    let list = urls.iter().enumerate();
    let list = list.map(|(member, url)| format!("n{member}={url}"));
    let list = list.collect::<Vec<_>>().join(",");
    let hosts = |member: usize| folder.join(format!("hosts{member}"));
    for (member, url) in urls.iter().enumerate() {
        let own = format!("127.0.0.1 localhost member{member}.test\n");
        std::fs::write(hosts(member), own).expect("a file");
        let flags = [
            "--initial-cluster",
            &list,
            "--initial-advertise-peer-urls",
            url,
        ];
        cluster.replace_flags(member, &flags);
        let file = hosts(member);
        let file = file.display();
        let script = format!("mount --bind {file} /etc/hosts && exec \"$0\" \"$@\"");
        let mut words = vec!["unshare", "--mount", "sh", "-c", &script];
        words.extend(resolver.iter().map(String::as_str));
        cluster.set_wrapper_command(member, &words);
        cluster.launch(member);
    }
    for member in 0..3 {
        assert!(
            cluster.wait_for_log_line(member, "started remote peer", TIMEOUT),
            "{member}"
        );
    }
    for member in 0..3 {
        let all = "127.0.0.1 localhost member0.test member1.test member2.test\n";
        std::fs::write(hosts(member), all).expect("a file");
    }
    for member in 0..3 {
        cluster.wait_ready(member);
    }
    cluster.etcdctl_ok(&["put", "k", "v"]);
    cluster.wait_for_equal_hashes();
}

#[test]
fn ssl_srv_record_rejects_plaintext_peer_url() {
    let Some(mut cluster) = TestCluster::new_unstarted(&[ServerUnderTest::Kvorum], &[]) else {
        return;
    };
    let port = cluster.peer_port(0);
    let test = "ssl_srv_record_rejects_plaintext_peer_url";
    let name = "_etcd-server-ssl-blue._tcp.example.com".to_owned();
    let records = vec![(name, vec![port])];
    let Some(wrapper) =
        name_server::start_with_srv_records(test, "127.0.53.8", cluster.folder(), records)
    else {
        return;
    };
    let wrapper: Vec<&str> = wrapper.iter().map(String::as_str).collect();
    let url = format!("http://localhost:{port}");
    let flags = [
        "--discovery-srv=example.com",
        "--discovery-srv-name=blue",
        "--initial-advertise-peer-urls",
        &url,
    ];
    cluster.replace_flags(0, &flags);
    cluster.set_wrapper_command(0, &wrapper);
    cluster.launch(0);
    let text = format!(
        "bootstrap at https://localhost:{port} from DNS for etcd-server-ssl-blue has scheme mismatch with expected peer {url}"
    );
    assert!(cluster.wait_for_log_line(0, &text, TIMEOUT));
    let (status, _) = cluster.wait_exit(0);
    assert_eq!(status.code(), Some(1));
}

/// `-ssl` records yield https URLs. A single member has no peers, so it needs no certificates.
fn single_member_bootstraps_from_ssl_srv_record(subject: ServerUnderTest) {
    let Some(mut cluster) = TestCluster::new_unstarted(&[subject], &[]) else {
        return;
    };
    let port = cluster.peer_port(0);
    let test = "single_member_bootstraps_from_ssl_srv_record";
    let address = match subject {
        ServerUnderTest::Kvorum => "127.0.53.23",
        _ => "127.0.53.24",
    };
    let records = vec![("_etcd-server-ssl._tcp.example.com".to_owned(), vec![port])];
    let Some(wrapper) =
        name_server::start_with_srv_records(test, address, cluster.folder(), records)
    else {
        return;
    };
    let wrapper: Vec<&str> = wrapper.iter().map(String::as_str).collect();
    let url = format!("https://localhost:{port}");
    let flags = [
        "--discovery-srv=example.com",
        "--initial-advertise-peer-urls",
        &url,
    ];
    cluster.replace_flags(0, &flags);
    cluster.set_wrapper_command(0, &wrapper);
    cluster.launch_all();
    cluster.etcdctl_ok(&["put", "k", "v"]);
    let list = cluster.etcdctl_ok(&["member", "list"]);
    assert!(list.contains(&format!(", {url}, ")), "{list}");
}

#[test]
fn cluster_bootstraps_from_srv_records() {
    let Some(mut cluster) = TestCluster::new_unstarted(&[ServerUnderTest::Kvorum; 3], &[]) else {
        return;
    };
    let ports: Vec<u16> = (0..3).map(|member| cluster.peer_port(member)).collect();
    let records = vec![("_etcd-server._tcp.example.com".to_owned(), ports)];
    let test = "cluster_bootstraps_from_srv_records";
    let Some(wrapper) =
        name_server::start_with_srv_records(test, "127.0.53.7", cluster.folder(), records)
    else {
        return;
    };
    let wrapper: Vec<&str> = wrapper.iter().map(String::as_str).collect();
    for member in 0..3 {
        let url = format!("http://localhost:{}", cluster.peer_port(member));
        let flags = [
            "--discovery-srv",
            "example.com",
            "--initial-advertise-peer-urls",
            &url,
        ];
        cluster.replace_flags(member, &flags);
        cluster.set_wrapper_command(member, &wrapper);
    }
    for member in 0..3 {
        cluster.launch(member);
    }
    for member in 0..3 {
        cluster.wait_ready(member);
    }
    cluster.etcdctl_ok(&["put", "k", "v"]);
    let list = cluster.etcdctl_ok(&["member", "list"]);
    assert_eq!(list.lines().count(), 3, "{list}");
    cluster.wait_for_equal_hashes();
}

/// As in Kubernetes: the domain is a headless service name that the search list completes. The DNS response
/// contains a CNAME and is too large for UDP.
fn short_srv_domain_uses_dns_search_list(subject: ServerUnderTest) {
    let Some(mut cluster) = TestCluster::new_unstarted(&[subject; 3], &[]) else {
        return;
    };
    let peers: Vec<u16> = (0..3).map(|member| cluster.peer_port(member)).collect();
    let clients: Vec<u16> = (0..3).map(|member| cluster.client_port(member)).collect();
    let server = NameServer {
        services: vec![
            ("_etcd-server._tcp.members.test".to_owned(), peers),
            ("_etcd-client._tcp.db.svc.cluster.test".to_owned(), clients),
        ],
        aliases: vec![(
            "_etcd-server._tcp.db.svc.cluster.test".to_owned(),
            "_etcd-server._tcp.members.test".to_owned(),
        )],
        truncates_udp: true,
        configuration: "# of a pod\n\nsearch  ns.svc.cluster.test\tsvc.cluster.test cluster.test\n\
            options ndots:5 edns0\n",
        ..NameServer::default()
    };
    let test = "short_srv_domain_uses_dns_search_list";
    let address = match subject {
        ServerUnderTest::Kvorum => "127.0.53.29",
        _ => "127.0.53.30",
    };
    let Some(wrapper) = server.start(test, address, cluster.folder()) else {
        return;
    };
    let wrapper: Vec<&str> = wrapper.iter().map(String::as_str).collect();
    for member in 0..3 {
        let url = format!("http://localhost:{}", cluster.peer_port(member));
        let flags = ["--discovery-srv=db", "--initial-advertise-peer-urls", &url];
        cluster.replace_flags(member, &flags);
        cluster.set_wrapper_command(member, &wrapper);
    }
    cluster.launch_all();
    cluster.etcdctl_ok(&["put", "k", "v"]);
    let list = cluster.etcdctl_ok(&["member", "list"]);
    assert_eq!(list.lines().count(), 3, "{list}");
    // A trailing dot marks the name as fully qualified.
    for (domain, is_found) in [("db", true), ("db.svc.cluster.test.", true), ("db.", false)] {
        for tool in [
            Some(peers::kvorum_etcdctl_binary()),
            third_party_file("etcd-3.7.1", "etcdctl"),
        ] {
            let Some(tool) = tool else { continue };
            let mut command = Command::new(wrapper[0]);
            command.args(&wrapper[1..]).arg(&tool);
            command.args(["--discovery-srv", domain, "get", "k", "--print-value-only"]);
            let outcome = run_to_completion(&mut command, "", TIMEOUT);
            assert_eq!(
                outcome.stdout == "v\n",
                is_found,
                "{tool:?} {domain}: {outcome:?}"
            );
        }
    }
}

/// Each member has a certificate for `host`. The CA is trusted through a flag or through the system roots.
fn check_tls_srv_discovery(
    subject: ServerUnderTest,
    test: &str,
    address: &str,
    host: &str,
    use_system_roots: bool,
) {
    let Some(mut cluster) = TestCluster::new_unstarted(&[subject; 3], &[]) else {
        return;
    };
    cluster.enable_peer_tls();
    let ports: Vec<u16> = (0..3).map(|member| cluster.peer_port(member)).collect();
    let records = vec![("_etcd-server-ssl._tcp.example.com".to_owned(), ports)];
    let folder = cluster.folder().to_owned();
    let Some(resolver) = name_server::start_with_srv_records(test, address, &folder, records)
    else {
        return;
    };
    let authority = TestCa::new(&folder, "ca");
    authority.issue_certificate("member", "member", &[host]);
    let path = |name: &str| {
        let path = folder.join(name);
        path.to_str().expect("a path in UTF-8").to_owned()
    };
    let (cert, key, ca) = (path("member.pem"), path("member.key"), path("ca.pem"));
    let trusted_by_system = format!("SSL_CERT_FILE={ca}");
    for member in 0..3 {
        let url = format!("https://localhost:{}", cluster.peer_port(member));
        let flags = [
            "--discovery-srv=example.com",
            "--initial-advertise-peer-urls",
            &url,
            "--peer-cert-file",
            &cert,
            "--peer-key-file",
            &key,
        ];
        cluster.replace_flags(member, &flags);
        let mut wrapper: Vec<&str> = resolver.iter().map(String::as_str).collect();
        if use_system_roots {
            wrapper.extend(["env", &trusted_by_system]);
        } else {
            cluster.add_flags(member, &["--peer-trusted-ca-file", &ca]);
        }
        cluster.set_wrapper_command(member, &wrapper);
    }
    cluster.launch_all();
    cluster.etcdctl_ok(&["put", "k", "v"]);
    let list = cluster.etcdctl_ok(&["member", "list"]);
    assert_eq!(list.matches(", https://localhost:").count(), 3, "{list}");
    cluster.wait_for_equal_hashes();
    if !use_system_roots {
        // A restarted member uses the stored membership.
        cluster.restart(1);
        cluster.etcdctl_ok_on(1, &["put", "k", "w"]);
        cluster.wait_for_equal_hashes();
    }
}

/// `-ssl` records yield https URLs, whose hosts must match the certificates.
fn tls_cluster_bootstraps_from_srv_records(subject: ServerUnderTest) {
    let test = "tls_cluster_bootstraps_from_srv_records";
    let address = match subject {
        ServerUnderTest::Kvorum => "127.0.53.25",
        _ => "127.0.53.26",
    };
    check_tls_srv_discovery(subject, test, address, "localhost", false);
}

/// Public CAs sign certificates for anyone, so the certificate must name the discovery domain.
fn system_roots_verify_peers_against_srv_domain(subject: ServerUnderTest) {
    let test = "system_roots_verify_peers_against_srv_domain";
    let address = match subject {
        ServerUnderTest::Kvorum => "127.0.53.27",
        _ => "127.0.53.28",
    };
    check_tls_srv_discovery(subject, test, address, "example.com", true);
}
