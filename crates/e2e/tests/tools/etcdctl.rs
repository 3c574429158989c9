//! Runs `testdata/etcdctl.txt` with three official etcdctl releases against etcd 3.7.1 and Kvorum, and
//! compares the transcripts.

use std::thread;

use kvorum_e2e::on_each_server;
use kvorum_e2e::peers::{ServerUnderTest, third_party_file};
use kvorum_e2e::server::SingleMemberServer;
use kvorum_e2e::transcript::{EtcdctlScriptRunner, diff_transcripts};

on_each_server!(
    etcdctl_3_4_output_matches,
    etcdctl_3_5_output_matches,
    etcdctl_3_7_output_matches
);

const SCRIPT: &str = include_str!("../testdata/etcdctl.txt");

fn start_etcdctl_session(tool: &str, subject: ServerUnderTest) -> Option<EtcdctlScriptRunner> {
    let etcdctl = third_party_file(tool, "etcdctl")?;
    let release = tool.trim_start_matches("etcd-");
    let mut numbers = release
        .split('.')
        .map(|number| number.parse().expect("a number"));
    let release = (
        numbers.next().expect("major"),
        numbers.next().expect("minor"),
    );
    let server = SingleMemberServer::start(subject, &[])?;
    server.wait_storage_version();
    Some(EtcdctlScriptRunner::new(etcdctl, release, server))
}

/// Runs the script on the official server and on `subject`, side by side.
fn compare_transcripts(tool: &'static str, subject: ServerUnderTest) {
    let transcript = |session: EtcdctlScriptRunner| session.run_script(SCRIPT);
    let official = thread::spawn(move || {
        start_etcdctl_session(tool, ServerUnderTest::Official371).map(transcript)
    });
    let other = start_etcdctl_session(tool, subject).map(transcript);
    let official = official.join().expect("the official session completes");
    let (Some(official), Some(other)) = (official, other) else {
        return;
    };
    let name = format!("{subject:?}");
    let file = format!("{tool}-{name}.txt");
    let differing = diff_transcripts(("official", &official), (&name, &other), &file);
    assert!(
        differing.is_empty(),
        "{} of {} commands differ:\n{}",
        differing.len(),
        other.len(),
        differing.join("\n")
    );
}

fn etcdctl_3_4_output_matches(subject: ServerUnderTest) {
    compare_transcripts("etcd-3.4.23", subject);
}

fn etcdctl_3_5_output_matches(subject: ServerUnderTest) {
    compare_transcripts("etcd-3.5.1", subject);
}

fn etcdctl_3_7_output_matches(subject: ServerUnderTest) {
    compare_transcripts("etcd-3.7.1", subject);
}
