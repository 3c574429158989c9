//! `cargo xtask dashboard`: runs the checks of the dashboard's front end, which its `package.json` lists.

use std::process::Command;

use anyhow::{Context, Result, ensure};

use crate::{installer, root};

pub(crate) fn run_npm_checks() -> Result<()> {
    installer::apt_install_if_command_missing("npm", &["nodejs", "npm"])?;
    for arguments in ["ci --ignore-scripts --no-audit", "run check"] {
        let status = Command::new("npm")
            .current_dir(root().join("crates/dashboard/web"))
            .args(arguments.split(' '))
            .status()
            .context("cannot start npm")?;
        ensure!(status.success(), "npm {arguments} failed: {status}");
    }
    Ok(())
}
