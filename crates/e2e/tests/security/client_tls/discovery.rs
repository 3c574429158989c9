//! Tests bootstrap through a discovery service that requires TLS, a client certificate and a password.

use std::fs;

use kvorum_e2e::on_each_server;
use kvorum_e2e::peers::{self, ServerUnderTest};
use kvorum_e2e::process::BackgroundProcess;
use kvorum_e2e::server::SingleMemberServer;
use kvorum_e2e::warnings::{self, causes};

use super::{
    CLIENT_AUTH, CLIENT_FLAGS, ENABLE_AUTH, TIMEOUT, as_strs, create_ca_and_certificates,
    expect_success, run_etcdctl, split_command_line, start_tls_server,
};

on_each_server!(discovery_uses_tls_and_logs_no_password);

/// `subject` is the discovery service; the new members are ours.
fn discovery_uses_tls_and_logs_no_password(subject: ServerUnderTest) {
    warnings::allow(causes::EXIT);
    warnings::allow(causes::ODD_SETTINGS);
    warnings::allow(&["sending the discovery password without TLS"]);
    let (folder, _ca) = create_ca_and_certificates();
    let Some(service) = start_tls_server(subject, &folder, &CLIENT_AUTH) else {
        return;
    };
    let url = service.endpoint();
    for line in ["put /_etcd/registry/t/_config/size 1"]
        .iter()
        .chain(&ENABLE_AUTH)
    {
        expect_success(run_etcdctl(
            &peers::kvorum_etcdctl_binary(),
            &folder,
            &url,
            &format!("{CLIENT_FLAGS} {line}"),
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
        (&url, "", user, "signed by unknown authority"),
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
            "missing.pem: no such file",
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
        let member = SingleMemberServer::new_unstarted(
            ServerUnderTest::Kvorum,
            &as_strs(&split_command_line(&folder, &flags)),
        )
        .expect("Kvorum is built");
        let mut command = member.launch_command(member.port());
        if login.is_empty() {
            command.envs([
                ("ETCD_DISCOVERY_USER", "app"),
                ("ETCD_DISCOVERY_PASSWORD", "secret"),
                ("ETCD_ROOT_PASSWORD", "secret"),
            ]);
        }
        let process = BackgroundProcess::spawn(&mut command);
        let found = process.wait_for_output_line(expected, 0, TIMEOUT);
        let log = process.output_lines().join("\n");
        assert!(found.is_some() && !log.contains("secret"), "{flags}: {log}");
    }
    fs::remove_dir_all(folder).expect("the directory exists");
}
