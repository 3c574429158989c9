//! Durations in Go's syntax.
//!
//! Flags use Go duration strings (`1h30m`, `100ms`), configuration files use integer nanoseconds, and the log
//! uses Go's output format (`1m0s`). [`GoDuration`] handles all three.
//!
//! Source: go1.24 `time/time.go` (`ParseDuration`, `Duration.String`).

use std::fmt;
use std::time::Duration;

use crate::quote::quote;

/// Duration units and their length in nanoseconds.
const UNITS: [(&str, u64); 8] = [
    ("ns", 1),
    ("us", 1_000),
    ("\u{b5}s", 1_000),
    ("\u{3bc}s", 1_000),
    ("ms", 1_000_000),
    ("s", NANOS_PER_SECOND),
    ("m", 60 * NANOS_PER_SECOND),
    ("h", 3_600 * NANOS_PER_SECOND),
];

const NANOS_PER_SECOND: u64 = 1_000_000_000;

/// A signed duration in nanoseconds, like Go's `time.Duration`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct GoDuration(i64);

impl GoDuration {
    /// Creates a duration from nanoseconds.
    #[must_use]
    pub const fn from_nanos(nanos: i64) -> Self {
        Self(nanos)
    }

    /// Creates a duration from milliseconds.
    #[must_use]
    pub const fn from_millis(millis: i64) -> Self {
        Self(millis * 1_000_000)
    }

    /// The duration in nanoseconds.
    #[must_use]
    pub const fn nanos(self) -> i64 {
        self.0
    }

    /// Converts to a standard duration, clamping negative values to zero.
    #[must_use]
    pub fn to_duration(self) -> Duration {
        Duration::from_nanos(u64::try_from(self.0).unwrap_or(0))
    }

    /// Parses a Go duration string such as `1h30m`, `-1.5s` or `0`.
    ///
    /// Returns `None` when the text is not a duration or does not fit 63 bits of nanoseconds.
    #[must_use]
    pub fn parse(text: &str) -> Option<Self> {
        parse_nanos(text).ok().map(Self)
    }
}

/// Formats a duration like Go's `time.Duration.String`.
pub fn format_duration(duration: Duration) -> String {
    GoDuration::from(duration).to_string()
}

/// Parses a duration like Go's `time.ParseDuration`, except that negative durations become zero.
///
/// # Errors
/// Invalid input. The message matches Go's.
pub fn parse_duration(text: impl AsRef<[u8]>) -> Result<Duration, String> {
    let bytes = text.as_ref();
    let text = str::from_utf8(bytes).map_err(|_| DurationError::Invalid);
    let problem = match text.and_then(parse_nanos) {
        Ok(nanos) => return Ok(GoDuration(nanos).to_duration()),
        Err(DurationError::Invalid) => "invalid".to_owned(),
        Err(DurationError::Unit("")) => "missing unit in".to_owned(),
        Err(DurationError::Unit(unit)) => format!("unknown unit {} in", quote(unit.as_bytes())),
    };
    Err(format!("time: {problem} duration {}", quote(bytes)))
}

enum DurationError<'a> {
    Invalid,
    Unit(&'a str),
}

fn parse_nanos(text: &str) -> Result<i64, DurationError<'_>> {
    let (sign, mut rest) = match text.strip_prefix('-') {
        Some(rest) => (-1, rest),
        None => (1, text.strip_prefix('+').unwrap_or(text)),
    };
    if rest == "0" {
        return Ok(0);
    }
    let mut total = 0_i64;
    loop {
        let sum = i128::from(total) + sign * take_term(&mut rest)?;
        total = sum.try_into().map_err(|_| DurationError::Invalid)?;
        if rest.is_empty() {
            return Ok(total);
        }
    }
}

/// Removes a duration's leading term, such as `1.5h`, and returns it in nanoseconds.
fn take_term<'a>(text: &mut &'a str) -> Result<i128, DurationError<'a>> {
    /// Later digits are far below a nanosecond.
    const FRACTION_DIGITS_MAX: usize = 18;
    let is_numeric = |c: char| c.is_ascii_digit() || c == '.';
    let (number, rest) = text.split_at(text.find(|c| !is_numeric(c)).unwrap_or(text.len()));
    let (unit, rest) = rest.split_at(rest.find(is_numeric).unwrap_or(rest.len()));
    *text = rest;
    let (whole, fraction) = number.split_once('.').unwrap_or((number, ""));
    if fraction.contains('.') || (whole.is_empty() && fraction.is_empty()) {
        return Err(DurationError::Invalid);
    }
    let known = UNITS.iter().find(|(name, _)| *name == unit);
    let scale = i128::from(known.ok_or(DurationError::Unit(unit))?.1);
    let scaled = |digits: &str| match digits.parse::<u64>() {
        Ok(value) => Ok(i128::from(value) * scale),
        Err(_) if digits.is_empty() => Ok(0),
        Err(_) => Err(DurationError::Invalid),
    };
    let fraction = &fraction[..fraction.len().min(FRACTION_DIGITS_MAX)];
    Ok(scaled(whole)? + scaled(fraction)? / 10_i128.pow(fraction.len() as u32))
}

