//! Tests for URL parsing: mistyped URLs are rejected with a specific error before they reach the Raft log,
//! and unambiguous variants are accepted.

use std::fs;
use std::process::Command;
use std::time::Duration;

use kvorum_e2e::cluster::TestCluster;
use kvorum_e2e::grpc::{RawGrpcConnection, RawGrpcError, block_on};
use kvorum_e2e::http;
use kvorum_e2e::on_each_server;
use kvorum_e2e::peers::{ServerUnderTest, kvorum_etcdctl_binary};
use kvorum_e2e::process::{BackgroundProcess, ProcessOutput, run_to_completion};
use kvorum_e2e::server::{SingleMemberServer, create_temp_dir, free_port};
use kvorum_e2e::warnings::{self, causes};
use kvorum_proto::etcdserverpb::{
    MemberAddRequest, MemberAddResponse, MemberListRequest, MemberListResponse,
    MemberUpdateRequest, MemberUpdateResponse, PutRequest, PutResponse,
};

on_each_server!(
    member_add_rejects_mistyped_peer_urls,
    known_peers_metric_lists_all_members_including_self,
);

/// Timeout for a startup, a log line or a command.
const TIMEOUT: Duration = Duration::from_secs(120);
const BAD_URLS: &str = "etcdserver: given member URLs are invalid";
/// URLs that official etcd also rejects in MemberAdd.
const REFUSED_BY_ALL: [&str; 9] = [
    "http://10.255.0. 2:2380",
    "http://${HOST}:2380",
    "http://{{ip}}:2380",
    r"http://a\b:2380",
    "http://a%b:2380",
    "http://[zz]:2380",
    "http://a|b:2380",
    "http://a:b",
    "http://a",
];
/// Unresolvable URLs. Official etcd accepts them and then waits for the member forever.
const REFUSED_BY_OURS: [&str; 7] = [
    "http://$HOST:2380",
    "http://$(HOST):2380",
    "http://<host>:2380",
    "http://10.255.0.256:2380",
    "http://a..b:2380",
    "http://:2380",
    "http://a:99999",
];

/// Makes a gRPC call and returns the response, or the error message.
fn call_rpc<Q: prost::Message, A: prost::Message + Default>(
    server: &SingleMemberServer,
    method: &str,
    request: &Q,
) -> Result<A, String> {
    let method = format!("etcdserverpb.{method}");
    block_on(async {
        let connection = RawGrpcConnection::open(server.port())
            .await
            .expect("the server accepts connections");
        let response = connection.call(&method, request).await;
        response.map_err(|failure| match failure {
            RawGrpcError::Status { message, .. } => message,
            RawGrpcError::Transport(text) => text,
        })
    })
}

fn add_member(server: &SingleMemberServer, url: &str) -> Result<(), String> {
    let request = MemberAddRequest {
        peer_ur_ls: vec![url.to_owned()],
        is_learner: false,
    };
    call_rpc::<_, MemberAddResponse>(server, "Cluster/MemberAdd", &request).map(drop)
}

fn list_members(server: &SingleMemberServer) -> MemberListResponse {
    let request = MemberListRequest { linearizable: true };
    call_rpc(server, "Cluster/MemberList", &request).expect("the members")
}

/// An unreachable voter would cost a single-member cluster its quorum.
fn member_add_rejects_mistyped_peer_urls(subject: ServerUnderTest) {
    warnings::allow(causes::BAD_PEER_URL);
    let Some(server) = SingleMemberServer::start(subject, &["--unsafe-no-fsync"]) else {
        return;
    };
    let ours = REFUSED_BY_OURS
        .iter()
        .filter(|_| subject == ServerUnderTest::Kvorum);
    for url in REFUSED_BY_ALL.iter().chain(ours) {
        assert_eq!(add_member(&server, url), Err(BAD_URLS.to_owned()), "{url}");
    }
    assert_eq!(list_members(&server).members.len(), 1);
    let put = PutRequest {
        key: "k".into(),
        ..PutRequest::default()
    };
    call_rpc::<_, PutResponse>(&server, "KV/Put", &put).expect("the cluster still accepts writes");
}

