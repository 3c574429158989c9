//! Official releases of etcdctl, and ours, with certificates and users.

use std::fs;
use std::path::PathBuf;

use kvorum_e2e::grpc::{Connection, block_on};
use kvorum_e2e::on_each_server;
use kvorum_e2e::peers::{self, Subject, peer};
use kvorum_e2e::process::Process;
use kvorum_e2e::server::{Server, free_port};
use kvorum_proto::etcdserverpb::{AuthenticateRequest, AuthenticateResponse};

use super::{
    CLIENT, CLIENT_AUTH, ENABLE_AUTH, LIMIT, command, etcdctl, new_authority, start, stdout, strs,
    words,
};

on_each_server!(
    every_etcdctl_works_with_certificates_users_and_both,
    mirror_writes_to_a_secured_cluster,
    etcdctl_uses_a_given_token
);

fn every_etcdctl_works_with_certificates_users_and_both(subject: Subject) {
    let releases = ["etcd-3.4.23", "etcd-3.5.1", "etcd-3.7.1"];
    let official = releases
        .iter()
        .filter_map(|release| peer(release, "etcdctl"));
    for tool in official.chain([peers::etcdctl()]) {
        check_tool(subject, tool);
    }
}

fn check_tool(subject: Subject, tool: PathBuf) {
    let (folder, ca) = new_authority();
    ca.issue("app", "app", &[]);
    let [plain, secure] =
        ["http", "https"].map(|scheme| format!("{scheme}://127.0.0.1:{}", free_port()));
    let urls = format!("--listen-client-urls={plain},{secure}");
    let Some(_server) = start(subject, &folder, &[CLIENT_AUTH[0], CLIENT_AUTH[1], &urls]) else {
        return;
    };
    let with_certificate = |line: &str| {
        stdout(etcdctl(
            &tool,
            &folder,
            &secure,
            &format!("{CLIENT} {line}"),
        ))
    };
    for line in ENABLE_AUTH {
        with_certificate(line);
    }
    for (endpoint, identity) in [
        (&secure, "--cacert=ca.pem --cert=app.pem --key=app.key"),
        (&plain, "--user=app:secret"),
        (&secure, &format!("{CLIENT} --user=app --password=secret")),
    ] {
        let call = |line: &str| etcdctl(&tool, &folder, endpoint, &format!("{identity} {line}"));
        assert_eq!(stdout(call("put /k value")), "OK\n");
        assert_eq!(stdout(call("get /k")), "/k\nvalue\n");
        assert_eq!(stdout(call("lock /lock echo locked")), "locked\n");
        assert!(stdout(call("member list")).contains("started"));
        for forbidden in ["put k v", "user list"] {
            let error = call(forbidden).stderr;
            assert!(
                error.contains("permission denied"),
                "{tool:?} {identity}: {error}"
            );
        }
        let line = format!("--endpoints={endpoint} --dial-timeout=30s {identity} watch /k --rev=1");
        let watch = Process::spawn(&mut command(&tool, &folder, &line));
        assert!(
            watch.wait_for("value", 0, LIMIT).is_some(),
            "{:?}",
            watch.lines()
        );
    }
    with_certificate("--user=root:secret endpoint health");
    with_certificate("--user=root:secret snapshot save backup.db");
    fs::remove_dir_all(folder).expect("the directory exists");
}

fn mirror_writes_to_a_secured_cluster(subject: Subject) {
    let (folder, _ca) = new_authority();
    let (Some(source), Some(target)) = (
        Server::start(subject, &[]),
        start(subject, &folder, &CLIENT_AUTH),
    ) else {
        return;
    };
    let (tool, from, to) = (peers::etcdctl(), source.endpoint(), target.endpoint());
    let on_target = |line: &str| stdout(etcdctl(&tool, &folder, &to, &format!("{CLIENT} {line}")));
    for line in ENABLE_AUTH {
        on_target(line);
    }
    stdout(etcdctl(&tool, &folder, &from, "put /k v"));
    let line = format!(
        "--endpoints={from} --dial-timeout=30s make-mirror {to} --dest-insecure-transport=false --dest-cacert=ca.pem
         --dest-cert=client.pem --dest-key=client.key --dest-user=app --dest-password=secret"
    );
    let _mirror = Process::spawn(&mut command(&tool, &folder, &line));
    target.wait("mirrored key", || {
        (on_target("--user=app:secret get /k") == "/k\nv\n").then_some(())
    });
    fs::remove_dir_all(folder).expect("the directory exists");
}

fn etcdctl_uses_a_given_token(subject: Subject) {
    let (folder, _ca) = new_authority();
    let jwt = words(
        &folder,
        "--auth-token=jwt,priv-key={}/server.key,sign-method=ES256 --bcrypt-cost=4",
    );
    let Some(server) = Server::start(subject, &strs(&jwt)) else {
        return;
    };
    let call = |line: &str| etcdctl(&peers::etcdctl(), &folder, &server.endpoint(), line);
    for line in ENABLE_AUTH {
        stdout(call(line));
    }
    let login: AuthenticateResponse = block_on(async {
        let request = AuthenticateRequest {
            name: "app".into(),
            password: "secret".into(),
        };
        let connection = Connection::open(server.port()).await.expect("a connection");
        connection
            .call("etcdserverpb.Auth/Authenticate", &request)
            .await
            .expect("a token")
    });
    assert_eq!(
        stdout(call(&format!("--auth-jwt-token={} put /k v", login.token))),
        "OK\n"
    );
    assert!(
        call("--auth-jwt-token=wrong put /k v")
            .stderr
            .contains("invalid auth token")
    );
    fs::remove_dir_all(folder).expect("the directory exists");
}
