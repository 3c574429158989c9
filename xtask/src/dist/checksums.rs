//! Writes and verifies `SHA256SUMS`.

use std::collections::BTreeMap;
use std::fs;
use std::path::Path;

use anyhow::{Context, Result, ensure};
use sha2::{Digest, Sha256};

/// Writes the checksums of all artifacts in `directory`, and returns the file's text.
pub(super) fn write_sha256sums(directory: &Path) -> Result<String> {
    let mut lines = BTreeMap::new();
    for entry in fs::read_dir(directory)? {
        let entry = entry?;
        let name = entry.file_name().display().to_string();
        if name.starts_with("kvorum") && entry.file_type()?.is_file() {
            let line = format!("{}  {name}\n", sha256_hex(&fs::read(entry.path())?));
            lines.insert(name, line);
        }
    }
    let text: String = lines.into_values().collect();
    fs::write(directory.join("SHA256SUMS"), &text)?;
    Ok(text)
}

/// Checks the files that `SHA256SUMS` in `directory` lists, and returns their names.
pub(super) fn verify_sha256sums(directory: &Path) -> Result<Vec<String>> {
    let text =
        fs::read_to_string(directory.join("SHA256SUMS")).context("cannot read SHA256SUMS")?;
    let mut names = Vec::new();
    for line in text.lines() {
        let (checksum, name) = line
            .split_once("  ")
            .context("SHA256SUMS has a line without a name")?;
        let bytes =
            fs::read(directory.join(name)).with_context(|| format!("cannot read {name}"))?;
        ensure!(
            sha256_hex(&bytes) == checksum,
            "{name} does not match its checksum"
        );
        names.push(name.to_owned());
    }
    Ok(names)
}

pub(super) fn sha256_hex(bytes: &[u8]) -> String {
    Sha256::digest(bytes)
        .iter()
        .map(|byte| format!("{byte:02x}"))
        .collect()
}