/// Official members commit any peer URL in MemberUpdate, then crash when they dial it.
#[test]
fn member_update_validates_and_normalizes_peer_urls() {
    warnings::allow(causes::BAD_PEER_URL);
    let server = SingleMemberServer::start(ServerUnderTest::Kvorum, &["--unsafe-no-fsync"])
        .expect("Kvorum is built");
    let id = list_members(&server).members[0].id;
    let update = |url: &str| {
        let request = MemberUpdateRequest {
            id,
            peer_ur_ls: vec![url.to_owned()],
        };
        call_rpc::<_, MemberUpdateResponse>(&server, "Cluster/MemberUpdate", &request).map(drop)
    };
    for url in REFUSED_BY_ALL.iter().chain(&REFUSED_BY_OURS) {
        assert_eq!(update(url), Err(BAD_URLS.to_owned()), "{url}");
    }
    assert_eq!(update(" HTTP://127.0.0.1:2/"), Ok(()));
    let urls = &list_members(&server).members[0].peer_ur_ls;
    assert_eq!(*urls, ["http://127.0.0.1:2"]);
}

/// Committed entries are applied unchanged, even if we would have rejected the request.
#[test]
fn mistyped_peer_url_committed_by_etcd_is_applied_unchanged() {
    const URL: &str = "http://10.255.0. 2:2380";
    let Some(mut official) = SingleMemberServer::start(ServerUnderTest::Official371, &[]) else {
        return;
    };
    let request = MemberUpdateRequest {
        id: list_members(&official).members[0].id,
        peer_ur_ls: vec![URL.to_owned()],
    };
    call_rpc::<_, MemberUpdateResponse>(&official, "Cluster/MemberUpdate", &request)
        .expect("official etcd accepts the URL");
    let before = list_members(&official).members;
    official.kill();
    let mut ours =
        SingleMemberServer::new_unstarted(ServerUnderTest::Kvorum, &[]).expect("Kvorum is built");
    kvorum_e2e::folder::copy_recursively(&official.data_directory(), &ours.data_directory());
    ours.launch();
    ours.wait_ready();
    let after = list_members(&ours).members;
    assert_eq!(after[0].peer_ur_ls, [URL]);
    assert_eq!(after[0].id, before[0].id);
}

fn run_server_expecting_exit_without_files(
    variables: &[(&str, &str)],
    arguments: &[&str],
) -> ProcessOutput {
    let folder = create_temp_dir();
    let mut command = Command::new(
        ServerUnderTest::Kvorum
            .etcd_binary()
            .expect("Kvorum is built"),
    );
    command.env_clear().envs(variables.iter().copied());
    command.current_dir(&folder).args(arguments);
    let outcome = run_to_completion(&mut command, "", TIMEOUT);
    let created = fs::read_dir(&folder).expect("the directory exists").count();
    assert_eq!(created, 0, "no files may be created");
    let _ = fs::remove_dir_all(&folder);
    outcome
}

#[test]
fn unexpanded_variable_in_url_fails_startup() {
    for host in [
        "${POD_IP}",
        "$POD_IP",
        "$(POD_IP)",
        "{{ pod_ip }}",
        "<pod-ip>",
        "%POD_IP%",
    ] {
        let url = format!("http://{host}:2379");
        for flag in [
            "advertise-client-urls",
            "initial-advertise-peer-urls",
            "listen-client-urls",
            "listen-peer-urls",
        ] {
            let outcome =
                run_server_expecting_exit_without_files(&[], &[&format!("--{flag}={url}")]);
            assert!(outcome.code.is_some_and(|code| code != 0), "{outcome:?}");
            let names_setting = outcome.stderr.contains(flag) && outcome.stderr.contains(&url);
            assert!(names_setting, "{flag} {url}: {}", outcome.stderr);
        }
        let outcome =
            run_server_expecting_exit_without_files(&[("ETCD_ADVERTISE_CLIENT_URLS", &url)], &[]);
        assert!(outcome.code.is_some_and(|code| code != 0), "{outcome:?}");
        let names_setting = outcome.stderr.contains("ETCD_ADVERTISE_CLIENT_URLS");
        assert!(
            names_setting && outcome.stderr.contains(host),
            "{}",
            outcome.stderr
        );
        let list = format!("default={url}");
        let outcome = run_server_expecting_exit_without_files(
            &[],
            &["--initial-cluster", &list, "--data-dir=/dev/null/no"],
        );
        assert!(outcome.code.is_some_and(|code| code != 0), "{outcome:?}");
    }
}

