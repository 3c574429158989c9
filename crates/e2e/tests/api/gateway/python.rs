//! Tests the JSON gateway with two Python programs: OpenStack's etcd3gw client and the Schemathesis request
//! generator.

use std::process::Command;
use std::time::Duration;

use kvorum_e2e::on_each_server;
use kvorum_e2e::peers::{ServerUnderTest, client_sources_dir, third_party_file};
use kvorum_e2e::process::run_to_completion;
use kvorum_e2e::server::SingleMemberServer;
use kvorum_e2e::warnings::{self, causes};

const TIMEOUT: Duration = Duration::from_secs(600);

on_each_server!(python_etcd3gw_client_works);

/// Runs a script with the ports of new servers as arguments, and returns what it prints.
fn run_python_script_against_new_servers(
    script: &str,
    subjects: &[ServerUnderTest],
) -> Option<String> {
    let mut command = Command::new(third_party_file("client-python-gateway", "bin/python")?);
    let start =
        |subject: &ServerUnderTest| SingleMemberServer::start(*subject, &["--bcrypt-cost=4"]);
    let servers: Vec<SingleMemberServer> = subjects.iter().map(start).collect::<Option<_>>()?;
    command
        .arg(client_sources_dir().join("python").join(script))
        .args(servers.iter().map(|server| server.port().to_string()))
        // Hypothesis leaves a cache in the working directory.
        .current_dir(servers[0].data_directory().join(".."))
        .env_clear()
        .env("PYTHONHASHSEED", "0")
        .env("PYTHONIOENCODING", "utf-8");
    let outcome = run_to_completion(&mut command, "", TIMEOUT);
    assert_eq!(
        outcome.code,
        Some(0),
        "{}{}",
        outcome.stdout,
        outcome.stderr
    );
    Some(outcome.stdout)
}

fn python_etcd3gw_client_works(subject: ServerUnderTest) {
    let Some(output) = run_python_script_against_new_servers("with_etcd3gw.py", &[subject]) else {
        return;
    };
    assert_eq!(
        output,
        "version 3.7.1 members 1\n\
         gw/ä = two version 2\n\
         gw/b = three version 1\n\
         create False True\n\
         replace False True\n\
         delete True False\n\
         PUT gw/w1 1\n\
         PUT gw/w2 200000\n\
         DELETE gw/w1 0\n\
         lease 600 [b'gw/leased']\n\
         revoked [] -1\n\
         lock True False True True\n"
    );
}

#[test]
fn schemathesis_finds_no_server_error_or_schema_violation() {
    warnings::allow(causes::ALARM);
    warnings::allow(causes::BAD_PEER_URL);
    warnings::allow(causes::DOWNGRADE);
    warnings::allow(causes::MEMBERSHIP_CHANGE);
    warnings::allow(causes::USERS);
    let subjects = [ServerUnderTest::Kvorum, ServerUnderTest::Official371];
    if let Some(output) = run_python_script_against_new_servers("with_schemathesis.py", &subjects) {
        assert_eq!(
            output.lines().count(),
            52,
            "one line for each path:\n{output}"
        );
    }
}
