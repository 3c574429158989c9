//! Log settings from the flags.

use std::collections::BTreeSet;
use std::ffi::OsString;

/// Level, format and outputs of the log.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct LogSettings {
    /// The logger type, which is always `zap`.
    pub logger: String,
    /// The log outputs: `default`, `stderr`, `stdout`, `systemd/journal`, or paths of files.
    pub outputs: BTreeSet<OsString>,
    /// Lowest log level that is written.
    pub level: String,
    /// The log format: `json` or `console`.
    pub format: String,
    /// Whether a log file is rotated.
    pub rotation: bool,
    /// The log rotation policy as JSON.
    pub rotation_json: String,
}
