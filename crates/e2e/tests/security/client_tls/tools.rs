//! Tests that official etcdctl releases and ours authenticate with client certificates, passwords and tokens.

use std::fs;
use std::path::PathBuf;

use kvorum_e2e::grpc::{RawGrpcConnection, block_on};
use kvorum_e2e::on_each_server;
use kvorum_e2e::peers::{self, ServerUnderTest, third_party_file};
use kvorum_e2e::process::BackgroundProcess;
use kvorum_e2e::server::{SingleMemberServer, free_port};
use kvorum_e2e::warnings::{self, causes};
use kvorum_proto::etcdserverpb::{AuthenticateRequest, AuthenticateResponse};

use super::{
    CLIENT_AUTH, CLIENT_FLAGS, ENABLE_AUTH, TIMEOUT, as_strs, command_in_dir,
    create_ca_and_certificates, expect_success, run_etcdctl, split_command_line, start_tls_server,
};

on_each_server!(
    every_etcdctl_works_with_certificates_users_and_both,
    mirror_writes_to_a_secured_cluster,
    etcdctl_authenticates_with_auth_jwt_token_flag
);

fn every_etcdctl_works_with_certificates_users_and_both(subject: ServerUnderTest) {
    warnings::allow(causes::PLAINTEXT_URL);
    let releases = ["etcd-3.4.23", "etcd-3.5.1", "etcd-3.7.1"];
    let official = releases
        .iter()
        .filter_map(|release| third_party_file(release, "etcdctl"));
    for tool in official.chain([peers::kvorum_etcdctl_binary()]) {
        check_etcdctl_with_tls_and_auth(subject, tool);
    }
}

fn check_etcdctl_with_tls_and_auth(subject: ServerUnderTest, tool: PathBuf) {
    let (folder, ca) = create_ca_and_certificates();
    ca.issue_certificate("app", "app", &[]);
    let [plain, secure] =
        ["http", "https"].map(|scheme| format!("{scheme}://127.0.0.1:{}", free_port()));
    let urls = format!("--listen-client-urls={plain},{secure}");
    let Some(_server) =
        start_tls_server(subject, &folder, &[CLIENT_AUTH[0], CLIENT_AUTH[1], &urls])
    else {
        return;
    };
    let with_certificate = |line: &str| {
        expect_success(run_etcdctl(
            &tool,
            &folder,
            &secure,
            &format!("{CLIENT_FLAGS} {line}"),
        ))
    };
    for line in ENABLE_AUTH {
        with_certificate(line);
    }
    for (endpoint, identity) in [
        (&secure, "--cacert=ca.pem --cert=app.pem --key=app.key"),
        (&plain, "--user=app:secret"),
        (
            &secure,
            &format!("{CLIENT_FLAGS} --user=app --password=secret"),
        ),
    ] {
        let call =
            |line: &str| run_etcdctl(&tool, &folder, endpoint, &format!("{identity} {line}"));
        assert_eq!(expect_success(call("put /k value")), "OK\n");
        assert_eq!(expect_success(call("get /k")), "/k\nvalue\n");
        assert_eq!(expect_success(call("lock /lock echo locked")), "locked\n");
        assert!(expect_success(call("member list")).contains("started"));
        for forbidden in ["put k v", "user list"] {
            let error = call(forbidden).stderr;
            assert!(
                error.contains("permission denied"),
                "{tool:?} {identity}: {error}"
            );
        }
        let line = format!("--endpoints={endpoint} --dial-timeout=30s {identity} watch /k --rev=1");
        let watch = BackgroundProcess::spawn(&mut command_in_dir(&tool, &folder, &line));
        assert!(
            watch.wait_for_output_line("value", 0, TIMEOUT).is_some(),
            "{:?}",
            watch.output_lines()
        );
    }
    with_certificate("--user=root:secret endpoint health");
    with_certificate("--user=root:secret snapshot save backup.db");
    fs::remove_dir_all(folder).expect("the directory exists");
}

fn mirror_writes_to_a_secured_cluster(subject: ServerUnderTest) {
    let (folder, _ca) = create_ca_and_certificates();
    let (Some(source), Some(target)) = (
        SingleMemberServer::start(subject, &[]),
        start_tls_server(subject, &folder, &CLIENT_AUTH),
    ) else {
        return;
    };
    let (tool, from, to) = (
        peers::kvorum_etcdctl_binary(),
        source.endpoint(),
        target.endpoint(),
    );
    let on_target = |line: &str| {
        expect_success(run_etcdctl(
            &tool,
            &folder,
            &to,
            &format!("{CLIENT_FLAGS} {line}"),
        ))
    };
    for line in ENABLE_AUTH {
        on_target(line);
    }
    expect_success(run_etcdctl(&tool, &folder, &from, "put /k v"));
    let line = format!(
        "--endpoints={from} --dial-timeout=30s make-mirror {to} --dest-insecure-transport=false --dest-cacert=ca.pem
         --dest-cert=client.pem --dest-key=client.key --dest-user=app --dest-password=secret"
    );
    let _mirror = BackgroundProcess::spawn(&mut command_in_dir(&tool, &folder, &line));
    target.poll_until("mirrored key", || {
        (on_target("--user=app:secret get /k") == "/k\nv\n").then_some(())
    });
    fs::remove_dir_all(folder).expect("the directory exists");
}

fn etcdctl_authenticates_with_auth_jwt_token_flag(subject: ServerUnderTest) {
    let (folder, _ca) = create_ca_and_certificates();
    let jwt = split_command_line(
        &folder,
        "--auth-token=jwt,priv-key={}/server.key,sign-method=ES256 --bcrypt-cost=4",
    );
    let Some(server) = SingleMemberServer::start(subject, &as_strs(&jwt)) else {
        return;
    };
    let call = |line: &str| {
        run_etcdctl(
            &peers::kvorum_etcdctl_binary(),
            &folder,
            &server.endpoint(),
            line,
        )
    };
    for line in ENABLE_AUTH {
        expect_success(call(line));
    }
    let login: AuthenticateResponse = block_on(async {
        let request = AuthenticateRequest {
            name: "app".into(),
            password: "secret".into(),
        };
        let connection = RawGrpcConnection::open(server.port())
            .await
            .expect("a connection");
        connection
            .call("etcdserverpb.Auth/Authenticate", &request)
            .await
            .expect("a token")
    });
    assert_eq!(
        expect_success(call(&format!("--auth-jwt-token={} put /k v", login.token))),
        "OK\n"
    );
    assert!(
        call("--auth-jwt-token=wrong put /k v")
            .stderr
            .contains("invalid auth token")
    );
    fs::remove_dir_all(folder).expect("the directory exists");
}
