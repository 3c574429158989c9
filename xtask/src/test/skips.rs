//! Tests that were skipped for lack of a program or privilege, and which of them `skips.toml` allows in CI.

use std::collections::BTreeSet;
use std::fmt;
use std::fs::{self, OpenOptions};
use std::io::Write as _;
use std::path::PathBuf;

use anyhow::{Context, Result};

use crate::root;

/// A test that cannot run appends a line to the file in this variable: its program and path, a tab, and `NAME: REASON`.
/// Without the variable, it fails.
pub(super) const LOG_VARIABLE: &str = "KVORUM_SKIP_LOG";
const LOG: &str = "target/skips.log";

pub(super) struct Skip {
    /// The test or stage, as in [`super::TestResults::passed`].
    pub(super) test: String,
    /// `NAME: REASON`, where the name is a key of `skips.toml`.
    cause: String,
    pub(super) is_allowed: bool,
}

impl fmt::Display for Skip {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "{} ({})", self.test, self.cause)
    }
}

pub(super) fn log_path() -> PathBuf {
    root().join(LOG)
}

pub(super) fn clear_log() -> Result<()> {
    fs::create_dir_all(root().join("target"))?;
    fs::write(log_path(), "").with_context(|| format!("cannot write {LOG}"))
}

pub(super) fn record_stage(name: &str, reason: &str) -> Result<()> {
    let log = OpenOptions::new().append(true).open(log_path());
    log.and_then(|mut log| writeln!(log, "{name}\t{name}: {reason}"))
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
    let lines: BTreeSet<_> = log
        .lines()
        .filter_map(|line| line.split_once('\t'))
        .collect();
    let skip = |(test, cause): (&str, &str)| Skip {
        test: test.to_owned(),
        cause: cause.to_owned(),
        is_allowed: allowed.contains(cause.split(':').next().unwrap_or_default()),
    };
    lines.into_iter().map(skip).collect()
}

#[cfg(test)]
mod tests {
    use super::parse;

    #[test]
    fn only_skips_with_a_key_of_their_own_are_allowed() {
        let log = "p x\ta: no root\np y\tb-1.0: no package\np x\ta: no root\np z\tc: no root\n";
        let allowed = "a = \"needs root\"\n\"b-1.0\" = \"rare\"\n# c = \"a comment\"\n";
        let skips = parse(log, allowed);
        let verdicts: Vec<_> = skips.iter().map(|it| (&*it.test, it.is_allowed)).collect();
        assert_eq!(verdicts, [("p x", true), ("p y", true), ("p z", false)]);
    }
}
