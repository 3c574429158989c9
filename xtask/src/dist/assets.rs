//! `cargo xtask release-assets`: combines the output of `dist` on amd64 and on arm64 into the files of one release.
//!
//! Both builds give their images the same names. Those of amd64 keep them, and those of arm64 get a suffix. The chart and
//! the manifests suit both architectures, and come from amd64.

use std::fs;
use std::path::Path;

use anyhow::{Context, Result, ensure};

use super::release::VERSION;
use super::{checksums, oci};

const IMAGES: [&str; 2] = ["image", "image-shell"];

/// Fills the new directory `output`. It must not exist, because all that it holds gets published.
pub(crate) fn collect(amd64: &Path, arm64: &Path, output: &Path) -> Result<()> {
    let amd64_files = list_build(amd64, "amd64")?;
    let arm64_files = list_build(arm64, "arm64")?;
    fs::create_dir(output).with_context(|| format!("cannot create {}", output.display()))?;
    for name in &amd64_files {
        fs::copy(amd64.join(name), output.join(name))?;
    }
    for name in &arm64_files {
        if !amd64_files.contains(name) {
            fs::copy(arm64.join(name), output.join(name))?;
        }
    }
    for image in IMAGES {
        let stem = format!("kvorum-{VERSION}-{image}");
        let archives = [amd64, arm64].map(|build| build.join(format!("{stem}.tar")));
        oci::merge_into_multiarch_image(&archives, output)?;
        // Docker's classic image store loads only the first platform of the merged archive.
        fs::copy(&archives[1], output.join(format!("{stem}-arm64.tar")))?;
    }
    print!("{}", checksums::write_sha256sums(output)?);
    Ok(())
}

/// Returns the names of a build's files, if they are intact and of this version and architecture.
fn list_build(directory: &Path, arch: &str) -> Result<Vec<String>> {
    let names = checksums::verify_sha256sums(directory)
        .with_context(|| format!("cannot verify {}", directory.display()))?;
    ensure!(
        names.contains(&format!("kvorum-{VERSION}-linux-{arch}.tar.gz"))
            && names.iter().all(|name| name.contains(VERSION)),
        "{} must hold the packages of {VERSION} for {arch}, and no other version",
        directory.display()
    );
    Ok(names)
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::path::{Path, PathBuf};
    use std::process::Command;

    use chrono::DateTime;
    use serde_json::json;
    use tempfile::TempDir;

    use super::{IMAGES, VERSION, checksums, collect, oci};
    use crate::process;

    fn artifact(directory: &Path, suffix: &str) -> PathBuf {
        directory.join(format!("kvorum-{VERSION}{suffix}"))
    }

    /// Writes two small builds. Returns their directories, and one for the output.
    fn write_builds(folder: &Path) -> [PathBuf; 3] {
        for arch in ["amd64", "arm64"] {
            let build = folder.join(arch);
            fs::create_dir(&build).unwrap();
            fs::write(artifact(&build, &format!("-linux-{arch}.tar.gz")), arch).unwrap();
            fs::write(artifact(&build, ".tgz"), "chart").unwrap();
            for name in IMAGES {
                let image = oci::Image {
                    repository: "localhost/test",
                    tags: vec![name.to_owned()],
                    config: json!({ "os": "linux", "architecture": arch }),
                    layer: format!("layer for {arch}").into_bytes(),
                };
                let path = artifact(&build, &format!("-{name}.tar"));
                image
                    .write(&path, DateTime::from_timestamp_secs(0).unwrap())
                    .unwrap();
            }
            checksums::write_sha256sums(&build).unwrap();
        }
        ["amd64", "arm64", "assets"].map(|name| folder.join(name))
    }

    #[test]
    fn release_has_both_architectures_under_one_list_of_checksums() {
        let folder = TempDir::new().unwrap();
        let [amd64, arm64, output] = write_builds(folder.path());
        collect(&amd64, &arm64, &output).unwrap();

        let mut check = Command::new("sha256sum");
        check.args(["--check", "SHA256SUMS"]).current_dir(&output);
        assert_eq!(process::output(&mut check).unwrap().lines().count(), 9);
        for (suffix, expected) in [
            (".tgz", [false, false]),
            ("-linux-amd64.tar.gz", [true, false]),
            ("-linux-arm64.tar.gz", [false, true]),
            ("-image.tar", [true, false]),
            ("-image-arm64.tar", [false, true]),
            ("-image-multiarch.tar", [true, true]),
            ("-image-shell.tar", [true, false]),
            ("-image-shell-arm64.tar", [false, true]),
            ("-image-shell-multiarch.tar", [true, true]),
        ] {
            let bytes = fs::read(artifact(&output, suffix)).unwrap();
            let text = String::from_utf8_lossy(&bytes);
            let found = ["amd64", "arm64"].map(|arch| text.contains(arch));
            assert_eq!(found, expected, "{suffix}");
        }
    }

    #[test]
    fn swapped_stale_damaged_and_incomplete_builds_are_refused() {
        let folder = TempDir::new().unwrap();
        let [amd64, arm64, output] = write_builds(folder.path());
        let assert_refused = |first: &Path, second: &Path, text: &str| {
            let error = format!("{:#}", collect(first, second, &output).unwrap_err());
            assert!(error.contains(text), "{error}");
            assert!(!output.exists());
        };
        assert_refused(&arm64, &amd64, "for amd64");
        fs::write(arm64.join("kvorum-0.0.1.tgz"), "old chart").unwrap();
        checksums::write_sha256sums(&arm64).unwrap();
        assert_refused(&amd64, &arm64, "for arm64, and no other version");
        fs::write(artifact(&amd64, ".tgz"), "cha").unwrap();
        assert_refused(&amd64, &arm64, "does not match its checksum");
        fs::remove_file(artifact(&amd64, ".tgz")).unwrap();
        assert_refused(&amd64, &arm64, "cannot read kvorum");
    }

    #[test]
    fn existing_output_directory_is_refused() {
        let folder = TempDir::new().unwrap();
        let [amd64, arm64, output] = write_builds(folder.path());
        fs::create_dir(&output).unwrap();
        assert!(collect(&amd64, &arm64, &output).is_err());
    }
}
