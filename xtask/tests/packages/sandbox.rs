//! Runs a script in private network, mount and PID namespaces, so that it can use default ports and leaves no processes behind.

use std::fs;
use std::path::Path;
use std::process::Command;

use anyhow::Result;
use tempfile::TempDir;

use crate::artifacts::{DIST_ENVIRONMENT, REPOSITORY};

const TIMEOUT: &str = "20m";

pub(crate) enum System {
    /// This machine's file system, with the test tools on `PATH`.
    Host,
    /// A host of a testbed (`crates/e2e/testbed`): Debian 12 with systemd, and without Kvorum.
    FreshDebian,
}

/// Runs a script in the sandbox and returns its output. Its working directory has links to all artifacts.
pub(crate) fn run_script(system: System, artifacts: &Path, script: &str) -> Result<String> {
    let scratch = TempDir::new()?;
    fs::write(scratch.path().join("script"), script)?;
    let support = Path::new(REPOSITORY).join("xtask/tests/packages/support");
    let mut command = Command::new("timeout");
    command.args(["--foreground", "--signal=KILL", TIMEOUT]);
    match system {
        System::Host => command
            .args(["unshare", "--net", "--mount-proc", "--pid", "--kill-child"])
            .arg(support.join("enter-sandbox")),
        System::FreshDebian => command.arg(support.join("enter-testbed")),
    };
    let output = command
        .current_dir(&scratch)
        .envs(DIST_ENVIRONMENT)
        .env("REPOSITORY", REPOSITORY)
        .env("ARTIFACTS", artifacts)
        .output()?;
    Ok(String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned())
}
