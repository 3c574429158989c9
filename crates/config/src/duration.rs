//! Durations in Go's syntax.
//!
//! Flags use Go duration strings (`1h30m`, `100ms`), configuration files use integer nanoseconds, and the log
//! uses Go's output format (`1m0s`). [`GoDuration`] handles all three.
//!
//! Source: go1.24 `time/time.go` (`ParseDuration`, `Duration.String`).

use std::fmt;
use std::time::Duration;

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
///
/// Most flags accept zero and negative values; the fields of [`Config`](super::Config) document their
/// meaning.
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
        let (negative, rest) = match text.strip_prefix('-') {
            Some(rest) => (true, rest),
            None => (false, text.strip_prefix('+').unwrap_or(text)),
        };
        if rest == "0" {
            return Some(Self(0));
        }
        if rest.is_empty() {
            return None;
        }
        let mut remaining = rest;
        let mut total: u64 = 0;
        while !remaining.is_empty() {
            let (nanos, tail) = parse_number_and_unit(remaining)?;
            total = total.checked_add(nanos)?;
            remaining = tail;
        }
        // The magnitude of `i64::MIN` does not fit in an `i64`.
        if negative && total == i64::MIN.unsigned_abs() {
            return Some(Self(i64::MIN));
        }
        let magnitude = i64::try_from(total).ok()?;
        Some(Self(if negative { -magnitude } else { magnitude }))
    }
}

/// Returns a duration's leading term, such as `1h`, in nanoseconds, and the remaining input.
fn parse_number_and_unit(text: &str) -> Option<(u64, &str)> {
    let number_end = text
        .find(|c: char| !c.is_ascii_digit() && c != '.')
        .unwrap_or(text.len());
    let (number, rest) = text.split_at(number_end);
    let (whole, fraction) = number.split_once('.').unwrap_or((number, ""));
    if fraction.contains('.') || (whole.is_empty() && fraction.is_empty()) {
        return None;
    }
    let unit_end = rest
        .find(|c: char| c.is_ascii_digit() || c == '.')
        .unwrap_or(rest.len());
    let (unit, tail) = rest.split_at(unit_end);
    let scale = UNITS.iter().find(|(name, _)| *name == unit)?.1;
    let whole: u64 = if whole.is_empty() {
        0
    } else {
        whole.parse().ok()?
    };
    Some((
        whole
            .checked_mul(scale)?
            .checked_add(fraction_nanos(fraction, scale))?,
        tail,
    ))
}

/// The nanoseconds of a decimal fraction of a unit; digits below a nanosecond are dropped.
fn fraction_nanos(digits: &str, scale: u64) -> u64 {
    let mut nanos = 0;
    let mut place = scale;
    for digit in digits.bytes() {
        let weight = u64::from(digit - b'0');
        nanos += weight * place / 10;
        place /= 10;
    }
    nanos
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
    use super::GoDuration;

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
