//! The files that a guest finds in `/inputs`, on a read-only disk.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::Result;
use tempfile::TempDir;

use crate::artifacts::{self, REPOSITORY};

pub(super) const DEB: &str = concat!("kvorum_", env!("CARGO_PKG_VERSION"), "-1_amd64.deb");
pub(super) const IMAGE: &str = concat!("kvorum-", env!("CARGO_PKG_VERSION"), "-image.tar");

pub(super) struct Inputs {
    folder: TempDir,
    dist: PathBuf,
}

impl Inputs {
    /// Builds the packages and the guest's image. Returns `None` if this machine cannot run the tests.
    pub(super) fn new_or_skip() -> Result<Option<Self>> {
        if std::env::consts::ARCH != "x86_64" {
            artifacts::record_skip("vm: the guest runs only programs for x86-64")?;
            return Ok(None);
        }
        let Some(artifacts) = artifacts::build_or_skip()? else {
            return Ok(None);
        };
        artifacts::install_tools(artifacts, "package-tools --vm")?;
        let (folder, dist) = (TempDir::new()?, artifacts.join("dist"));
        let sampler = format!("{REPOSITORY}/xtask/tests/packages/support/vm/sample-memory");
        fs::copy(sampler, folder.path().join("sample-memory"))?;
        Ok(Some(Self { folder, dist }))
    }

    pub(super) fn path(&self) -> &Path {
        self.folder.path()
    }

    /// Adds a file that `cargo xtask dist` has written.
    pub(super) fn add_artifact(&self, name: &str) -> Result<()> {
        fs::copy(self.dist.join(name), self.path().join(name))?;
        Ok(())
    }

    /// Adds the files of the `.deb`, for a guest that forgets an installation at each boot.
    pub(super) fn add_unpacked_deb(&self) -> Result<()> {
        let paths = [self.dist.join(DEB), self.path().join("deb")];
        artifacts::run(Command::new("dpkg").arg("--extract").args(paths))
    }

    pub(super) fn write_disk(&self, image: &Path) -> Result<()> {
        let mut mkfs = Command::new("mkfs.ext4");
        mkfs.args(["-q", "-O", "^has_journal", "-d"]);
        artifacts::run(mkfs.args([self.path(), image]).arg("2G"))
    }
}