/// Starts a member with URL lists that have stray quotes, commas and spaces, and checks the advertised URLs.
fn check_urls_are_normalized(form: &str, set_up: impl Fn(&mut Command, &[(&str, String)])) {
    let (client, peer) = (free_port(), free_port());
    let folder = create_temp_dir();
    let url = |port: u16| format!("http://127.0.0.1:{port}");
    let settings = [
        ("listen-client-urls", format!("\"{}\",", url(client))),
        ("advertise-client-urls", format!(",{}/ ", url(client))),
        ("listen-peer-urls", format!(" '{}'", url(peer))),
        (
            "initial-advertise-peer-urls",
            format!("HTTP://127.0.0.1:{peer},,"),
        ),
        ("initial-cluster", format!("\"default={}/\",", url(peer))),
        ("cors", "\"http://a:1\",\"http://b:1/\",".to_owned()),
    ];
    let mut command = Command::new(
        ServerUnderTest::Kvorum
            .etcd_binary()
            .expect("Kvorum is built"),
    );
    command.env_clear().current_dir(&folder);
    set_up(&mut command, &settings);
    let process = BackgroundProcess::spawn(&mut command);
    let ready = process.wait_for_output_line("ready to serve client requests", 0, TIMEOUT);
    assert!(
        ready.is_some(),
        "{form}: {}",
        process.output_lines().join("\n")
    );
    let response: MemberListResponse = block_on(async {
        let connection = RawGrpcConnection::open(client)
            .await
            .expect("the server accepts connections");
        let request = MemberListRequest::default();
        let response = connection.call("etcdserverpb.Cluster/MemberList", &request);
        response.await.expect("the members")
    });
    assert_eq!(response.members[0].client_ur_ls, [url(client)], "{form}");
    assert_eq!(response.members[0].peer_ur_ls, [url(peer)], "{form}");
    drop(process);
    let _ = fs::remove_dir_all(&folder);
}

#[test]
fn server_normalizes_url_lists_from_flags_environment_and_file() {
    check_urls_are_normalized("flags", |command, settings| {
        for (flag, value) in settings {
            command.arg(format!("--{flag}={value}"));
        }
    });
    check_urls_are_normalized("variables", |command, settings| {
        for (flag, value) in settings {
            let name = flag.to_uppercase().replace('-', "_");
            command.env(format!("ETCD_{name}"), value);
        }
    });
    check_urls_are_normalized("file", |command, settings| {
        let lines = settings.iter().map(|(flag, value)| {
            // A YAML block scalar preserves newlines and quotes.
            format!("{flag}: |\n  {}\n", value.trim_start())
        });
        let path = command
            .get_current_dir()
            .expect("a directory")
            .join("etcd.yaml");
        fs::write(&path, lines.collect::<String>()).expect("the file");
        command.arg("--config-file").arg(path);
    });
}

