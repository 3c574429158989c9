//! Booleans and integers in Go's syntax, with Go's error texts, which tests and scripts look for.
//!
//! Source: go1.24 `flag/flag.go` (`numError`), `strconv` (`ParseBool`, `ParseInt`).

/// Go's error for text that is not a number, boolean or duration.
pub(super) const SYNTAX: &str = "parse error";
/// Go's error for a number outside the range of its type.
const RANGE: &str = "value out of range";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum IntegerError {
    Syntax,
    Range,
}

impl IntegerError {
    /// The error as Go's flag package words it.
    pub(super) fn flag_error_text(self) -> String {
        match self {
            Self::Syntax => SYNTAX.to_owned(),
            Self::Range => RANGE.to_owned(),
        }
    }

    /// The error as `strconv` words it. etcd's own flag types show this text.
    pub(super) fn strconv_error_text(self, function: &str, text: &str) -> String {
        let reason = match self {
            Self::Syntax => "invalid syntax",
            Self::Range => RANGE,
        };
        format!("strconv.{function}: parsing {text:?}: {reason}")
    }
}

/// Parses a boolean, in any of the spellings that Go accepts.
pub(super) fn parse_go_bool(text: &str) -> Option<bool> {
    match text {
        "1" | "t" | "T" | "true" | "TRUE" | "True" => Some(true),
        "0" | "f" | "F" | "false" | "FALSE" | "False" => Some(false),
        _ => None,
    }
}

/// Parses an unsigned integer with an optional base prefix (`0x`, `0o`, `0b`, a leading zero).
pub(super) fn parse_go_uint(text: &str) -> Result<u64, IntegerError> {
    let lower = text.to_ascii_lowercase();
    let (base, digits) = match lower.as_bytes() {
        [b'0', b'x', ..] => (16, &lower[2..]),
        [b'0', b'o', ..] => (8, &lower[2..]),
        [b'0', b'b', ..] => (2, &lower[2..]),
        [b'0', _, ..] => (8, &lower[1..]),
        _ => (10, &lower[..]),
    };
    let plain = digits.replace('_', "");
    // Single underscores may separate digits, or follow a base prefix.
    let separators_legal = !text.starts_with('_') && !text.ends_with('_') && !text.contains("__");
    if plain.is_empty() || !separators_legal || !plain.chars().all(|c| c.is_digit(base)) {
        return Err(IntegerError::Syntax);
    }
    u64::from_str_radix(&plain, base).map_err(|_| IntegerError::Range)
}

/// Parses a signed integer: an optional sign, then the same syntax as [`parse_go_uint`].
pub(super) fn parse_go_int(text: &str) -> Result<i64, IntegerError> {
    if let Some(magnitude) = text.strip_prefix('-') {
        let magnitude = parse_go_uint(magnitude)?;
        return 0_i64
            .checked_sub_unsigned(magnitude)
            .ok_or(IntegerError::Range);
    }
    let magnitude = parse_go_uint(text.strip_prefix('+').unwrap_or(text))?;
    i64::try_from(magnitude).map_err(|_| IntegerError::Range)
}

#[cfg(test)]
mod tests {
    use super::{IntegerError, parse_go_bool, parse_go_int, parse_go_uint};

    #[test]
    fn integers_parse_like_go_with_base_prefixes() {
        for (text, number) in [
            ("0", 0),
            ("10", 10),
            ("1_000", 1000),
            ("0x1F", 31),
            ("0b101", 5),
            ("0o17", 15),
        ] {
            assert_eq!(parse_go_uint(text), Ok(number), "{text:?}");
        }
        assert_eq!(parse_go_uint("017"), Ok(15));
        assert_eq!(parse_go_uint("0x_1f"), Ok(31));
        assert_eq!(parse_go_int("-9223372036854775808"), Ok(i64::MIN));
        assert_eq!(parse_go_int("+5"), Ok(5));
        for text in [
            "", "-1", "_1", "1_", "1__0", "08", "1.5", "ten", "0x", "1e3", " 1",
        ] {
            assert_eq!(parse_go_uint(text), Err(IntegerError::Syntax), "{text:?}");
        }
        assert_eq!(
            parse_go_uint("18446744073709551616"),
            Err(IntegerError::Range)
        );
        assert_eq!(
            parse_go_int("9223372036854775808"),
            Err(IntegerError::Range)
        );
    }

    #[test]
    fn booleans_accept_the_same_spellings_as_go() {
        for word in ["1", "t", "T", "TRUE", "true", "True"] {
            assert_eq!(parse_go_bool(word), Some(true), "{word:?}");
        }
        for word in ["0", "f", "F", "FALSE", "false", "False"] {
            assert_eq!(parse_go_bool(word), Some(false), "{word:?}");
        }
        assert_eq!(parse_go_bool("yes"), None);
    }
}
