//! Locates the binaries that tests run, and records a skip if one is missing.

use std::fs::{self, OpenOptions};
use std::io::Write as _;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::OnceLock;

/// The server implementation and release to test.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ServerUnderTest {
    /// Official etcd 3.7.1, the reference for Kvorum's behavior.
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
        match self.install_dir_name() {
            Some(folder) => third_party_file(folder, "etcd"),
            None if self == Self::PreviousRelease => previous_release_binary(),
            None => Some(kvorum_server_binary()),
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
        .unwrap_or("not installed; run `cargo xtask peers`");
    record_skip(name, reason);
    None
}

/// Records a skipped test and the reason in `target/skips.log`.
///
/// # Panics
/// If the log cannot be written, because an unrecorded skip would look like a pass.
pub fn record_skip(name: &str, reason: &str) {
    let mut log = OpenOptions::new()
        .create(true)
        .append(true)
        .open(workspace_root().join("target/skips.log"))
        .expect("failed to open target/skips.log");
    // A single write keeps lines from parallel tests from interleaving.
    let line = format!("{name}: {reason}\n");
    log.write_all(line.as_bytes())
        .expect("failed to write target/skips.log");
}

/// Returns the path in `KVORUM_ETCD`, or builds our server and returns its path.
///
/// # Panics
/// If it does not build.
fn kvorum_server_binary() -> PathBuf {
    static BUILT: OnceLock<PathBuf> = OnceLock::new();
    if let Some(path) = std::env::var_os("KVORUM_ETCD") {
        return path.into();
    }
    BUILT
        .get_or_init(|| cargo_build_binary("kvorum-server", "etcd"))
        .clone()
}

/// Returns the path in `KVORUM_ETCD_RELEASED`, or the server that the stage `previous-release` has built.
fn previous_release_binary() -> Option<PathBuf> {
    if let Some(path) = std::env::var_os("KVORUM_ETCD_RELEASED") {
        return Some(path.into());
    }
    let built = workspace_root().join("target/previous-release/etcd");
    if built.exists() {
        return Some(built);
    }
    record_skip(
        "previous-release",
        "not built; run `./run test previous-release`, or set KVORUM_ETCD_RELEASED",
    );
    None
}

/// Returns the path in `KVORUM_ETCDCTL`, or builds our etcdctl and returns its path.
///
/// # Panics
/// If it does not build.
pub fn kvorum_etcdctl_binary() -> PathBuf {
    static BUILT: OnceLock<PathBuf> = OnceLock::new();
    if let Some(path) = std::env::var_os("KVORUM_ETCDCTL") {
        return path.into();
    }
    BUILT
        .get_or_init(|| cargo_build_binary("kvorum-etcdctl", "etcdctl"))
        .clone()
}

/// Returns the path in `KVORUM_ETCDUTL`, or builds our etcdutl and returns its path.
///
/// # Panics
/// If it does not build.
pub fn kvorum_etcdutl_binary() -> PathBuf {
    static BUILT: OnceLock<PathBuf> = OnceLock::new();
    if let Some(path) = std::env::var_os("KVORUM_ETCDUTL") {
        return path.into();
    }
    BUILT
        .get_or_init(|| cargo_build_binary("kvorum-etcdutl", "etcdutl"))
        .clone()
}

/// Returns the path in `KVORUM_BENCH`, or builds our load generator and returns its path.
///
/// # Panics
/// If it does not build.
pub fn kvorum_bench_binary() -> PathBuf {
    static BUILT: OnceLock<PathBuf> = OnceLock::new();
    if let Some(path) = std::env::var_os("KVORUM_BENCH") {
        return path.into();
    }
    BUILT
        .get_or_init(|| cargo_build_binary("kvorum-bench", "bench"))
        .clone()
}

fn cargo_build_binary(package: &str, binary: &str) -> PathBuf {
    let cargo = std::env::var_os("CARGO").unwrap_or_else(|| "cargo".into());
    let mut build = Command::new(cargo);
    build
        .current_dir(workspace_root())
        .args(["build", "--quiet", "-p", package, "--bin", binary]);
    if !cfg!(debug_assertions) {
        build.arg("--release");
    }
    let profile = if cfg!(debug_assertions) {
        "debug"
    } else {
        "release"
    };
    assert!(
        build.status().expect("failed to run cargo").success(),
        "cargo failed to build package {package}"
    );
    workspace_root().join("target").join(profile).join(binary)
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
