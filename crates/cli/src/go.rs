//! Go-compatible parsing and formatting for the tools.

use std::time::{SystemTime, UNIX_EPOCH};

pub use kvorum_go::{
    backquote, format_duration, format_os_error, humanize_bytes, json_string, parse_bool,
    parse_duration, parse_int, parse_uint, quote, scan_quoted, url,
};

/// The time in UTC with microseconds, as in etcd's logs.
pub fn format_timestamp(now: SystemTime) -> String {
    let since = now.duration_since(UNIX_EPOCH).unwrap_or_default();
    let (days, second) = (since.as_secs() / 86_400, since.as_secs() % 86_400);
    // Convert days to a date using 400-year eras and years that start in March, so that the leap day comes
    // last.
    let days = days + 719_468;
    let (era, day) = (days / 146_097, days % 146_097);
    let year = (day - day / 1_460 + day / 36_524 - day / 146_096) / 365;
    let day = day - (365 * year + year / 4 - year / 100);
    let month = (5 * day + 2) / 153;
    let day_of_month = day - (153 * month + 2) / 5 + 1;
    let (month, next_year) = if month < 10 {
        (month + 3, 0)
    } else {
        (month - 9, 1)
    };
    format!(
        "{:04}-{month:02}-{day_of_month:02}T{:02}:{:02}:{:02}.{:06}Z",
        era * 400 + year + next_year,
        second / 3600,
        second / 60 % 60,
        second % 60,
        since.subsec_micros()
    )
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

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
