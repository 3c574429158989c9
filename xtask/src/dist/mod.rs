//! `cargo xtask dist`: builds all release artifacts.
//!
//! Binaries and generated files are collected in a staging directory, and [`files`] decides where each package installs
//! them. The output is reproducible: timestamps come from the commit, owners are root, and entries are sorted.

mod archive;
pub(crate) mod assets;
pub(crate) mod binaries;
mod checksums;
mod files;
pub(crate) mod guest_image;
mod image;
mod man;
mod nfpm;
mod oci;
mod options;
pub(crate) mod pgo;
mod release;
pub(crate) mod release_check;
mod sbom;
mod staging;
pub(crate) mod tag;
pub(crate) mod tools;

use std::fs;

use anyhow::Result;

use self::archive::Entry;
use self::files::Format;
use self::options::Options;
pub(crate) use self::options::host_target;
use self::release::Release;
use crate::{root, source};

pub(crate) fn run(arguments: &[&str]) -> Result<()> {
    let options = Options::parse(arguments)?;
    fs::create_dir_all(&options.output)?;
    if options.merge.is_empty() {
        write_artifacts(&options)?;
    } else {
        oci::merge_into_multiarch_image(&options.merge, &options.output)?;
    }
    if !options.test_deb {
        print!("{}", checksums::write_sha256sums(&options.output)?);
    }
    Ok(())
}

fn write_artifacts(options: &Options) -> Result<()> {
    let built = match &options.binaries {
        Some(directory) => directory.clone(),
        None => {
            let flag = options.profile.as_deref().map(pgo::profile_use_flag);
            binaries::build(&options.target, &binaries::BINARIES, flag.as_slice())?
        }
    };
    let release = Release::new(options, &built)?;
    staging::generate_staged_files(&release, &built)?;
    nfpm::write_package(&release, Format::Deb, "deb")?;
    if options.test_deb {
        return Ok(());
    }
    nfpm::write_package(&release, Format::Rpm, "rpm")?;
    write_tarball(&release)?;
    image::write_images(&release)?;
    write_helm_chart(&release)?;
    fs::copy(
        root().join("deploy/kubernetes/kvorum.yaml"),
        release.artifact_path("-kubernetes.yaml"),
    )?;
    fs::copy(
        release.staged_path("sbom.cdx.json"),
        release.platform_artifact_path(".cdx.json"),
    )?;
    Ok(())
}

fn write_tarball(release: &Release) -> Result<()> {
    // Installers such as kubespray expect the directory name of the official tarball.
    let directory = format!("etcd-v{}-linux-{}", release.etcd_version, release.arch);
    let entries = files::files_for_format(release, Format::Tarball)
        .map(|file| Entry::file(format!("{directory}/{}", file.path), file.source, file.mode));
    let path = release.platform_artifact_path(".tar.gz");
    archive::write_tar_gz(
        &path,
        entries.collect(),
        release.timestamp,
        release.gzip_level(),
    )
}

/// Writes the same layout as `helm package`, with reproducible timestamps.
fn write_helm_chart(release: &Release) -> Result<()> {
    let entries = source::read_project_files("")?
        .into_iter()
        .filter_map(|file| {
            let path = file.path.strip_prefix("deploy/helm/")?;
            Some(Entry::bytes(path, file.text))
        });
    let path = release.artifact_path(".tgz");
    archive::write_tar_gz(
        &path,
        entries.collect(),
        release.timestamp,
        release.gzip_level(),
    )
}
