//! Generates the files that [`super::files`] lists as staged.

use std::fs::{self, File};
use std::io::Write;
use std::path::Path;
use std::process::Command;

use anyhow::{Context, Result};
use flate2::Compression;
use flate2::write::GzEncoder;

use super::release::{Release, VERSION};
use super::{binaries, man, sbom};
use crate::process::output;
use crate::root;

pub(super) fn generate_staged_files(release: &Release, built: &Path) -> Result<()> {
    let stage = |name: &str, text: &str| fs::write(release.staged_path(name), text);
    let stage_gzipped = |name: &str, text: &str| {
        let mut encoder = GzEncoder::new(
            File::create(release.staged_path(name))?,
            Compression::best(),
        );
        encoder.write_all(text.as_bytes())?;
        encoder.try_finish()
    };
    binaries::strip_and_save_debug_info(release, built)?;
    for (name, summary) in man::PAGES {
        stage_gzipped(
            &format!("{name}.1.gz"),
            &man::render_man_page(release, name, summary)?,
        )?;
    }
    for tool in ["etcdctl", "etcdutl"] {
        for shell in ["bash", "zsh", "fish"] {
            let script = output(
                Command::new(release.staged_path(tool))
                    .env_clear()
                    .args(["completion", shell]),
            )?;
            stage(&format!("{tool}.{shell}"), &script)?;
        }
    }
    let unit = fs::read_to_string(root().join("deploy/linux/kvorum.service"))?;
    stage(
        "local.service",
        &unit.replace("/usr/bin/", "/usr/local/bin/"),
    )?;
    stage(
        "sbom.cdx.json",
        &format!("{:#}\n", sbom::generate_cyclonedx_sbom(release)?),
    )?;
    stage("LICENSE-glibc", &glibc_license()?)?;
    stage_gzipped(
        "changelog.gz",
        &fs::read_to_string(root().join("CHANGELOG.md"))?,
    )?;
    stage_gzipped("changelog.Debian.gz", &debian_changelog(release))?;
    Ok(())
}

/// The binaries contain the build machine's glibc, whose license has to accompany them.
fn glibc_license() -> Result<String> {
    let read = |path| fs::read_to_string(path).with_context(|| format!("cannot read {path}"));
    Ok(read("/usr/share/doc/libc6/copyright")? + &read("/usr/share/common-licenses/LGPL-2.1")?)
}

fn debian_changelog(release: &Release) -> String {
    format!(
        "kvorum ({VERSION}-{}) stable; urgency=medium\n\n  * See changelog.gz.\n\n -- {}  {}\n",
        release.options.revision,
        release.maintainer,
        release.timestamp.to_rfc2822()
    )
}
