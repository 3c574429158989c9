//! `cargo xtask release-check`: checks that need a full build, and are therefore run by hand before a release.

use std::fs;
use std::path::Path;
use std::process::{Command, Stdio};

use anyhow::{Context, Result, ensure};
use tempfile::TempDir;

use super::binaries::{BINARIES, PACKAGES};
use crate::process::{output, run_verbose};
use crate::root;

/// The test in `crates/e2e/tests/tools` that runs the README's commands.
const README_TEST: &str = "manual::first_session_in_the_readme_works";

/// Runs `cargo install --git` (the last commit) and `--path` (the working tree) from outside the checkout, and
/// the README's first session on the programs from `--git`.
pub(crate) fn check_cargo_install(cargo_flags: &[&str]) -> Result<()> {
    let url = format!("file://{}", root().display());
    let server = root().join("crates/server").display().to_string();
    // As in docs/manual/install.md: `--git` does not read this file unless told to.
    let config = format!("--config={}/.cargo/config.toml", root().display());
    let prefix = check_install(
        "git",
        &[cargo_flags, &[&config, "--git", &url], &PACKAGES].concat(),
        &BINARIES,
    )?;
    check_first_session(&prefix.path().join("bin"))?;
    check_install(
        "path",
        &[cargo_flags, &["--path", &server]].concat(),
        &["etcd"],
    )?;
    Ok(())
}

/// Installs into a temporary prefix, and returns it.
///
/// Each `source` gets its own build directory, because cargo would reuse crates that the other one built.
fn check_install(source: &str, arguments: &[&str], binaries: &[&str]) -> Result<TempDir> {
    let prefix = TempDir::new()?;
    run_verbose(
        Command::new(env!("CARGO"))
            .current_dir("/")
            // `cargo xtask` has set this, and a user's shell has not.
            .env_remove("AWS_LC_SYS_NO_JITTER_ENTROPY")
            .env(
                "CARGO_TARGET_DIR",
                root().join("target/install-check").join(source),
            )
            .args(["install", "--locked", "--root"])
            .arg(prefix.path())
            .args(arguments),
    )?;
    for name in binaries {
        let argument = if *name == "etcd" {
            "--version"
        } else {
            "version"
        };
        let version = output(Command::new(prefix.path().join("bin").join(name)).arg(argument))?;
        ensure!(
            version
                .to_lowercase()
                .starts_with(&format!("{name} version: ")),
            "unexpected version output from {name}: {version}"
        );
        print!("{version}");
    }
    Ok(prefix)
}

/// Runs the README's first session on the programs in `directory`.
fn check_first_session(directory: &Path) -> Result<()> {
    let test = Command::new(env!("CARGO"))
        .current_dir(root())
        .env("KVORUM_ETCD", directory.join("etcd"))
        .env("KVORUM_ETCDCTL", directory.join("etcdctl"))
        .env("KVORUM_ETCDUTL", directory.join("etcdutl"))
        .args(["test", "--workspace", "--test", "tools"])
        .args(["--", "--exact", README_TEST])
        .stderr(Stdio::inherit())
        .output()
        .context("cannot start cargo")?;
    let report = String::from_utf8_lossy(&test.stdout);
    print!("{report}");
    // Cargo also succeeds if no test has this name.
    ensure!(
        test.status.success() && report.contains(" 1 passed;"),
        "{README_TEST} did not pass on the installed programs"
    );
    Ok(())
}

/// Builds the last commit in a fresh clone, and compares the checksums with those in `target/dist`.
pub(crate) fn check_reproducible(dist_flags: &[&str]) -> Result<()> {
    let read_checksums = |tree: &Path| fs::read_to_string(tree.join("target/dist/SHA256SUMS"));
    let expected = read_checksums(&root())
        .context("cannot read target/dist/SHA256SUMS: run `cargo xtask dist` first")?;
    let clone = TempDir::new()?;
    run_verbose(
        Command::new("git")
            .arg("clone")
            .arg(root())
            .arg(clone.path()),
    )?;
    run_verbose(
        Command::new(env!("CARGO"))
            .current_dir(&clone)
            .env_remove("CARGO_TARGET_DIR")
            .args(["xtask", "dist"])
            .args(dist_flags),
    )?;
    let actual = read_checksums(clone.path())?;
    let different: Vec<&str> = actual
        .lines()
        .filter(|line| !expected.contains(line))
        .collect();
    ensure!(
        different.is_empty(),
        "the build is not reproducible; these artifacts differ:\n{}",
        different.join("\n")
    );
    Ok(())
}
