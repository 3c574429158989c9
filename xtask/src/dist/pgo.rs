//! `cargo xtask pgo`: profile-guided optimization of the server.
//!
//! Profiles differ from run to run. Recording one is therefore a separate step, and `dist` stays reproducible for a
//! given profile.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::Result;
use tempfile::TempDir;

use super::binaries;
use super::options::host_target;
use crate::process::{output, run_verbose};
use crate::root;

/// Code that these scenarios never run is optimized for size, so they must cover every busy path.
const TRAINING_SCENARIOS: &str = "put,put-sequential,put-user,put-watched,range,txn,list,page,watch,watch-streams,\
    lease-grant,keep-alive,mass-expiry,tls-*,json-*,snapshot,restart,put-compaction,put-reclaim,\
    cluster-put-all,cluster-put-sequential,cluster-range,cluster-tls-*,matrix-16-1024-50,matrix-16-65536-50";

/// Writes `etcd.profdata`, and a server that is optimized with it, to `target/pgo`.
pub(crate) fn record_profile_and_build_server() -> Result<()> {
    let directory = root().join("target/pgo");
    fs::create_dir_all(&directory)?;
    let profile = directory.join("etcd.profdata");
    record_profile(&profile)?;
    fs::copy(
        build_server(&[profile_use_flag(&profile)])?,
        directory.join("etcd"),
    )?;
    Ok(())
}

pub(super) fn profile_use_flag(profile: &Path) -> String {
    format!("-Cprofile-use={}", profile.display())
}

fn record_profile(profile: &Path) -> Result<()> {
    let profdata = install_llvm_profdata()?;
    // Servers end by a signal and run no exit handlers. The second flag and `%c` keep the counters in a mapped file.
    let flags = [
        "-Cprofile-generate",
        "-Cllvm-args=-runtime-counter-relocation",
    ];
    let server = build_server(&flags.map(str::to_owned))?;
    let scratch = TempDir::new()?;
    let counters = scratch.path().join("counters");
    run_verbose(
        Command::new(env!("CARGO"))
            .current_dir(root())
            .env("LLVM_PROFILE_FILE", counters.join("%p%c.profraw"))
            .args([
                "run",
                "--release",
                "--package=kvorum-bench",
                "--",
                "compare",
            ])
            .args([
                "--b=none",
                "--quick",
                "--rounds=1",
                "--seconds=1",
                "--warm-up=0.1",
            ])
            .args(["--scenarios", TRAINING_SCENARIOS, "--a"])
            .arg(&server)
            .arg("--out")
            .arg(scratch.path()),
    )?;
    append_value_sections(&server, &counters)?;
    run_verbose(
        Command::new(profdata)
            .args(["merge", "-o"])
            .args([profile, &counters]),
    )
}

/// Mapped counter files lack the final section, the value profile, without which `llvm-profdata` rejects them.
/// Appends the nearly empty one of a process that exits normally.
fn append_value_sections(server: &Path, counters: &Path) -> Result<()> {
    let complete = counters.with_file_name("complete.profraw");
    output(
        Command::new(server)
            .arg("--version")
            .env("LLVM_PROFILE_FILE", &complete),
    )?;
    let complete = fs::read(complete)?;
    for entry in fs::read_dir(counters)? {
        let path = entry?.path();
        let mut bytes = fs::read(&path)?;
        bytes.extend_from_slice(complete.get(bytes.len()..).unwrap_or_default());
        fs::write(path, bytes)?;
    }
    Ok(())
}

/// Builds the way `dist` does, because a profile refers to symbol names that depend on features and build settings.
fn build_server(rust_flags: &[String]) -> Result<PathBuf> {
    Ok(binaries::build(&host_target(), &["etcd"], rust_flags)?.join("etcd"))
}

/// The tool must come from the same LLVM version as the compiler.
fn install_llvm_profdata() -> Result<PathBuf> {
    run_verbose(Command::new("rustup").args(["component", "add", "llvm-tools"]))?;
    let libraries = output(Command::new("rustc").arg("--print=target-libdir"))?;
    Ok(Path::new(libraries.trim()).with_file_name("bin/llvm-profdata"))
}