impl From<Duration> for GoDuration {
    /// Converts a duration, saturating at about 292 years.
    fn from(duration: Duration) -> Self {
        Self(i64::try_from(duration.as_nanos()).unwrap_or(i64::MAX))
    }
}

impl fmt::Display for GoDuration {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let nanos = self.0.unsigned_abs();
        if nanos == 0 {
            return f.write_str("0s");
        }
        if self.0 < 0 {
            f.write_str("-")?;
        }
        if nanos < NANOS_PER_SECOND {
            let (unit, scale) = match nanos {
                0..1_000 => ("ns", 1),
                1_000..1_000_000 => ("\u{b5}s", 1_000),
                _ => ("ms", 1_000_000),
            };
            return write!(f, "{}{unit}", format_decimal(nanos, scale));
        }
        let seconds = nanos / NANOS_PER_SECOND;
        let (hours, minutes) = (seconds / 3_600, seconds / 60 % 60);
        if hours > 0 {
            write!(f, "{hours}h")?;
        }
        if seconds >= 60 {
            write!(f, "{minutes}m")?;
        }
        write!(
            f,
            "{}s",
            format_decimal(nanos % (60 * NANOS_PER_SECOND), NANOS_PER_SECOND)
        )
    }
}

/// `value / scale` in decimal without trailing zeros; `scale` is a power of ten.
fn format_decimal(value: u64, scale: u64) -> String {
    let width = scale.ilog10() as usize;
    let fraction = format!("{:0width$}", value % scale);
    let fraction = fraction.trim_end_matches('0');
    if width == 0 || fraction.is_empty() {
        (value / scale).to_string()
    } else {
        format!("{}.{fraction}", value / scale)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn duration_formatting_and_parsing_match_go() {
        for (nanoseconds, text) in [
            (0, "0s"),
            (7, "7ns"),
            (1_500, "1.5µs"),
            (2_005_032, "2.005032ms"),
            (1_002_129_576, "1.002129576s"),
            (5_000_000_000, "5s"),
            (65_000_000_000, "1m5s"),
            (3_600_000_000_000, "1h0m0s"),
        ] {
            assert_eq!(format_duration(Duration::from_nanos(nanoseconds)), text);
            assert_eq!(parse_duration(text), Ok(Duration::from_nanos(nanoseconds)));
        }
        assert_eq!(parse_duration("1.5h"), Ok(Duration::from_secs(5400)));
        for (text, error) in [
            ("", "time: invalid duration \"\""),
            ("x", "time: invalid duration \"x\""),
            ("5", "time: missing unit in duration \"5\""),
            ("5y", "time: unknown unit \"y\" in duration \"5y\""),
        ] {
            assert_eq!(parse_duration(text), Err(error.to_owned()));
        }
    }

    fn assert_parses_and_formats(text: &str, nanos: i64, printed: &str) {
        let span = GoDuration::parse(text).unwrap_or_else(|| panic!("invalid duration {text:?}"));
        assert_eq!(span.nanos(), nanos, "{text:?}");
        assert_eq!(span.to_string(), printed, "{text:?}");
    }

    #[test]
    fn durations_parse_and_format_like_go() {
        assert_parses_and_formats("0", 0, "0s");
        assert_parses_and_formats("100ms", 100_000_000, "100ms");
        assert_parses_and_formats("1m", 60_000_000_000, "1m0s");
        assert_parses_and_formats("2h", 7_200_000_000_000, "2h0m0s");
        assert_parses_and_formats("1h30m", 5_400_000_000_000, "1h30m0s");
        assert_parses_and_formats("1.5s", 1_500_000_000, "1.5s");
        assert_parses_and_formats("-1.5s", -1_500_000_000, "-1.5s");
        assert_parses_and_formats("1.5h", 5_400_000_000_000, "1h30m0s");
        assert_parses_and_formats(".5ms", 500_000, "500\u{b5}s");
        assert_parses_and_formats("1us1ns", 1_001, "1.001\u{b5}s");
        assert_parses_and_formats("61.25s", 61_250_000_000, "1m1.25s");
        assert_parses_and_formats(
            "2562047h47m16.854775807s",
            i64::MAX,
            "2562047h47m16.854775807s",
        );
        assert_parses_and_formats(
            "-9223372036854775808ns",
            i64::MIN,
            "-2562047h47m16.854775808s",
        );
    }

    #[test]
    fn invalid_go_durations_are_rejected() {
        for text in [
            "",
            "-",
            "1",
            "1.5",
            "s",
            ".s",
            "1x",
            "1 s",
            "1..5s",
            "9223372036854775808ns",
        ] {
            assert_eq!(GoDuration::parse(text), None, "{text:?}");
        }
    }
}
