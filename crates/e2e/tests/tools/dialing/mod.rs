//! How members, proxies and tools reach each other: slow name servers, forward proxies, Unix sockets and wildcards.

mod forward_proxy;
mod own_host;
mod resolver;
mod s3;

use std::fs;
use std::net::TcpStream;
use std::path::PathBuf;
use std::process::Command;

use kvorum_e2e::certificates::TestCa;
use kvorum_e2e::grpc::LIMIT;
use kvorum_e2e::hosts::NamespaceHosts;
use kvorum_e2e::name_server::NameServer;
use kvorum_e2e::on_each_server;
use kvorum_e2e::peers::{ServerUnderTest, kvorum_etcdctl_binary};
use kvorum_e2e::process::{BackgroundProcess, run_to_completion};
use kvorum_e2e::server::{create_temp_dir, free_port};
use kvorum_e2e::warnings;

use crate::proxies::harness::{spawn_until_ready, wait_for_log};
use forward_proxy::MockForwardProxy;

on_each_server!(
    members_reach_each_other_through_forward_proxies,
    wildcard_listeners_serve_ipv4_despite_bindv6only,
);

const PEER_TLS: &str =
    "--peer-cert-file=node.pem --peer-key-file=node.key --peer-trusted-ca-file=ca.pem";
const CONNECTED: &str = "the proxy connected to a member's endpoint";

/// The surroundings in which a test runs its programs.
struct Site {
    etcd: PathBuf,
    folder: PathBuf,
    /// Words before each command.
    prefix: Vec<String>,
    variables: Vec<(&'static str, String)>,
}

impl Site {
    /// The folder gets a CA, and a certificate `node` that is valid for `db.test` only.
    fn new(subject: ServerUnderTest) -> Option<Self> {
        let (etcd, folder) = (subject.etcd_binary()?, create_temp_dir());
        TestCa::new(&folder, "ca").issue_certificate("node", "node", &["db.test"]);
        Some(Self {
            etcd,
            folder,
            prefix: Vec::new(),
            variables: Vec::new(),
        })
    }

    /// Kvorum's programs find `db.test` at the second name server, after 5 s.
    fn with_silent_name_server(test: &str, address: &str) -> Option<Self> {
        let mut site = Self::new(ServerUnderTest::Kvorum)?;
        let name_server = NameServer {
            local_hosts: vec!["db.test".to_owned()],
            follows_silent_server: true,
            ..NameServer::default()
        };
        site.prefix = name_server.start(test, address, &site.folder)?;
        Some(site)
    }

    fn command(&self, program: impl Into<PathBuf>, words: &str) -> Command {
        let mut command = Command::new("env");
        command.args(&self.prefix).arg(program.into());
        command.args(words.split_whitespace());
        let path = std::env::var_os("PATH").unwrap_or_default();
        command.env_clear().env("PATH", path);
        command.envs(self.variables.clone());
        command.current_dir(&self.folder);
        command
    }

    /// Starts a cluster and waits until it serves. A member is given as its client URL, and the peer URLs that it
    /// listens on and advertises.
    fn start_cluster(&self, members: &[[String; 3]], flags: &str) -> Vec<BackgroundProcess> {
        let named = || members.iter().enumerate();
        let cluster: Vec<_> = named().map(|(n, it)| format!("m{n}={}", it[2])).collect();
        let start = |(number, [client, listened, advertised]): (usize, &[String; 3])| {
            let words = format!(
                "--name=m{number} --listen-client-urls={client} --advertise-client-urls={client} \
                 --listen-peer-urls={listened} --initial-advertise-peer-urls={advertised} \
                 --initial-cluster={} --unsafe-no-fsync {flags}",
                cluster.join(",")
            );
            BackgroundProcess::spawn(&mut self.command(&self.etcd, &words))
        };
        let processes: Vec<_> = named().map(start).collect();
        for process in &processes {
            wait_for_log(process, "ready to serve client requests");
        }
        processes
    }

    /// Starts a gRPC proxy and returns it with its port, once it has connected to a member.
    fn start_grpc_proxy(&self, flags: &str) -> (BackgroundProcess, u16) {
        let port = free_port();
        let words = format!("grpc-proxy start --listen-addr=127.0.0.1:{port} {flags}");
        let proxy = spawn_until_ready(&mut self.command(&self.etcd, &words));
        wait_for_log(&proxy, CONNECTED);
        (proxy, port)
    }

    fn etcdctl_output(&self, words: &str) -> String {
        let command = &mut self.command(kvorum_etcdctl_binary(), words);
        let output = run_to_completion(command, "", LIMIT);
        output.stdout + &output.stderr
    }

