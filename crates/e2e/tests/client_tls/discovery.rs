//! A discovery service that requires TLS, a client certificate and a password.

use std::fs;

use kvorum_e2e::on_each_server;
use kvorum_e2e::peers::{self, Subject};
use kvorum_e2e::process::Process;
use kvorum_e2e::server::Server;

use super::{
    CLIENT, CLIENT_AUTH, ENABLE_AUTH, LIMIT, etcdctl, new_authority, start, stdout, strs, words,
};

on_each_server!(discovery_uses_tls_and_logs_no_password);

/// `subject` is the discovery service; the new members are ours.
fn discovery_uses_tls_and_logs_no_password(subject: Subject) {
    let (folder, _ca) = new_authority();
    let Some(service) = start(subject, &folder, &CLIENT_AUTH) else {
        return;
    };
    let url = service.endpoint();
    for line in ["put /_etcd/registry/t/_config/size 1"]
        .iter()
        .chain(&ENABLE_AUTH)
    {
        stdout(etcdctl(
            &peers::etcdctl(),
            &folder,
            &url,
            &format!("{CLIENT} {line}"),
        ));
    }
    let (bare, plain) = (url.replace("https://", ""), url.replace("https", "http"));
    let (ca, user) = (
        "--discovery-cacert={}/ca.pem",
        "--discovery-user=app:secret",
    );
    let ready = "ready to serve client requests";
    for (endpoint, trust, login, expected) in [
        (&url, ca, user, ready),
        (
            &bare,
            ca,
            "--discovery-user app --discovery-password secret",
            ready,
        ),
        (&bare, "--discovery-insecure-skip-tls-verify", "", ready),
        (&url, "", user, "UnknownIssuer"),
        (
            &url,
            ca,
            "--discovery-user=app:wrong-secret",
            "failed to join discovery cluster",
        ),
        (
            &url,
            "--discovery-cacert={}/missing.pem",
            user,
            "No such file",
        ),
        (
            &plain,
            "",
            user,
            "sending the discovery password without TLS",
        ),
    ] {
        let flags = format!(
            "--discovery-token=t --discovery-endpoints={endpoint} {trust} {login} --discovery-request-timeout=2s
             --discovery-cert={{}}/client.pem --discovery-key={{}}/client.key"
        );
        let member =
            Server::prepare(Subject::Kvorum, &strs(&words(&folder, &flags))).expect("Kvorum is built");
        let mut command = member.command(member.port());
        if login.is_empty() {
            command.envs([
                ("ETCD_DISCOVERY_USER", "app"),
                ("ETCD_DISCOVERY_PASSWORD", "secret"),
                ("ETCD_ROOT_PASSWORD", "secret"),
            ]);
        }
        let process = Process::spawn(&mut command);
        let found = process.wait_for(expected, 0, LIMIT);
        let log = process.lines().join("\n");
        assert!(found.is_some() && !log.contains("secret"), "{flags}: {log}");
    }
    fs::remove_dir_all(folder).expect("the directory exists");
}
