//! Lists and reads the project's files.

use std::fs;
use std::process::Command;

use anyhow::{Context, Result, ensure};

use crate::root;

/// One file of the project.
pub(crate) struct Source {
    /// The file's path relative to the workspace root.
    pub(crate) path: String,
    pub(crate) text: String,
}

/// Reads all text files that end in `suffix` and are not ignored by git.
pub(crate) fn read_project_files(suffix: &str) -> Result<Vec<Source>> {
    let listing = Command::new("git")
        .args(["ls-files", "--cached", "--others", "--exclude-standard"])
        .current_dir(root())
        .output()
        .context("cannot run git ls-files")?;
    ensure!(listing.status.success(), "git ls-files failed");
    let mut sources = Vec::new();
    for path in String::from_utf8(listing.stdout)?
        .lines()
        .filter(|path| path.ends_with(suffix))
    {
        // Git's index may still list a deleted file.
        if let Ok(text) = fs::read_to_string(root().join(path)) {
            sources.push(Source {
                path: path.to_owned(),
                text,
            });
        }
    }
    Ok(sources)
}