    #[track_caller]
    fn assert_put_succeeds(&self, flags: &str) {
        let output = self.etcdctl_output(&format!("{flags} --command-timeout=50s put k v"));
        assert_eq!(output, "OK\n", "{flags}");
    }
}

impl Drop for Site {
    fn drop(&mut self) {
        let _ = fs::remove_dir_all(&self.folder);
    }
}

fn local_url(scheme: &str, port: u16) -> String {
    format!("{scheme}://127.0.0.1:{port}")
}

/// Each lookup takes 5 s, which is longer than a dial may take. The peers also look up each other's certificate name.
#[test]
fn members_and_clients_connect_while_the_first_name_server_is_silent() {
    let test = "members_and_clients_connect_while_the_first_name_server_is_silent";
    let Some(site) = Site::with_silent_name_server(test, "127.53.0.52") else {
        return;
    };
    let clients = [free_port(), free_port()];
    let members = clients.map(|client| {
        let peer = free_port();
        let named = format!("https://db.test:{peer}");
        [local_url("http", client), local_url("https", peer), named]
    });
    let _cluster = site.start_cluster(&members, &format!("{PEER_TLS} --peer-client-cert-auth"));
    site.assert_put_succeeds(&format!("--endpoints=db.test:{}", clients[0]));
}

#[test]
fn member_joins_while_the_first_name_server_is_silent() {
    let test = "member_joins_while_the_first_name_server_is_silent";
    let Some(site) = Site::with_silent_name_server(test, "127.53.0.54") else {
        return;
    };
    let [[client, listened, founder], [own_client, own_listened, own]] = [(); 2].map(|()| {
        let (client, peer) = (local_url("http", free_port()), free_port());
        [
            client,
            local_url("http", peer),
            format!("http://db.test:{peer}"),
        ]
    });
    let _cluster = site.start_cluster(&[[client.clone(), listened, founder.clone()]], "");
    let add = format!("--endpoints={client} member add m1 --learner --peer-urls={own}");
    let added = site.etcdctl_output(&add);
    assert!(added.contains("added as learner"), "{added}");
    let words = format!(
        "--name=m1 --listen-client-urls={own_client} --advertise-client-urls={own_client} \
         --listen-peer-urls={own_listened} --initial-advertise-peer-urls={own} \
         --initial-cluster=m0={founder},m1={own} --initial-cluster-state=existing"
    );
    let newcomer = BackgroundProcess::spawn(&mut site.command(&site.etcd, &words));
    wait_for_log(&newcomer, "ready to serve client requests");
}

/// The plan asks each peer once, in a new process whose first lookup takes as long as that request may.
#[test]
fn recovery_plan_finds_a_peer_while_the_first_name_server_is_silent() {
    let test = "recovery_plan_finds_a_peer_while_the_first_name_server_is_silent";
    let Some(site) = Site::with_silent_name_server(test, "127.53.0.53") else {
        return;
    };
    let members = ["127.0.0.1", "db.test"].map(|host| {
        let peer = free_port();
        [
            local_url("http", free_port()),
            local_url("http", peer),
            format!("http://{host}:{peer}"),
        ]
    });
    let mut cluster = site.start_cluster(&members, "");
    drop(cluster.remove(0));
    let command = &mut site.command(&site.etcd, "--name=m0 --kvorum-recover=plan");
    let plan = run_to_completion(command, "", LIMIT).stdout;
    assert!(
        plan.contains("this member") && !plan.contains("timeout"),
        "{plan}"
    );
}

/// The advertised ports are closed, so only the proxy leads to a member. `0.0.0.0` is not exempt from the proxy
/// as loopback addresses are, and needs no lookup.
fn members_reach_each_other_through_forward_proxies(subject: ServerUnderTest) {
    warnings::allow(&["HTTP_PROXY or HTTPS_PROXY applies to peer URLs"]);
    for (scheme, variable, flags, request) in [
        ("http", "HTTP_PROXY", "", "GET http://0.0.0.0:"),
        (
            "https",
            "https_proxy",
            "--peer-auto-tls",
            "CONNECT 0.0.0.0:",
        ),
    ] {
        let Some(mut site) = Site::new(subject) else {
            return;
        };
        let routes = [(); 2].map(|()| (free_port(), free_port()));
        let proxy = MockForwardProxy::start(&routes);
        site.variables = vec![(variable, proxy.url_with_password())];
        let members = routes.map(|(advertised, real)| {
            let advertised = format!("{scheme}://0.0.0.0:{advertised}");
            let client = local_url("http", free_port());
            [client, local_url(scheme, real), advertised]
        });
        let _cluster = site.start_cluster(&members, flags);
        let requests = proxy.request_lines();
        let was_sent = requests.iter().any(|line| line.starts_with(request));
        assert!(was_sent, "{requests:?}");
    }
}

#[test]
fn tools_and_grpc_proxy_honour_the_proxy_variables() {
    let mut site = Site::new(ServerUnderTest::Kvorum).expect("Kvorum is built");
    let (client, closed, peer) = (free_port(), free_port(), local_url("http", free_port()));
    let member = [local_url("http", client), peer.clone(), peer];
    let _cluster = site.start_cluster(&[member], "--enable-v2");
    let proxy = MockForwardProxy::start(&[(closed, client)]);
    let behind_proxy = format!("--endpoints=http://0.0.0.0:{closed}");

    site.variables = vec![("HTTPS_PROXY", proxy.url_with_password())];
    site.assert_put_succeeds(&behind_proxy);
    let (_grpc_proxy, port) = site.start_grpc_proxy(&behind_proxy);
    // The forward proxy has no route to these ports.
    site.assert_put_succeeds(&format!("--endpoints=127.0.0.1:{port}"));
    site.variables.push(("NO_PROXY", "0.0.0.0/8".to_owned()));
    site.assert_put_succeeds(&format!("--endpoints=0.0.0.0:{client}"));
    site.variables = vec![
        ("HTTPS_PROXY", proxy.url_with_password() + " # office"),
        ("ETCDCTL_ENDPOINTS", format!("0.0.0.0:{closed} # first")),
    ];
    site.assert_put_succeeds("");

    let wrong_password = proxy.url_with_password().replace("%40", "secret");
    site.variables = vec![("HTTPS_PROXY", wrong_password)];
    let output = site.etcdctl_output(&format!("{behind_proxy} --command-timeout=2s get k"));
    let names_cause = output.contains("proxyconnect tcp") && output.contains("407");
    assert!(names_cause && !output.contains("secret"), "{output}");

    site.variables = vec![
        ("HTTP_PROXY", proxy.url_with_password()),
        ("ETCDCTL_API", "2".to_owned()),
    ];
    let words = format!("{behind_proxy} --no-sync --timeout=50s --total-timeout=50s set k v");
    assert_eq!(site.etcdctl_output(&words), "v\n");
}

#[test]
fn unixs_socket_is_verified_by_its_name_without_the_port() {
    let site = Site::new(ServerUnderTest::Kvorum).expect("Kvorum is built");
    let members = [[1, 2, 2], [3, 4, 4]].map(|it| it.map(|port| format!("unixs://db.test:{port}")));
    let flags = format!("{PEER_TLS} --cert-file=node.pem --key-file=node.key");
    let _cluster = site.start_cluster(&members, &flags);
    let absolute = format!("unixs://{}/db.test:1", site.folder.display());
    for endpoint in ["unixs://db.test:1", "unixs:db.test:1", &absolute] {
        site.assert_put_succeeds(&format!("--endpoints={endpoint} --cacert=ca.pem"));
    }
    site.start_grpc_proxy("--endpoints=unixs://db.test:1 --cacert=ca.pem");
}

fn wildcard_listeners_serve_ipv4_despite_bindv6only(subject: ServerUnderTest) {
    let (Some(mut site), Some(hosts)) = (Site::new(subject), NamespaceHosts::new(1)) else {
        return;
    };
    site.prefix = hosts.command_prefix(0);
    let mut set_default = site.command("tee", "/proc/sys/net/ipv6/bindv6only");
    assert_eq!(
        run_to_completion(&mut set_default, "1", LIMIT).code,
        Some(0)
    );
    // The host's ports are all free.
    let member = ["http://0.0.0.0:1", "http://[::]:2", "http://127.0.0.1:2"].map(str::to_owned);
    let flags = "--listen-metrics-urls=http://0.0.0.0:3 --warning-unary-request-duration=1ns";
    let mut processes = site.start_cluster(&[member], flags);
    for (kind, address) in [("gateway", "[::]:4"), ("grpc-proxy", "0.0.0.0:5")] {
        let words = format!("{kind} start --endpoints=127.0.0.1:1 --listen-addr={address}");
        processes.push(spawn_until_ready(&mut site.command(&site.etcd, &words)));
    }
    wait_for_log(&processes[0], "serving metrics");
    for port in 1..=5 {
        let connected = TcpStream::connect((hosts.address(0), port));
        assert!(connected.is_ok(), "port {port}: {connected:?}");
    }
    site.assert_put_succeeds("--endpoints=127.0.0.1:1");
    wait_for_log(&processes[0], r#""remote":"127.0.0.1:"#);
}
