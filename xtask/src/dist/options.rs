//! The command line of `cargo xtask dist`.

use std::path::{PathBuf, absolute};

use anyhow::{Context, Result, bail, ensure};

use crate::root;

#[derive(Clone)]
pub(super) struct Options {
    /// Rust target triple. Its binaries must run on this machine, because they generate completions and man pages.
    pub(super) target: String,
    /// Directory with binaries to package instead of building them.
    pub(super) binaries: Option<PathBuf>,
    /// A profile from `cargo xtask pgo` to optimize with.
    pub(super) profile: Option<PathBuf>,
    pub(super) output: PathBuf,
    /// Revision of the .deb and .rpm: the 1 in `0.1.0-1`.
    pub(super) revision: u32,
    /// Compresses faster at the cost of larger artifacts.
    pub(super) fast: bool,
    /// Writes only the .deb, without compression or debug files.
    pub(super) test_deb: bool,
    /// Image archives to merge instead of building anything.
    pub(super) merge: Vec<PathBuf>,
}

pub(crate) fn host_target() -> String {
    format!("{}-unknown-linux-gnu", std::env::consts::ARCH)
}

impl Options {
    pub(super) fn parse(arguments: &[&str]) -> Result<Self> {
        let mut options = Self {
            target: host_target(),
            profile: None,
            binaries: None,
            output: root().join("target/dist"),
            revision: 1,
            fast: false,
            test_deb: false,
            merge: Vec::new(),
        };
        let mut arguments = arguments.iter().copied().peekable();
        while let Some(option) = arguments.next() {
            let mut value = || {
                let value = arguments.next_if(|next| !next.starts_with("--"));
                value.with_context(|| format!("{option} requires a value"))
            };
            match option {
                "--target" => options.target = value()?.to_owned(),
                "--binaries" => options.binaries = Some(absolute(value()?)?),
                "--pgo" => options.profile = Some(absolute(value()?)?),
                "--output" => options.output = absolute(value()?)?,
                "--revision" => {
                    options.revision = value()?.parse().context(
                        "--revision (the .deb and .rpm revision) must be an unsigned integer",
                    )?;
                }
                "--fast" => options.fast = true,
                "--test-deb" => options.test_deb = true,
                "--merge" => {
                    while let Ok(path) = value() {
                        options.merge.push(path.into());
                    }
                    ensure!(
                        options.merge.len() >= 2,
                        "--merge requires at least two image archives"
                    );
                }
                _ => bail!("unknown option {option}; run `cargo xtask` for usage"),
            }
        }
        Ok(options)
    }
}
