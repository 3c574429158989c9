//! The official releases, and the tools that prepare a data directory for a server.

use std::path::Path;
use std::process::Command;
use std::time::Duration;

use kvorum_e2e::peers::ServerUnderTest::{
    self, Kvorum, Official351, Official371, Official3423, Official3536, Official3614,
};
use kvorum_e2e::peers::{kvorum_etcdutl_binary, third_party_file};
use kvorum_e2e::process::run_to_completion;

pub(crate) const TIMEOUT: Duration = Duration::from_secs(120);

pub(crate) const RELEASES: [ServerUnderTest; 5] = [
    Official3423,
    Official351,
    Official3536,
    Official3614,
    Official371,
];

/// Shortens elections and logins.
pub(crate) const FAST: [&str; 3] = [
    "--heartbeat-interval=50",
    "--election-timeout=500",
    "--bcrypt-cost=4",
];

pub(crate) fn minor_version(server: ServerUnderTest) -> &'static str {
    match server {
        Official3423 => "3.4",
        Official351 | Official3536 => "3.5",
        Official3614 => "3.6",
        Official371 | Kvorum | ServerUnderTest::PreviousRelease => "3.7",
    }
}

fn run(command: &mut Command) {
    let outcome = run_to_completion(command, "", TIMEOUT);
    assert_eq!(outcome.code, Some(0), "{command:?}: {outcome:?}");
}

/// The tool for files that comes with `server`.
pub(crate) fn offline_tool(server: ServerUnderTest) -> Command {
    let name = match server {
        Official3423 => "etcdctl",
        _ => "etcdutl",
    };
    let tool = server
        .install_dir_name()
        .map_or_else(kvorum_etcdutl_binary, |folder| {
            third_party_file(folder, name).expect("the release is installed")
        });
    Command::new(tool)
}

pub(crate) fn restore(server: ServerUnderTest, file: &Path, data: &Path, flags: &[&str]) {
    let mut command = offline_tool(server);
    command.args(["snapshot", "restore"]).arg(file);
    run(command.arg("--data-dir").arg(data).args(flags));
}

pub(crate) fn convert_to_etcd(data: &Path, release: ServerUnderTest) {
    let mut command = Command::new(kvorum_etcdutl_binary());
    command.args(["migrate", "--to-etcd", minor_version(release)]);
    run(command.arg("--data-dir").arg(data));
}
