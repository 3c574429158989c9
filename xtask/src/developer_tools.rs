//! Installs the tools that run tests and checks into `target/developer-tools`. This needs no root.

use std::path::Path;
use std::process::Command;

use anyhow::{Context, Result};

use crate::installer::{build_cached, cargo_install, conda_install};
use crate::process::{is_on_path, run};
use crate::{peers, root};

/// A program at a pinned version.
pub(crate) struct DeveloperTool {
    /// The name of the program and of its package on conda-forge.
    name: &'static str,
    version: &'static str,
    source: Source,
}

enum Source {
    /// The crate of the same name.
    Crate,
    GoPackage(&'static str),
}

pub(crate) const NEXTEST: DeveloperTool = DeveloperTool {
    name: "cargo-nextest",
    version: "0.9.132",
    source: Source::Crate,
};

pub(crate) const CARGO_DENY: DeveloperTool = DeveloperTool {
    name: "cargo-deny",
    version: "0.19.0",
    source: Source::Crate,
};

pub(crate) const ACTIONLINT: DeveloperTool = DeveloperTool {
    name: "actionlint",
    version: "1.7.12",
    source: Source::GoPackage("github.com/rhysd/actionlint/cmd/actionlint"),
};

pub(crate) const MDBOOK: DeveloperTool = DeveloperTool {
    name: "mdbook",
    version: "0.5.2",
    source: Source::Crate,
};

impl DeveloperTool {
    /// Returns a command that runs the tool in the workspace root. Installs the tool if it is missing.
    pub(crate) fn command(&self) -> Result<Command> {
        let Self { name, version, .. } = self;
        let directory = root().join("target/developer-tools").join(name);
        let prefix = directory.join("prefix");
        build_cached(&directory, version.as_bytes(), |_| self.install(&prefix))
            .with_context(|| format!("cannot install {name} {version}"))?;
        let mut command = Command::new(prefix.join("bin").join(name));
        command.current_dir(root());
        Ok(command)
    }

    /// Prefers conda-forge's binary, because compiling takes minutes.
    fn install(&self, prefix: &Path) -> Result<()> {
        let Self { name, version, .. } = self;
        if is_on_path("micromamba") {
            match conda_install(prefix, &[&format!("{name}={version}")]) {
                Ok(()) => return Ok(()),
                Err(error) => eprintln!("building {name} from source: {error:#}"),
            }
        }
        match self.source {
            Source::Crate => cargo_install(prefix, &[&format!("{name}@{version}")]),
            Source::GoPackage(package) => run(Command::new(peers::find_or_install_go()?)
                .env("GOBIN", prefix.join("bin"))
                .args(["install", &format!("{package}@v{version}")])),
        }
    }
}
