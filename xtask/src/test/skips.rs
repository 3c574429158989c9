//! Tests that were skipped for lack of a program or privilege, and which of them `skips.toml` allows in CI.

use std::collections::BTreeSet;
use std::fs::{self, OpenOptions};
use std::io::Write as _;

use anyhow::{Context, Result};

use crate::root;

/// Skipped tests append a line `NAME: REASON` to this file.
const LOG: &str = "target/skips.log";

pub(super) struct Skip {
    pub(super) line: String,
    pub(super) is_allowed: bool,
}

pub(super) fn clear_log() -> Result<()> {
    fs::create_dir_all(root().join("target"))?;
    fs::write(root().join(LOG), "").with_context(|| format!("cannot write {LOG}"))
}

pub(super) fn record(name: &str, reason: &str) -> Result<()> {
    let log = OpenOptions::new().append(true).open(root().join(LOG));
    log.and_then(|mut log| writeln!(log, "{name}: {reason}"))
        .with_context(|| format!("cannot write {LOG}"))
}

/// Returns each distinct skip once.
pub(super) fn read_log() -> Result<Vec<Skip>> {
    let read = |path| fs::read_to_string(root().join(path)).context(path);
    Ok(parse(&read(LOG)?, &read("skips.toml")?))
}

fn parse(log: &str, allowed: &str) -> Vec<Skip> {
    let allowed: BTreeSet<&str> = allowed
        .lines()
        .filter_map(|line| Some(line.split_once('=')?.0.trim().trim_matches('"')))
        .collect();
    let lines: BTreeSet<&str> = log.lines().filter(|line| !line.is_empty()).collect();
    let skip = |line: &str| Skip {
        line: line.to_owned(),
        is_allowed: allowed.contains(line.split(':').next().unwrap_or_default()),
    };
    lines.into_iter().map(skip).collect()
}

#[cfg(test)]
mod tests {
    use super::parse;

    #[test]
    fn only_skips_with_a_key_of_their_own_are_allowed() {
        let log = "a: no root\nb-1.0: no package\na: no root\nc: no root\n";
        let allowed = "a = \"needs root\"\n\"b-1.0\" = \"rare\"\n# c = \"a comment\"\n";
        let skips = parse(log, allowed);
        let verdicts: Vec<bool> = skips.iter().map(|skip| skip.is_allowed).collect();
        assert_eq!(verdicts, [true, true, false]);
    }
}
