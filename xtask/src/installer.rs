//! Installs third-party tools with apt, pip, cargo and micromamba.

use std::fmt;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Result, ensure};

use crate::process::{is_on_path, output, run, run_verbose};

/// File that records the inputs a directory was built from.
const STAMP: &str = ".stamp";

/// System packages are missing, and this user cannot install them.
#[derive(Debug)]
pub(crate) struct CannotInstall(pub(crate) String);

impl fmt::Display for CannotInstall {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str(&self.0)
    }
}

impl std::error::Error for CannotInstall {}

/// Empties `directory` and calls `build` on it, unless it was already built from the same `inputs`. Returns whether it was rebuilt.
pub(crate) fn build_cached(
    directory: &Path,
    inputs: &[u8],
    build: impl FnOnce(&Path) -> Result<()>,
) -> Result<bool> {
    if fs::read(directory.join(STAMP)).is_ok_and(|existing| existing == inputs) {
        return Ok(false);
    }
    if directory.exists() {
        fs::remove_dir_all(directory)?;
    }
    fs::create_dir_all(directory)?;
    build(directory)?;
    fs::write(directory.join(STAMP), inputs)?;
    Ok(true)
}

pub(crate) fn apt_install_if_command_missing(command: &str, packages: &[&str]) -> Result<()> {
    if is_on_path(command) {
        Ok(())
    } else {
        apt_install(packages)
    }
}

/// Installs Debian packages non-interactively. Without root or apt, the error is a [`CannotInstall`].
pub(crate) fn apt_install(packages: &[&str]) -> Result<()> {
    let refusal = |reason| {
        let names = packages.join(" ");
        CannotInstall(format!("cannot install missing packages {names}: {reason}"))
    };
    ensure!(is_on_path("apt-get"), refusal("apt-get not found"));
    let user = output(Command::new("id").arg("-u"))?;
    ensure!(user.trim() == "0", refusal("not running as root"));
    let mut install = Command::new("apt-get");
    install.env("DEBIAN_FRONTEND", "noninteractive");
    install
        .args(["install", "--yes", "--no-install-recommends"])
        .args(packages);
    if run(&mut install).is_err() {
        run(Command::new("apt-get").arg("update"))?;
        run(&mut install)?;
    }
    Ok(())
}

/// Unpacks packages without installing them, so that no service starts. Returns the unpacked tree.
pub(crate) fn unpack_debian_packages(directory: &Path, packages: &[&str]) -> Result<PathBuf> {
    ensure!(
        is_on_path("apt-get") && is_on_path("dpkg"),
        "unpacking Debian packages needs apt-get and dpkg"
    );
    let mut download = Command::new("apt-get");
    download
        .current_dir(directory)
        .arg("download")
        .args(packages);
    if run(&mut download).is_err() {
        // A fresh machine has no list of packages yet.
        run(Command::new("apt-get").arg("update"))?;
        run(&mut download)?;
    }
    let unpacked = directory.join("unpacked");
    for entry in fs::read_dir(directory)? {
        let package = entry?.path();
        if package
            .extension()
            .is_some_and(|extension| extension == "deb")
        {
            run(Command::new("dpkg").arg("-x").args([&package, &unpacked]))?;
            fs::remove_file(package)?;
        }
    }
    Ok(unpacked)
}

pub(crate) fn create_venv(directory: &Path) -> Result<()> {
    apt_install_if_command_missing("python3", &["python3", "python3-venv"])?;
    let mut venv = Command::new("python3");
    venv.args(["-m", "venv"]).arg(directory);
    if run(&mut venv).is_err() {
        // Debian ships Python's `venv` module in a separate package.
        apt_install(&["python3-venv"])?;
        run(&mut venv)?;
    }
    Ok(())
}

pub(crate) fn pip_command(environment: &Path, verb: &str) -> Command {
    let mut command = Command::new(environment.join("bin/python"));
    command.args(["-m", "pip", "--quiet", "--disable-pip-version-check", verb]);
    command
}

/// Builds crates without optimization and installs their programs into `prefix/bin`.
pub(crate) fn cargo_install(prefix: &Path, crates: &[&str]) -> Result<()> {
    run_verbose(
        Command::new(env!("CARGO"))
            .args(["install", "--locked", "--debug", "--root"])
            .arg(prefix)
            .args(crates),
    )
}

/// Installs packages of conda-forge into `prefix`, which must not exist.
pub(crate) fn conda_install(prefix: &Path, packages: &[&str]) -> Result<()> {
    run(Command::new("micromamba")
        .args(["create", "--yes", "--channel=conda-forge", "--prefix"])
        .arg(prefix)
        .args(packages))
}
