//! Version information.
//!
//! Tools parse the first line of `etcd --version`, so it shows the etcd release that Kvorum is compatible
//! with. Kvorum's version has its own line.

/// The etcd release that this server is compatible with.
pub const ETCD: &str = "3.7.1";
/// The version of this software.
pub const KVORUM: &str = env!("CARGO_PKG_VERSION");
/// The commit that this binary was built from, if known.
pub const GIT_SHA: &str = match option_env!("KVORUM_GIT_SHA") {
    Some(sha) => sha,
    None => "not provided",
};
/// Shown in place of etcd's Go version.
pub const GO: &str = concat!("none (Rust ", env!("CARGO_PKG_RUST_VERSION"), ")");

/// The text of `--version`.
#[must_use]
pub fn version_text() -> String {
    format!(
        "etcd Version: {ETCD}\nGit SHA: {GIT_SHA}\nGo Version: {GO}\nGo OS/Arch: {}/{}\n\
         Kvorum Version: {KVORUM}\n",
        go_os(),
        go_arch()
    )
}

/// The operating system by its Go name.
#[must_use]
pub fn go_os() -> &'static str {
    match std::env::consts::OS {
        "macos" => "darwin",
        other => other,
    }
}

/// The architecture by its Go name.
#[must_use]
pub fn go_arch() -> &'static str {
    match std::env::consts::ARCH {
        "x86_64" => "amd64",
        "aarch64" => "arm64",
        "x86" => "386",
        "powerpc64" if cfg!(target_endian = "little") => "ppc64le",
        other => other,
    }
}

#[cfg(test)]
mod tests {
    use super::version_text;

    #[test]
    fn version_output_starts_with_the_etcd_version() {
        let text = version_text();
        let starts: Vec<_> = text
            .lines()
            .map(|line| line.split_once(": ").map(|p| p.0))
            .collect();
        let expected = [
            "etcd Version",
            "Git SHA",
            "Go Version",
            "Go OS/Arch",
            "Kvorum Version",
        ]
        .map(Some);
        assert_eq!(starts, expected);
        assert!(text.starts_with("etcd Version: 3.7.1\n"));
    }
}
