//! Go-compatible parsing and formatting for the tools.

use std::time::SystemTime;

use chrono::{DateTime, SecondsFormat, Utc};
pub use kvorum_go::is_deceptive;
pub use kvorum_go::{
    backquote, format_duration, format_os_error, hex_escape, humanize_bytes, json_string,
    parse_bool, parse_duration, parse_int, parse_uint, push_quoted, quote, read_limited,
    read_line_limited, scan_quoted, url,
};

/// The time in UTC with microseconds, as in etcd's logs.
pub fn format_timestamp(now: SystemTime) -> String {
    DateTime::<Utc>::from(now).to_rfc3339_opts(SecondsFormat::Micros, true)
}

#[cfg(test)]
mod tests {
    use std::time::{Duration, UNIX_EPOCH};

    use super::*;

    #[test]
    fn formatted_log_timestamps_have_correct_calendar_dates() {
        for (seconds, text) in [
            (0, "1970-01-01T00:00:00.000000Z"),
            (951_782_400, "2000-02-29T00:00:00.000000Z"),
            (1_794_886_548, "2026-11-17T03:35:48.000000Z"),
        ] {
            assert_eq!(
                format_timestamp(UNIX_EPOCH + Duration::from_secs(seconds)),
                text
            );
        }
    }
}
