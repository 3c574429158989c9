//! Variables of the Go runtime, which charts and units set for etcd. They apply even with a configuration file.

use std::ffi::OsString;
use std::num::NonZeroUsize;

use kvorum_logging::LogLine;

use super::environment::non_empty_variable;

/// Returns the value of `GOMAXPROCS`, and adds a warning for each variable that has no effect.
pub(super) fn read_gomaxprocs_and_warn_about_gc_variables(
    variables: &[(OsString, OsString)],
    notices: &mut Vec<LogLine>,
) -> Option<NonZeroUsize> {
    let mut warn = |name: &'static str, reason: &'static str| {
        let line = LogLine::warn("Go runtime environment variable has no effect");
        notices.push(line.field("variable-name", name).field("reason", reason));
    };
    for name in ["GOGC", "GOMEMLIMIT"] {
        if non_empty_variable(variables, name).is_some() {
            warn(name, "Kvorum has no garbage collector");
        }
    }
    let threads = non_empty_variable(variables, "GOMAXPROCS")?
        .to_string_lossy()
        .parse()
        .ok();
    if threads.is_none() {
        // An invalid `GOMAXPROCS` only causes a warning, because Go ignores it too.
        warn("GOMAXPROCS", "GOMAXPROCS is not a positive integer");
    }
    threads
}
