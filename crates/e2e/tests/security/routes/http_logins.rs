//! Tests that a login over HTTP or through a proxy ends with the logout, or with its password, and that a proxy lends none.

use std::io::Read as _;

use kvorum_e2e::certificates::TestCa;
use kvorum_e2e::cluster::TestCluster;
use kvorum_e2e::grpc::LIMIT;
use kvorum_e2e::peers::ServerUnderTest::Kvorum;
use kvorum_e2e::process::BackgroundProcess;
use kvorum_e2e::server::free_port;
use serde_json::json;

use super::setup::{self, BASIC_ROOT, FORM, PASSWORD, parse_json, request_bytes, send};

#[test]
fn dashboard_login_works_only_there_and_ends_with_the_logout() {
    let cluster = setup::start_member(Kvorum, &[]).expect("Kvorum is built");
    let port = cluster.client_port(0);
    setup::enable_users(port);
    let own = "X-Kvorum-Dashboard: 1\r\n";
    let login = json!({ "name": "root", "password": PASSWORD }).to_string();
    let [first, second] = [(); 2].map(|()| {
        let reply = parse_json(&send(port, "POST /dashboard/api/login", own, &login));
        format!(
            "{own}Authorization: {}\r\n",
            reply["token"].as_str().expect("a token")
        )
    });
    let status = |path, headers| send(port, format!("POST {path}"), headers, "{}").status;
    assert_eq!(status("/dashboard/api/users", &first), 200);
    assert_eq!(status("/v3/auth/user/list", &first), 401);
    assert_eq!(status("/dashboard/api/logout", &first), 200);
    assert_eq!(status("/dashboard/api/users", &first), 401);
    assert_eq!(status("/dashboard/api/users", &second), 200);
}

#[test]
fn v2_watch_ends_with_its_password() {
    let cluster = setup::start_member(Kvorum, &["--enable-v2"]).expect("Kvorum is built");
    let port = cluster.client_port(0);
    setup::enable_users(port);
    setup::enable_v2_users(port);
    let set_user = |user: serde_json::Value| {
        let page = send(
            port,
            "PUT /v2/auth/users/bob",
            BASIC_ROOT,
            &user.to_string(),
        );
        assert!(page.status < 300, "{page:?}");
    };
    set_user(json!({ "user": "bob", "password": "old", "roles": ["root"] }));
    let bob = "Authorization: Basic Ym9iOm9sZA==\r\n";
    let mut watch =
        setup::connect_and_send(port, &request_bytes("GET /v2/keys/a?wait=true", bob, ""));
    watch.peek(&mut [0]).expect("the head of the response");
    set_user(json!({ "user": "bob", "password": "new" }));
    let put = send(
        port,
        "PUT /v2/keys/a",
        [BASIC_ROOT, FORM].concat(),
        "value=hidden",
    );
    assert_eq!(put.status, 201);
    let mut response = String::new();
    watch.read_to_string(&mut response).expect("the watch ends");
    assert!(
        response.starts_with("HTTP/1.1 200") && !response.contains("hidden"),
        "{response}"
    );
}

#[test]
fn v2_proxy_does_not_lend_its_certificate_to_anonymous_clients() {
    kvorum_e2e::warnings::allow(&["scheme is http or unix while"]);
    let mut cluster =
        TestCluster::new_unstarted(&[Kvorum], &setup::FLAGS).expect("Kvorum is built");
    TestCa::new(cluster.folder(), "ca").issue_certificate("root", "root", &["127.0.0.1"]);
    let tls = [
        "--cert-file=root.pem",
        "--key-file=root.key",
        "--trusted-ca-file=ca.pem",
    ];
    let secure = format!("https://127.0.0.1:{}", free_port());
    let listen = format!("--listen-client-urls={},{secure}", cluster.endpoint(0));
    let advertise = format!("--advertise-client-urls={secure}");
    cluster.add_flags(0, &tls);
    cluster.add_flags(
        0,
        &["--enable-v2", "--client-cert-auth", &listen, &advertise],
    );
    cluster.launch_all();
    let (_proxy, proxy_port) = setup::start_v2_proxy_with(&cluster, &tls);
    setup::enable_users(cluster.client_port(0));
    setup::enable_v2_users(cluster.client_port(0));
    for start in ["GET /v2/keys/", "GET /v2/auth/users"] {
        let statuses = ["", BASIC_ROOT].map(|login| send(proxy_port, start, login, "").status);
        assert_eq!(statuses, [401, 200], "{start}");
    }
}

#[test]
fn watch_through_the_grpc_proxy_ends_with_its_password() {
    let cluster = setup::start_member(Kvorum, &[]).expect("Kvorum is built");
    let port = cluster.client_port(0);
    setup::enable_users(port);
    let root = format!("Authorization: {}\r\n", setup::log_in(port, "root"));
    let call = |path, body| setup::call(port, path, &root, body);
    call("auth/user/grant", json!({ "user": "ann", "role": "root" }));
    let (_proxy, proxy_port) = setup::start_grpc_proxy(&cluster, &[]);
    let mut command = std::process::Command::new(kvorum_e2e::peers::kvorum_etcdctl_binary());
    command
        .env_clear()
        .arg(format!("--endpoints=127.0.0.1:{proxy_port}"));
    command.args(["--user=ann:secret", "--dial-timeout=60s", "watch", "a"]);
    let mut watch = BackgroundProcess::spawn(&mut command);
    let has_seen =
        |watch: &BackgroundProcess, value| watch.output_lines().iter().any(|it| it == value);
    cluster.poll_until("the watch", || {
        call("kv/put", json!({ "key": "YQ==", "value": "b2xk" }));
        has_seen(&watch, "old").then_some(())
    });
    call(
        "auth/user/changepw",
        json!({ "name": "ann", "password": "other" }),
    );
    call("kv/put", json!({ "key": "YQ==", "value": "bmV3" }));
    assert!(watch.wait_exit(LIMIT).is_some_and(|it| !it.0.success()));
    assert!(!has_seen(&watch, "new"));
}
