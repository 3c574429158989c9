//! Builds the .deb and the .rpm with nfpm.

use std::collections::BTreeSet;
use std::fs;
use std::path::Path;
use std::process::Command;

use anyhow::Result;
use serde_json::{Value, json};

use super::files::{self, Format};
use super::release::{Release, VERSION};
use super::{binaries, tools};
use crate::process::run;
use crate::root;

pub(super) fn write_package(release: &Release, format: Format, packager: &str) -> Result<()> {
    let compression = if release.options.test_deb {
        "none"
    } else if release.options.fast {
        "gzip"
    } else {
        "xz"
    };
    // nfpm does not expand variables in this field.
    let template = fs::read_to_string(root().join("deploy/linux/nfpm.yaml"))?
        .replace("${COMPRESSION}", compression);
    let glibc = binaries::required_glibc(release)?;
    // nfpm drops empty dependencies.
    let (libc, libgcc) = match (&glibc, format) {
        (None, _) => (String::new(), ""),
        (Some(version), Format::Deb) => (format!("libc6 (>= {version})"), "libgcc-s1"),
        (Some(version), _) => (format!("glibc >= {version}"), "libgcc_s.so.1()(64bit)"),
    };
    let config = release.staged_path("nfpm.yaml");
    fs::write(
        &config,
        format!(
            "{template}contents: {}\n",
            package_contents(release, format)
        ),
    )?;
    run(Command::new(tools::ensure_nfpm()?)
        .current_dir(root())
        .args(["package", "--packager", packager, "--config"])
        .arg(config)
        .arg("--target")
        .arg(&release.options.output)
        .env("VERSION", VERSION)
        .env("REVISION", release.options.revision.to_string())
        .env("ARCH", &release.arch)
        .env("MAINTAINER", &release.maintainer)
        .env("LIBC", libc)
        .env("LIBGCC", libgcc)
        .env(
            "SOURCE_DATE_EPOCH",
            release.timestamp.timestamp().to_string(),
        ))
}

fn package_contents(release: &Release, format: Format) -> Value {
    let files: Vec<_> = files::files_for_format(release, format).collect();
    let entries = files.iter().map(|file| {
        json!({
            "src": file.source,
            "dst": format!("/{}", file.path),
            "type": if file.path.starts_with("etc/") { "config|noreplace" } else { "file" },
            "file_info": { "mode": file.mode },
        })
    });
    // rpm removes only the directories that a package lists.
    let directories: BTreeSet<&Path> = files
        .iter()
        .flat_map(|file| Path::new(&file.path).ancestors().skip(1))
        .filter(|directory| directory.starts_with(files::DOCUMENTATION_DIRECTORY))
        .collect();
    let directories = directories
        .iter()
        .map(|path| json!({ "dst": Path::new("/").join(path), "type": "dir" }));
    directories.chain(entries).collect()
}
