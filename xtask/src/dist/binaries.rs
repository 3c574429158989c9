//! Builds, strips and inspects the shipped binaries.

use std::collections::BTreeSet;
use std::env;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result};

use super::release::{Release, last_commit, source_date};
use super::tools;
use crate::process::{output, run, run_verbose};
use crate::root;

pub(crate) const BINARIES: [&str; 3] = ["etcd", "etcdctl", "etcdutl"];
pub(crate) const PACKAGES: [&str; 3] = ["kvorum-server", "kvorum-etcdctl", "kvorum-etcdutl"];

/// Links glibc statically.
pub(crate) const STATIC_FLAGS: [&str; 2] = [
    "-Ctarget-feature=+crt-static",
    // The default finds the system call with `dlsym`, which fails in a static program, and then needs /dev/urandom.
    r#"--cfg=getrandom_backend="linux_getrandom""#,
];

/// Builds static release binaries that embed their dependency list but no local paths. Returns their directory.
pub(crate) fn build(target: &str, binaries: &[&str], rust_flags: &[String]) -> Result<PathBuf> {
    let cargo_home = env::var_os("CARGO_HOME")
        .map(PathBuf::from)
        .or_else(|| Some(env::home_dir()?.join(".cargo")))
        .context("neither CARGO_HOME nor HOME is set")?;
    let remap = |flag: &str| {
        [
            format!("{flag}={}=/cargo", cargo_home.display()),
            format!("{flag}={}=/kvorum", root().display()),
        ]
    };
    let c_flags = remap("-ffile-prefix-map").map(|flag| format!("\"{flag}\""));
    run_verbose(
        Command::new(tools::ensure_cargo_auditable()?)
            .current_dir(root())
            .args([
                "auditable",
                "build",
                "--release",
                "--locked",
                "--target",
                target,
            ])
            .args(PACKAGES.map(|package| format!("--package={package}")))
            .args(binaries.iter().map(|name| format!("--bin={name}")))
            .env("CARGO_TARGET_DIR", root().join("target"))
            .env(
                "CARGO_ENCODED_RUSTFLAGS",
                [
                    &remap("--remap-path-prefix"),
                    &STATIC_FLAGS.map(str::to_owned),
                    rust_flags,
                ]
                .concat()
                .join("\x1f"),
            )
            .env("CARGO_PROFILE_RELEASE_DEBUG", "line-tables-only")
            .env("CFLAGS", c_flags.join(" "))
            .env("CC_SHELL_ESCAPED_FLAGS", "1")
            .env("KVORUM_GIT_SHA", &last_commit("%H")?[..12])
            .env("SOURCE_DATE_EPOCH", source_date()?.timestamp().to_string()),
    )?;
    Ok(root().join("target").join(target).join("release"))
}

/// Stages stripped binaries, and writes their debug information to the output directory.
pub(super) fn strip_and_save_debug_info(release: &Release, built: &Path) -> Result<()> {
    for name in BINARIES {
        let binary = built.join(name);
        let mut strip = Command::new("objcopy");
        strip.args(["--strip-all", "--remove-section=.comment"]);
        if !release.options.test_deb {
            let debug = release.platform_artifact_path(&format!("-{name}.debug"));
            run(Command::new("objcopy")
                .arg("--only-keep-debug")
                .args((!release.options.fast).then_some("--compress-debug-sections"))
                .args([&binary, &debug]))?;
            strip.arg("--add-gnu-debuglink").arg(debug);
        }
        run(strip.args([&binary, &release.staged_path(name)]))?;
    }
    Ok(())
}

/// Returns the oldest glibc version that can run the staged binaries, or `None` if they are static. Only `--binaries`
/// brings in others.
pub(super) fn required_glibc(release: &Release) -> Result<Option<String>> {
    let binaries = BINARIES.map(|name| release.staged_path(name));
    let headers = output(
        Command::new("objdump")
            .arg("--private-headers")
            .args(binaries),
    )?;
    let minors = headers
        .split_whitespace()
        .filter_map(|word| word.strip_prefix("GLIBC_2.")?.parse::<u32>().ok());
    Ok(minors.max().map(|minor| format!("2.{minor}")))
}

/// Returns the absolute paths of the dynamic loader and the libraries that the staged binaries need.
pub(super) fn shared_libraries(release: &Release) -> Result<BTreeSet<String>> {
    let mut libraries = BTreeSet::new();
    if required_glibc(release)?.is_some() {
        for name in BINARIES {
            let listing = output(
                Command::new("ldd")
                    .env_remove("LD_LIBRARY_PATH")
                    .arg(release.staged_path(name)),
            )?;
            let paths = listing
                .split_whitespace()
                .filter(|word| word.starts_with('/'));
            libraries.extend(paths.map(str::to_owned));
        }
    }
    Ok(libraries)
}