#[test]
fn etcdctl_accepts_sloppy_endpoint_lists() {
    let server = SingleMemberServer::start(ServerUnderTest::Kvorum, &["--unsafe-no-fsync"])
        .expect("Kvorum is built");
    let (url, port) = (server.endpoint(), server.port());
    let put = |variable: Option<&str>, arguments: &[&str]| {
        let mut command = Command::new(kvorum_etcdctl_binary());
        command.env_clear();
        command.envs(variable.map(|value| ("ETCDCTL_ENDPOINTS", value)));
        command.args(["put", "k", "v"]).args(arguments);
        run_to_completion(&mut command, "", TIMEOUT)
    };
    for list in [
        format!("{url},"),
        format!(",{url}"),
        format!("{url},,{url}"),
        format!("\"{url}\""),
        format!("\"{url}\",\"{url}\""),
        format!("\"{url},{url}\""),
        format!("'{url}', '{url}'"),
        format!("[\"{url}\", \"{url}\"]"),
        format!("HTTP://127.0.0.1:{port}"),
        format!(" {url} "),
        format!("{url}/"),
        format!("{url}\n{url}\n"),
        format!("{url},\r\n  {url}\r\n"),
        format!("127.0.0.1:{port},"),
    ] {
        let outcome = put(Some(&list), &[]);
        assert_eq!(outcome.stdout, "OK\n", "{list:?}: {}", outcome.stderr);
        let outcome = put(None, &["--endpoints", &list]);
        assert_eq!(outcome.stdout, "OK\n", "{list:?}: {}", outcome.stderr);
    }
    // These commands contact each endpoint separately or take peer URLs.
    let list = format!("\"{url}/\",");
    for arguments in [
        &["endpoint", "health"][..],
        &["endpoint", "status"],
        &["endpoint", "hashkv"],
        &[
            "member",
            "add",
            "b",
            "--learner",
            "--peer-urls='http://127.0.0.1:2/',",
        ],
    ] {
        let mut command = Command::new(kvorum_etcdctl_binary());
        command
            .env_clear()
            .args(arguments)
            .args(["--endpoints", &list]);
        let outcome = run_to_completion(&mut command, "", TIMEOUT);
        assert_eq!(outcome.code, Some(0), "{arguments:?}: {outcome:?}");
    }
    let urls = list_members(&server).members;
    let urls: Vec<_> = urls.iter().flat_map(|member| &member.peer_ur_ls).collect();
    assert!(
        urls.iter().any(|url| *url == "http://127.0.0.1:2"),
        "{urls:?}"
    );
    for list in [
        format!("{url};{url}"),
        format!("{url} {url}"),
        "http://127.0.0. 1:2379".to_owned(),
        "http://${HOST}:2379".to_owned(),
    ] {
        let outcome = put(None, &["--endpoints", &list]);
        assert_ne!(outcome.code, Some(0), "{list:?}");
        assert!(
            outcome.stderr.contains(&list),
            "{list:?}: {}",
            outcome.stderr
        );
    }
}

/// The labels and values of a metric at the first member.
fn metric_series_on_first_member(cluster: &TestCluster, name: &str) -> Vec<String> {
    let page = http::get(cluster.client_port(0), "/metrics").expect("an HTTP response");
    let lines = page.body.lines();
    let lines = lines.filter_map(|line| line.strip_prefix(name));
    let mut lines: Vec<String> = lines.map(str::to_owned).collect();
    lines.sort();
    lines
}

fn known_peers_metric_lists_all_members_including_self(subject: ServerUnderTest) {
    let Some(mut cluster) = TestCluster::start(&[subject], &[]) else {
        return;
    };
    let own = cluster.member_id_hex(0);
    let expect = |cluster: &TestCluster, others: &[(&str, u8)]| {
        let all = others.iter().copied().chain([(own.as_str(), 1)]);
        let mut expected: Vec<String> = all
            .map(|(remote, value)| format!("{{Local=\"{own}\",Remote=\"{remote}\"}} {value}"))
            .collect();
        expected.sort();
        cluster.poll_until(&format!("known peers {expected:?}"), || {
            (metric_series_on_first_member(cluster, "etcd_network_known_peers") == expected)
                .then_some(())
        });
    };
    expect(&cluster, &[]);
    let member = cluster
        .add_member(subject, true)
        .expect("the binary is installed");
    let list = cluster.etcdctl_ok(&["member", "list"]);
    let added = list.lines().find(|line| line.contains("unstarted"));
    let added = added.and_then(|line| line.split(',').next());
    let added = added.expect("the new member").to_owned();
    expect(&cluster, &[(&added, 1)]);
    let expect_active = |cluster: &TestCluster, value: u8| {
        let expected = format!("{{Local=\"{own}\",Remote=\"{added}\"}} {value}");
        cluster.poll_until(&format!("active peer {expected}"), || {
            (metric_series_on_first_member(cluster, "etcd_network_active_peers")
                == [expected.as_str()])
            .then_some(())
        });
    };
    cluster.launch(member);
    cluster.wait_ready(member);
    expect_active(&cluster, 1);
    cluster.change_membership(&["member", "remove", &added]);
    expect(&cluster, &[(&added, 0)]);
    // etcd resets the gauge only if the removed member happens to close its connections first.
    if subject == ServerUnderTest::Kvorum {
        expect_active(&cluster, 0);
    }
    cluster.kill(0);
    cluster.launch(0);
    cluster.wait_ready(0);
    expect(&cluster, &[(&added, 0)]);
}
