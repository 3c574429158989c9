//! Cross-builds the programs for arm64, so that end-to-end tests can run them under `qemu-user`.

use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt as _;
use std::path::PathBuf;
use std::process::Command;

use anyhow::{Result, ensure};

use crate::dist::binaries::{BINARIES, PACKAGES, STATIC_FLAGS};
use crate::installer::{CannotInstall, apt_install_if_command_missing};
use crate::process::{is_on_path, run, run_verbose};
use crate::root;

const TARGET: &str = "aarch64-unknown-linux-gnu";
const COMPILER: &str = "aarch64-linux-gnu-gcc";
const EMULATOR: &str = "qemu-aarch64";

/// Builds the server and the tools, linked as in the packages. Returns the name of each, with a script that starts it
/// in the emulator, where it finds no libraries.
pub(super) fn build_emulated_programs() -> Result<Vec<(&'static str, PathBuf)>> {
    install_toolchain()?;
    run_verbose(
        Command::new(env!("CARGO"))
            .current_dir(root())
            .env("CARGO_TARGET_AARCH64_UNKNOWN_LINUX_GNU_LINKER", COMPILER)
            .env("CARGO_ENCODED_RUSTFLAGS", STATIC_FLAGS.join("\x1f"))
            .args(["build", "--locked", "--quiet", "--profile=quick"])
            .args(["--target-dir=target", "--target", TARGET])
            .args(PACKAGES.map(|package| format!("--package={package}"))),
    )?;
    let scripts = root().join("target").join(TARGET).join("emulated");
    fs::create_dir_all(&scripts)?;
    let write_script = |name| {
        let path = scripts.join(name);
        // With `exec`, the tests' signals reach the program.
        let command = format!(r#"exec {EMULATOR} "${{0%/*}}/../quick/{name}" "$@""#);
        fs::write(&path, format!("#!/bin/sh\n{command}\n"))?;
        fs::set_permissions(&path, Permissions::from_mode(0o755))?;
        Ok((name, path))
    };
    BINARIES.into_iter().map(write_script).collect()
}

fn install_toolchain() -> Result<()> {
    apt_install_if_command_missing(EMULATOR, &["qemu-user"])?;
    apt_install_if_command_missing(
        COMPILER,
        &["gcc-aarch64-linux-gnu", "libc6-dev-arm64-cross"],
    )?;
    ensure!(
        is_on_path("rustup"),
        CannotInstall(format!(
            "cannot install Rust's standard library for {TARGET}: rustup not found"
        ))
    );
    run(Command::new("rustup")
        .current_dir(root())
        .args(["target", "add", TARGET]))
}
