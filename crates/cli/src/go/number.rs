//! Go-compatible number parsing and size formatting.

/// `strconv.ParseInt` for 64 bits. Base 0 infers the base from the prefix.
///
/// # Errors
/// Invalid input. The message matches Go's.
pub fn parse_int(text: impl AsRef<[u8]>, base: u32) -> Result<i64, String> {
    let text = text.as_ref();
    let fail = |what: &str| {
        let text = super::quote(text);
        format!("strconv.ParseInt: parsing {text}: {what}")
    };
    let (negative, digits) = match text {
        [b'-', digits @ ..] => (true, digits),
        [b'+', digits @ ..] | digits => (false, digits),
    };
    let magnitude = parse_unsigned_digits(digits, base).map_err(|error| fail(error.text()))?;
    let value = i128::from(magnitude) * if negative { -1 } else { 1 };
    i64::try_from(value).map_err(|_| fail(ParseNumberError::Range.text()))
}

/// `strconv.ParseUint` for 64 bits.
///
/// # Errors
/// Invalid input. The message matches Go's.
pub fn parse_uint(text: impl AsRef<[u8]>, base: u32) -> Result<u64, String> {
    let text = text.as_ref();
    parse_unsigned_digits(text, base).map_err(|error| {
        let (text, error) = (super::quote(text), error.text());
        format!("strconv.ParseUint: parsing {text}: {error}")
    })
}

enum ParseNumberError {
    Syntax,
    Range,
}

impl ParseNumberError {
    fn text(&self) -> &'static str {
        match self {
            ParseNumberError::Syntax => "invalid syntax",
            ParseNumberError::Range => "value out of range",
        }
    }
}

fn parse_unsigned_digits(digits: &[u8], base: u32) -> Result<u64, ParseNumberError> {
    let lower = str::from_utf8(digits).map_err(|_| ParseNumberError::Syntax)?;
    let lower = lower.to_ascii_lowercase();
    let (digits, base) = match (base, lower.as_bytes()) {
        (0, [b'0', b'x', ..]) => (&lower[2..], 16),
        (0, [b'0', b'b', ..]) => (&lower[2..], 2),
        (0, [b'0', b'o', ..]) => (&lower[2..], 8),
        (0, [b'0', _, ..]) => (&lower[1..], 8),
        (0, _) => (&lower[..], 10),
        _ => (&lower[..], base),
    };
    if digits.is_empty() || !digits.chars().all(|digit| digit.is_digit(base)) {
        return Err(ParseNumberError::Syntax);
    }
    u64::from_str_radix(digits, base).map_err(|_| ParseNumberError::Range)
}

/// Parses a boolean like Go's `strconv.ParseBool`.
///
/// # Errors
/// Invalid input. The message matches Go's.
pub fn parse_bool(text: impl AsRef<[u8]>) -> Result<bool, String> {
    match text.as_ref() {
        b"1" | b"t" | b"T" | b"true" | b"TRUE" | b"True" => Ok(true),
        b"0" | b"f" | b"F" | b"false" | b"FALSE" | b"False" => Ok(false),
        text => {
            let text = super::quote(text);
            Err(format!("strconv.ParseBool: parsing {text}: invalid syntax"))
        }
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
}
