//! The wall clock, on which v2 TTLs are based.

use std::time::UNIX_EPOCH;

/// Nanoseconds since the Unix epoch.
pub(crate) fn now() -> i64 {
    let elapsed = UNIX_EPOCH.elapsed().unwrap_or_default();
    i64::try_from(elapsed.as_nanos()).unwrap_or(i64::MAX)
}
