//! Installs the tools and builds the artifacts, once for all tests.

use std::env;
use std::fs::{self, File, OpenOptions};
use std::io::Write;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::LazyLock;

use anyhow::{Context as _, Result, anyhow, ensure};

pub(crate) const REPOSITORY: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/..");

/// Returns a directory with `bin` (xtask and its inputs), `dist` (the artifacts) and `upgrade` (their next revision), or `None` if
/// this machine cannot run the tests.
pub(crate) fn build_or_skip() -> Result<Option<&'static Path>> {
    static BUILT: LazyLock<Result<PathBuf>> = LazyLock::new(build_once_per_run);
    let probe = "--mount --net --pid --fork --mount-proc apt-get --version";
    if run(Command::new("unshare").args(probe.split(' '))).is_err() {
        record_skip("packages: requires root, namespaces and apt-get")?;
        return Ok(None);
    }
    BUILT
        .as_deref()
        .map(Some)
        .map_err(|error| anyhow!("{error:#}"))
}

/// Tells the test tier that this test did not run. Outside a tier, the test fails, because it would look like a pass.
pub(crate) fn record_skip(reason: &str) -> Result<()> {
    let path = env::var_os("KVORUM_SKIP_LOG");
    let path = path.with_context(|| format!("this test cannot run: {reason}"))?;
    let (program, test) = (
        env::var("NEXTEST_BINARY_ID")?,
        env::var("NEXTEST_TEST_NAME")?,
    );
    let mut log = OpenOptions::new().append(true).open(path)?;
    Ok(log.write_all(format!("{program} {test}\t{reason}\n").as_bytes())?)
}

/// nextest runs each test in a process of its own. The first one builds, and the others wait for it.
fn build_once_per_run() -> Result<PathBuf> {
    let directory = Path::new(env!("CARGO_TARGET_TMPDIR")).join("packages");
    let lock = File::create(directory.with_extension("lock"))?;
    lock.lock()?;
    let stamp = directory.join("run-id");
    let run_id = env::var("NEXTEST_RUN_ID").ok();
    if run_id.is_none() || fs::read_to_string(&stamp).ok() != run_id {
        build_artifacts(&directory)?;
        fs::write(stamp, run_id.unwrap_or_default())?;
    }
    Ok(directory)
}

/// Runs an xtask command that installs programs which only the full tier needs.
pub(crate) fn install_tools(artifacts: &Path, command: &str) -> Result<()> {
    let lock = File::create(artifacts.with_extension("lock"))?;
    lock.lock()?;
    run(Command::new(artifacts.join("bin/xtask")).args(command.split(' ')))
}

fn build_artifacts(directory: &Path) -> Result<()> {
    if directory.exists() {
        fs::remove_dir_all(directory)?;
    }
    // The links keep the binaries stable if cargo rebuilds them during the test.
    let bin = directory.join("bin");
    fs::create_dir_all(&bin)?;
    for name in ["xtask", "etcd", "etcdctl", "etcdutl"] {
        let built = env::var_os(format!("KVORUM_{}", name.to_uppercase())).map_or_else(
            || Path::new(env!("CARGO_BIN_EXE_xtask")).with_file_name(name),
            PathBuf::from,
        );
        ensure!(
            built.exists(),
            "{name} is not built; run `./run ci packages`"
        );
        fs::hard_link(built, bin.join(name))?;
    }
    for arguments in [
        "package-tools",
        "dist --fast --binaries bin --output dist",
        "dist --fast --binaries bin --output upgrade --revision 2",
    ] {
        run(Command::new(bin.join("xtask"))
            .current_dir(directory)
            .envs(DIST_ENVIRONMENT)
            .args(arguments.split(' ')))?;
    }
    Ok(())
}

/// Makes the artifacts independent of the last commit.
pub(crate) const DIST_ENVIRONMENT: [(&str, &str); 2] = [
    ("SOURCE_DATE_EPOCH", "1767225600"),
    ("KVORUM_MAINTAINER", "Package tests <tests@example.org>"),
];

pub(crate) fn run(command: &mut Command) -> Result<()> {
    let output = command.output()?;
    ensure!(
        output.status.success(),
        "{command:?}: {}",
        String::from_utf8_lossy(&output.stderr)
    );
    Ok(())
}
