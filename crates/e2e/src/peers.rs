//! Locates the binaries that tests run, and records a skip if one is missing.

use std::fs::{self, OpenOptions};
use std::io::Write as _;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::LazyLock;

/// The server implementation and release to test.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ServerUnderTest {
    /// Official etcd 3.7.1, the reference for Kvorum's behavior, or the later patch release in `KVORUM_ETCD_OFFICIAL`.
    Official371,
    /// Official etcd 3.6.14.
    Official3614,
    /// Official etcd 3.5.36, a late 3.5.
    Official3536,
    /// Official etcd 3.5.1.
    Official351,
    /// Official etcd 3.4.23.
    Official3423,
    /// The Kvorum server.
    Kvorum,
    /// Kvorum's previous release. Only the full tier builds it, and only that tier runs tests whose path
    /// contains `previous_release`.
    PreviousRelease,
}

impl ServerUnderTest {
    /// Returns the server's binary. Records a skip and returns `None` if it is unavailable.
    pub fn etcd_binary(self) -> Option<PathBuf> {
        let substitute = std::env::var_os("KVORUM_ETCD_OFFICIAL").map(PathBuf::from);
        match self.install_dir_name() {
            Some(_) if self == Self::Official371 && substitute.is_some() => substitute,
            Some(folder) => third_party_file(folder, "etcd"),
            None if self == Self::PreviousRelease => previous_release_binary(),
            None => Some(kvorum_binary("etcd")),
        }
    }

    /// The directory under `target/peers` where this etcd release is installed, or `None` for Kvorum.
    pub fn install_dir_name(self) -> Option<&'static str> {
        match self {
            ServerUnderTest::Official371 => Some("etcd-3.7.1"),
            ServerUnderTest::Official3614 => Some("etcd-3.6.14"),
            ServerUnderTest::Official3536 => Some("etcd-3.5.36"),
            ServerUnderTest::Official351 => Some("etcd-3.5.1"),
            ServerUnderTest::Official3423 => Some("etcd-3.4.23"),
            ServerUnderTest::Kvorum | ServerUnderTest::PreviousRelease => None,
        }
    }

    /// The log message that signals readiness.
    pub fn ready_log_message(self) -> &'static str {
        match self {
            ServerUnderTest::Official3423 => "serving client traffic",
            _ => "ready to serve client requests",
        }
    }
}

/// Generates two tests from each function that takes a [`ServerUnderTest`]: one against official etcd, which
/// validates the check itself, and one against Kvorum.
#[macro_export]
macro_rules! on_each_server {
    ($($check:ident),* $(,)?) => {
        $(mod $check {
            #[test]
            fn official() {
                super::$check($crate::peers::ServerUnderTest::Official371);
            }

            #[test]
            fn kvorum() {
                super::$check($crate::peers::ServerUnderTest::Kvorum);
            }
        })*
    };
}

/// Returns a file of a third-party program. Records a skip and returns `None` if it is not installed.
pub fn third_party_file(name: &str, file: &str) -> Option<PathBuf> {
    let path = workspace_root().join("target/peers").join(name).join(file);
    if path.exists() {
        return Some(path);
    }
    let known =
        fs::read_to_string(workspace_root().join("target/peers/skipped.tsv")).unwrap_or_default();
    let reason = known
        .lines()
        .find_map(|line| line.strip_prefix(name)?.strip_prefix('\t'))
        .unwrap_or(match name {
            "client-apiserver" => "not built; run `./run ci apiserver-client`",
            _ => "not installed; run `./run ci peers other-clients`",
        });
    record_skip(name, reason);
    None
}

/// Records that the test cannot run because `name` is missing, in the file that `KVORUM_SKIP_LOG` names. `./run test` and
/// `./run ci` set that variable, and report the test as skipped.
///
/// # Panics
/// Without the variable, or if the file cannot be written, because an unreported skip would look like a pass.
pub fn record_skip(name: &str, reason: &str) {
    let Some(path) = std::env::var_os("KVORUM_SKIP_LOG") else {
        panic!("this test cannot run: {name}: {reason}");
    };
    let [program, test] = ["NEXTEST_BINARY_ID", "NEXTEST_TEST_NAME"]
        .map(|variable| std::env::var(variable).unwrap_or_default());
    // A single write keeps lines from parallel tests from interleaving.
    let line = format!("{program} {test}\t{name}: {reason}\n");
    let log = OpenOptions::new().append(true).open(path);
    log.and_then(|mut log| log.write_all(line.as_bytes()))
        .expect("failed to record the skip in KVORUM_SKIP_LOG");
}

/// Returns the path in `KVORUM_ETCD_RELEASED`, or where the stage `previous-release` builds the server.
fn previous_release_path() -> PathBuf {
    let built = || workspace_root().join("target/previous-release/etcd");
    std::env::var_os("KVORUM_ETCD_RELEASED").map_or_else(built, PathBuf::from)
}

/// Whether `command` starts the previous release, directly or through a wrapper.
pub(crate) fn runs_previous_release(command: &Command) -> bool {
    let path = previous_release_path();
    command.get_program() == path || command.get_args().any(|word| word == path)
}

fn previous_release_binary() -> Option<PathBuf> {
    let path = previous_release_path();
    if path.exists() {
        return Some(path);
    }
    record_skip(
        "previous-release",
        "not built; run `./run ci previous-release`, or set KVORUM_ETCD_RELEASED",
    );
    None
}

/// Returns the path in `KVORUM_ETCDCTL`, or builds our etcdctl and returns its path.
///
/// # Panics
/// If it does not build.
pub fn kvorum_etcdctl_binary() -> PathBuf {
    kvorum_binary("etcdctl")
}

/// Returns the path in `KVORUM_ETCDUTL`, or builds our etcdutl and returns its path.
///
/// # Panics
/// If it does not build.
pub fn kvorum_etcdutl_binary() -> PathBuf {
    kvorum_binary("etcdutl")
}

/// Returns the path in `KVORUM_BENCH`, or builds our load generator and returns its path.
///
/// # Panics
/// If it does not build.
pub fn kvorum_bench_binary() -> PathBuf {
    kvorum_binary("bench")
}

/// Returns the path in `KVORUM_EXAMPLES`, or builds the Rust examples and returns their directory.
///
/// # Panics
/// If they do not build.
pub fn kvorum_examples_dir() -> PathBuf {
    kvorum_binary("examples")
}

fn kvorum_binary(name: &str) -> PathBuf {
    static BUILT: LazyLock<PathBuf> = LazyLock::new(build_programs);
    let variable = format!("KVORUM_{}", name.to_uppercase());
    std::env::var_os(variable).map_or_else(|| BUILT.join(name), PathBuf::from)
}

/// Builds all programs of the workspace, and returns their directory. Selecting one package would resolve other features,
/// and compile most crates a second time.
fn build_programs() -> PathBuf {
    let (profile, directory) = match cfg!(debug_assertions) {
        true => ("dev", "target/debug"),
        false => ("release", "target/release"),
    };
    let status = Command::new(env!("CARGO"))
        .current_dir(workspace_root())
        .args(["build", "--quiet", "--workspace", "--bins", "--examples"])
        .args(["--profile", profile])
        .status();
    assert!(
        status.expect("failed to run cargo").success(),
        "cargo failed to build the programs"
    );
    workspace_root().join(directory)
}

/// The source directory of the test client programs.
pub fn client_sources_dir() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("clients")
}

fn workspace_root() -> PathBuf {
    let mut root = PathBuf::from(env!("CARGO_MANIFEST_DIR"));
    root.pop();
    root.pop();
    root
}
