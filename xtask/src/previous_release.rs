//! Builds the server of the previous release from the git history, for tests of upgrades and mixed clusters.

use std::fs;
use std::path::Path;
use std::process::Command;

use anyhow::{Context, Result};
use tempfile::TempDir;

use crate::installer::build_cached;
use crate::process::{run, run_verbose};
use crate::root;

/// The release 0.4.0.
const COMMIT: &str = "781883dba040c05f9249092a530c79bca35d56be";

/// Builds `target/previous-release/etcd`, unless `KVORUM_ETCD_RELEASED` gives the tests another binary.
pub(crate) fn build() -> Result<()> {
    if std::env::var_os("KVORUM_ETCD_RELEASED").is_none() {
        let directory = root().join("target/previous-release");
        build_cached(&directory, COMMIT.as_bytes(), build_server_into)?;
    }
    Ok(())
}

fn build_server_into(directory: &Path) -> Result<()> {
    let source = TempDir::new_in(directory)?;
    run(Command::new("git")
        .args(["clone", "--shared", "--no-checkout"])
        .arg(root())
        .arg(source.path()))?;
    run(Command::new("git")
        .current_dir(&source)
        .args(["checkout", "--detach", COMMIT]))
    .context(
        "cannot check out the previous release; in a shallow clone, run `git fetch --unshallow`",
    )?;
    run_verbose(
        Command::new(env!("CARGO"))
            .current_dir(&source)
            .args(["build", "--locked", "--quiet", "--target-dir=target"])
            .args(["--package=kvorum-server", "--bin=etcd"]),
    )?;
    let server = source.path().join("target/debug/etcd");
    Ok(fs::rename(server, directory.join("etcd"))?)
}
