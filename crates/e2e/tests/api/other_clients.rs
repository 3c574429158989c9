//! Tests that run programs built on third-party client libraries for Python, Node and Rust.

use std::path::PathBuf;
use std::process::Command;
use std::time::Duration;

use kvorum_e2e::on_each_server;
use kvorum_e2e::peers::{ServerUnderTest, client_sources_dir, third_party_file};
use kvorum_e2e::process::run_to_completion;
use kvorum_e2e::server::SingleMemberServer;

const TIMEOUT: Duration = Duration::from_secs(120);

/// Runs a program against a fresh server. `address` formats its last argument: a URL or a port.
fn assert_program_output(
    subject: ServerUnderTest,
    program: PathBuf,
    script: &str,
    address: fn(&SingleMemberServer) -> String,
    expected: &str,
) {
    let Some(server) = SingleMemberServer::start(subject, &[]) else {
        return;
    };
    let mut command = Command::new(program);
    if !script.is_empty() {
        command.arg(client_sources_dir().join(script));
    }
    // By default, Node looks for packages next to the script, and Python's output encoding follows the
    // locale.
    if let Some(modules) = third_party_file("client-node", "node_modules") {
        command.env("NODE_PATH", modules);
    }
    command.env("PYTHONIOENCODING", "utf-8");
    let outcome = run_to_completion(command.arg(address(&server)), "", TIMEOUT);
    assert_eq!(outcome.stdout, expected, "{}", outcome.stderr);
    assert_eq!(outcome.code, Some(0), "{}", outcome.stderr);
}

on_each_server!(
    python_aetcd_client_works,
    python_etcd3_client_works,
    node_etcd3_client_works,
    rust_etcd_client_works
);

fn port_string(server: &SingleMemberServer) -> String {
    server.port().to_string()
}

fn python_aetcd_client_works(subject: ServerUnderTest) {
    let Some(python) = third_party_file("client-python-aetcd", "bin/python") else {
        return;
    };
    assert_program_output(
        subject,
        python,
        "python/with_aetcd.py",
        port_string,
        "zwei version 2\n\
         python/b = drei\n\
         python/ä = zwei\n\
         missing None\n\
         succeeded True answers 1\n\
         succeeded False answers 1\n\
         PUT python/w1 b'x'\n\
         DELETE python/w1 b''\n\
         ttl 60\n\
         left None\n",
    );
}

fn python_etcd3_client_works(subject: ServerUnderTest) {
    let Some(python) = third_party_file("client-python-etcd3", "bin/python") else {
        return;
    };
    assert_program_output(
        subject,
        python,
        "python/with_etcd3.py",
        port_string,
        "python3/ä = zwei version 2\n\
         python3/b = drei version 1\n\
         create only: False\n\
         replace: True\n\
         deleted True False\n\
         succeeded True answers 1\n\
         succeeded False answers 1\n\
         PutEvent python3/w1 b'x'\n\
         DeleteEvent python3/w1 b''\n\
         granted 60 keys ['python3/leased']\n\
         ttl 60\n\
         left (None, None)\n\
         held True\n\
         held False\n\
         members 1 version 3.7.1\n\
         OUT_OF_RANGE etcdserver: mvcc: required revision has been compacted\n",
    );
}

fn node_etcd3_client_works(subject: ServerUnderTest) {
    if third_party_file("client-node", "node_modules/etcd3").is_none() {
        return;
    }
    assert_program_output(
        subject,
        "node".into(),
        "node/main.js",
        SingleMemberServer::endpoint,
        "node/b = drei\n\
         node/ä = zwei\n\
         missing null\n\
         count 2\n\
         succeeded true\n\
         succeeded false\n\
         PUT node/w1 \"x\"\n\
         DELETE node/w1 \"\"\n\
         ttl 60\n\
         left null\n\
         second holder: EtcdLockFailedError\n\
         leader candidate\n",
    );
}

fn rust_etcd_client_works(subject: ServerUnderTest) {
    let Some(program) = third_party_file("client-rust", "client") else {
        return;
    };
    assert_program_output(
        subject,
        program,
        "",
        SingleMemberServer::endpoint,
        "put over eins\n\
         rust/b = drei version 1\n\
         rust/ä = zwei version 2\n\
         succeeded true\n\
         succeeded false\n\
         PUT rust/w1 \"x\"\n\
         DELETE rust/w1 \"\"\n\
         ttl 60\n\
         left 0\n\
         NotFound: etcdserver: requested lease not found\n",
    );
}
