//! The file system and configuration of the container images.

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result};
use serde_json::{Value, json};

use super::archive::{self, Entry};
use super::files::{self, Format};
use super::release::{Release, VERSION};
use super::{binaries, oci, tools};
use crate::process::output;

/// kubeadm requires the last component to be `etcd`. `localhost` keeps runtimes from pulling the name from a public registry.
const REPOSITORY: &str = "localhost/kvorum/etcd";

/// Writes the minimal image and its variant with a shell.
pub(super) fn write_images(release: &Release) -> Result<()> {
    let debian = tools::ensure_unpacked_image_packages()?;
    let minimal = minimal_file_system(release, &debian)?;
    let with_shell = [
        minimal.clone(),
        busybox_entries(&debian)?,
        bash_entries(&debian)?,
    ]
    .concat();
    for (variant, entries) in [("", minimal), ("-shell", with_shell)] {
        // kubeadm parses the tag as the etcd version.
        let tag = format!("v{}-kvorum{VERSION}{variant}", release.etcd_version);
        // Some operators build the tag from a plain version number.
        let plain_tag = format!("v{}{variant}", release.etcd_version);
        let image = oci::Image {
            repository: REPOSITORY,
            config: image_config(release, &tag),
            tags: vec![tag, plain_tag],
            layer: archive::write_tar(Vec::new(), entries, release.timestamp)?,
        };
        image.write(
            &release.artifact_path(&format!("-image{variant}.tar")),
            release.timestamp,
        )?;
    }
    Ok(())
}

/// Like the official image, this has no entry point and runs as root by default.
fn image_config(release: &Release, tag: &str) -> Value {
    json!({
        "created": release.timestamp_rfc3339(),
        "architecture": release.arch,
        "os": "linux",
        "config": {
            "User": "0",
            "Cmd": ["/usr/local/bin/etcd"],
            "Env": ["PATH=/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin"],
            "WorkingDir": "/var/lib/etcd",
            "ExposedPorts": { "2379/tcp": {}, "2380/tcp": {} },
            "Labels": {
                "org.opencontainers.image.title": "Kvorum",
                "org.opencontainers.image.description": "An etcd-compatible distributed key-value store",
                "org.opencontainers.image.version": tag,
                "org.opencontainers.image.revision": release.commit,
                "org.opencontainers.image.created": release.timestamp_rfc3339(),
                "org.opencontainers.image.licenses": env!("CARGO_PKG_LICENSE"),
            },
        },
    })
}

fn minimal_file_system(release: &Release, debian: &Path) -> Result<Vec<Entry>> {
    let mut entries = vec![
        Entry::directory("tmp", 0o1777),
        // New volumes inherit this mode, so the container can run as any user.
        Entry::directory("var/lib/etcd", 0o1777),
        Entry::bytes("etc/ssl/certs/ca-certificates.crt", ca_bundle(debian)?),
        copyright_notice(debian, "ca-certificates"),
    ];
    entries.extend(
        files::files_for_format(release, Format::Image)
            .map(|file| Entry::file(file.path, file.source, file.mode)),
    );
    let libraries = binaries::shared_libraries(release)?;
    if !libraries.is_empty() {
        entries.extend(
            ["libc6", "libgcc-s1"].map(|package| copyright_notice(Path::new("/"), package)),
        );
    }
    // Without its cache, the loader searches only the system's folders, and a newer compiler's library may be elsewhere.
    let libc = libraries.iter().find(|it| it.ends_with("/libc.so.6"));
    for path in &libraries {
        let target = match (libc, path.rsplit_once('/')) {
            (Some(libc), Some((_, name))) if name.starts_with("lib") => {
                libc.replace("libc.so.6", name)
            }
            _ => path.clone(),
        };
        entries.push(Entry::file(target.trim_start_matches('/'), path, 0o755));
    }
    Ok(entries)
}

/// Concatenates Mozilla's root certificates. The build machine's own bundle may contain private CAs.
fn ca_bundle(debian: &Path) -> Result<String> {
    let mut certificates = BTreeSet::new();
    for entry in fs::read_dir(debian.join("usr/share/ca-certificates/mozilla"))? {
        certificates.insert(fs::read_to_string(entry?.path())?);
    }
    Ok(certificates.into_iter().collect())
}

fn busybox_entries(debian: &Path) -> Result<Vec<Entry>> {
    let binary = find_program(debian, "busybox")?;
    let applets = output(Command::new(&binary).arg("--list"))?;
    let links = applets
        .lines()
        .filter(|name| *name != "busybox")
        .map(|name| Entry::symlink(format!("bin/{name}"), "busybox"));
    let files = [
        Entry::file("bin/busybox", binary, 0o755),
        copyright_notice(debian, "busybox-static"),
    ];
    Ok(links.chain(files).collect())
}

fn bash_entries(debian: &Path) -> Result<Vec<Entry>> {
    Ok(vec![
        Entry::file("bin/bash", find_program(debian, "bash-static")?, 0o755),
        // For scripts that begin with `#!/usr/bin/env bash`.
        Entry::symlink("usr/bin/env", "../../bin/busybox"),
        copyright_notice(debian, "bash-static"),
    ])
}

fn find_program(debian: &Path, name: &str) -> Result<PathBuf> {
    let mut candidates = ["bin", "usr/bin"]
        .iter()
        .map(|it| debian.join(it).join(name));
    candidates
        .find(|path| path.exists())
        .with_context(|| format!("the unpacked Debian packages contain no program {name}"))
}

fn copyright_notice(tree: &Path, package: &str) -> Entry {
    let path = format!("usr/share/doc/{package}/copyright");
    Entry::file(&path, tree.join(&path), 0o644)
}
