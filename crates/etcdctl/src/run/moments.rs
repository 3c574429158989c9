//! Reads the revisions and times that name an earlier state.

use chrono::{DateTime, FixedOffset, Local};
use kvorum_cli::failure::refuse;
use kvorum_cli::{CommandError, go, time};

pub(super) fn parse_revision(text: &[u8]) -> Result<i64, CommandError> {
    match go::parse_int(text.trim_ascii(), 10) {
        Ok(revision @ 1..) => Ok(revision),
        _ => refuse(format!(
            "invalid revision {}: expected a positive integer",
            go::quote(text)
        )),
    }
}

pub(super) fn parse_typed_time(text: &[u8]) -> Result<DateTime<FixedOffset>, CommandError> {
    time::parse_time(&String::from_utf8_lossy(text), &Local::now()).map_err(|problem| {
        CommandError::bad_arguments(format!("invalid time {}: {problem}", go::quote(text)))
    })
}
