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
    let mut paths = list_project_files()?;
    paths.retain(|path| path.ends_with(suffix));
    let sources = paths.into_iter().filter_map(|path| {
        let text = fs::read_to_string(root().join(&path)).ok()?;
        Some(Source { path, text })
    });
    Ok(sources.collect())
}

/// Returns the sorted paths of all files that git does not ignore, relative to the workspace root.
pub(crate) fn list_project_files() -> Result<Vec<String>> {
    let listing = Command::new("git")
        .args(["ls-files", "--cached", "--others", "--exclude-standard"])
        .current_dir(root())
        .output()
        .context("cannot run git ls-files")?;
    ensure!(listing.status.success(), "git ls-files failed");
    let listing = String::from_utf8(listing.stdout)?;
    let mut paths: Vec<String> = listing.lines().map(str::to_owned).collect();
    // Git's index may still list a deleted file.
    paths.retain(|path| root().join(path).is_file());
    paths.sort();
    Ok(paths)
}
