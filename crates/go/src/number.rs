//! Go-compatible number parsing and size formatting.
//!
//! Source: go1.24 `strconv` (`ParseBool`, `ParseInt`), `flag/flag.go` (`numError`).

use crate::quote::quote;

/// Reasons a text is not a value of the wanted type.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum NumberError {
    /// The text is malformed.
    Syntax,
    /// The number does not fit the type.
    Range,
}

impl NumberError {
    /// The error as Go's `flag` package words it.
    pub fn flag_error_text(self) -> String {
        self.reason("parse error").to_owned()
    }

    /// The error as a `function` of `strconv` words it.
    pub fn strconv_error_text(self, function: &str, text: impl AsRef<[u8]>) -> String {
        let (text, reason) = (quote(text.as_ref()), self.reason("invalid syntax"));
        format!("strconv.{function}: parsing {text}: {reason}")
    }

    fn reason(self, for_syntax: &str) -> &str {
        match self {
            Self::Syntax => for_syntax,
            Self::Range => "value out of range",
        }
    }
}

/// `strconv.ParseInt` for 64 bits.
///
/// # Errors
/// Those of [`to_i64`], in Go's words.
pub fn parse_int(text: impl AsRef<[u8]>, base: u32) -> Result<i64, String> {
    to_i64(&text, base).map_err(|error| error.strconv_error_text("ParseInt", text))
}

/// `strconv.ParseUint` for 64 bits.
///
/// # Errors
/// Those of [`to_u64`], in Go's words.
pub fn parse_uint(text: impl AsRef<[u8]>, base: u32) -> Result<u64, String> {
    to_u64(&text, base).map_err(|error| error.strconv_error_text("ParseUint", text))
}

/// `strconv.ParseBool`.
///
/// # Errors
/// Invalid input. The message matches Go's.
pub fn parse_bool(text: impl AsRef<[u8]>) -> Result<bool, String> {
    to_bool(&text).ok_or_else(|| NumberError::Syntax.strconv_error_text("ParseBool", text))
}

/// Parses an optional sign, followed by the syntax of [`to_u64`].
///
/// # Errors
/// The text is malformed or out of range.
pub fn to_i64(text: impl AsRef<[u8]>, base: u32) -> Result<i64, NumberError> {
    let (sign, digits) = match text.as_ref() {
        [b'-', digits @ ..] => (-1, digits),
        [b'+', digits @ ..] | digits => (1, digits),
    };
    i64::try_from(sign * i128::from(to_u64(digits, base)?)).map_err(|_| NumberError::Range)
}

/// Parses an unsigned integer. Base 0 allows a base prefix (`0x`, `0o`, `0b`, `0`) and underscores.
///
/// # Errors
/// The text is malformed or out of range.
pub fn to_u64(text: impl AsRef<[u8]>, base: u32) -> Result<u64, NumberError> {
    let text = str::from_utf8(text.as_ref()).map_err(|_| NumberError::Syntax)?;
    // Single underscores may separate digits, or follow a base prefix.
    if text.contains('_') && (base != 0 || text.split('_').any(str::is_empty)) {
        return Err(NumberError::Syntax);
    }
    let (digits, base) = match (base, text.as_bytes()) {
        (0, [b'0', b'x' | b'X', ..]) => (&text[2..], 16),
        (0, [b'0', b'b' | b'B', ..]) => (&text[2..], 2),
        (0, [b'0', b'o' | b'O', ..]) => (&text[2..], 8),
        (0, [b'0', _, ..]) => (&text[1..], 8),
        (0, _) => (text, 10),
        _ => (text, base),
    };
    let digits = digits.replace('_', "");
    if digits.is_empty() || !digits.chars().all(|digit| digit.is_digit(base)) {
        return Err(NumberError::Syntax);
    }
    u64::from_str_radix(&digits, base).map_err(|_| NumberError::Range)
}

/// Parses a boolean, in any of the spellings that Go accepts.
pub fn to_bool(text: impl AsRef<[u8]>) -> Option<bool> {
    match text.as_ref() {
        b"1" | b"t" | b"T" | b"true" | b"TRUE" | b"True" => Some(true),
        b"0" | b"f" | b"F" | b"false" | b"FALSE" | b"False" => Some(false),
        _ => None,
    }
}

/// A size with two significant digits and a decimal unit, like `20 kB` or `4.3 MB`.
pub fn humanize_bytes(bytes: u64) -> String {
    const UNITS: [&str; 7] = ["B", "kB", "MB", "GB", "TB", "PB", "EB"];
    if bytes < 10 {
        return format!("{bytes} B");
    }
    let exponent = (bytes.ilog10() / 3) as usize;
    let scaled = bytes as f64 / 1000f64.powi(exponent as i32);
    let rounded = (scaled * 10.0 + 0.5).floor() / 10.0;
    let unit = UNITS[exponent];
    if rounded < 10.0 {
        format!("{rounded:.1} {unit}")
    } else {
        format!("{rounded:.0} {unit}")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parse_int_matches_go() {
        for (text, base, value) in [
            ("5", 10, Ok(5)),
            ("-5", 10, Ok(-5)),
            ("+5", 10, Ok(5)),
            ("7d7b", 16, Ok(0x7d7b)),
            ("0x10", 0, Ok(16)),
            ("1_000", 0, Ok(1000)),
            ("1_000", 10, Err("invalid syntax")),
            ("010", 0, Ok(8)),
            ("9223372036854775808", 10, Err("value out of range")),
            ("-9223372036854775808", 10, Ok(i64::MIN)),
            ("zz", 16, Err("invalid syntax")),
            ("", 10, Err("invalid syntax")),
            ("--5", 10, Err("invalid syntax")),
        ] {
            let error = |what| format!("strconv.ParseInt: parsing {text:?}: {what}");
            assert_eq!(parse_int(text, base), value.map_err(error), "{text}");
        }
    }

    #[test]
    fn byte_sizes_are_rounded_to_decimal_units() {
        for (bytes, text) in [
            (0, "0 B"),
            (9, "9 B"),
            (999, "999 B"),
            (1000, "1.0 kB"),
            (20480, "20 kB"),
            (4_300_000, "4.3 MB"),
            (2_147_483_648, "2.1 GB"),
        ] {
            assert_eq!(humanize_bytes(bytes), text);
        }
    }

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
            assert_eq!(to_u64(text, 0), Ok(number), "{text:?}");
        }
        assert_eq!(to_u64("017", 0), Ok(15));
        assert_eq!(to_u64("0x_1f", 0), Ok(31));
        assert_eq!(to_i64("-9223372036854775808", 0), Ok(i64::MIN));
        assert_eq!(to_i64("+5", 0), Ok(5));
        for text in [
            "", "-1", "_1", "1_", "1__0", "08", "1.5", "ten", "0x", "1e3", " 1",
        ] {
            assert_eq!(to_u64(text, 0), Err(NumberError::Syntax), "{text:?}");
        }
        assert_eq!(to_u64("18446744073709551616", 0), Err(NumberError::Range));
        assert_eq!(to_i64("9223372036854775808", 0), Err(NumberError::Range));
    }

    #[test]
    fn booleans_accept_the_same_spellings_as_go() {
        for word in ["1", "t", "T", "TRUE", "true", "True"] {
            assert_eq!(to_bool(word), Some(true), "{word:?}");
        }
        for word in ["0", "f", "F", "FALSE", "false", "False"] {
            assert_eq!(to_bool(word), Some(false), "{word:?}");
        }
        assert_eq!(to_bool("yes"), None);
    }
}
