//! Sizes with a unit.

/// A smaller limit most likely lacks its unit.
const LIMIT_BYTES_MIN: u64 = 64 << 20;

/// Parses the value of `--kvorum-memory-limit`. `auto` gives `None`.
pub(super) fn parse_memory_limit(text: &str) -> Result<Option<u64>, String> {
    match text.to_ascii_lowercase().as_str() {
        "" | "auto" => Ok(None),
        "off" => Ok(Some(0)),
        _ => match parse_size(text)? {
            bytes @ 1..LIMIT_BYTES_MIN => {
                Err(format!("{bytes} bytes is less than the minimum of 64MiB"))
            }
            bytes => Ok(Some(bytes)),
        },
    }
}

/// Parses a size such as `1.5GiB`, `512Mi` or `2 GB` into bytes.
///
/// `G` alone is decimal, as in Kubernetes. Someone who means Docker's binary `g` gets a limit that errs on the safe side.
pub(super) fn parse_size(text: &str) -> Result<u64, String> {
    let lower = text.trim().to_ascii_lowercase();
    let number = lower.trim_end_matches(|letter: char| letter.is_ascii_alphabetic());
    let unit = &lower[number.len()..];
    let number = number.trim().replace('_', "").parse::<f64>().ok();
    let number = number.filter(|it| *it >= 0.0).ok_or("not a size")?;
    let factor: u64 = match unit.strip_suffix('b').unwrap_or(unit) {
        "" => 1,
        "k" => 1_000,
        "m" => 1_000_000,
        "g" => 1_000_000_000,
        "t" => 1_000_000_000_000,
        "ki" => 1 << 10,
        "mi" => 1 << 20,
        "gi" => 1 << 30,
        "ti" => 1 << 40,
        _ => return Err(format!("unknown unit {unit:?}")),
    };
    match (number * factor as f64).ceil() as u64 {
        u64::MAX => Err("too large".to_owned()),
        bytes => Ok(bytes),
    }
}

#[cfg(test)]
mod tests {
    use super::parse_memory_limit as parse;

    #[test]
    fn sizes_are_read_as_people_type_them() {
        for (texts, bytes) in [
            (
                &[
                    "1GiB",
                    "1Gi",
                    "1 gib",
                    "1024Mi",
                    "1_073_741_824",
                    "1073741824B",
                ][..],
                Some(1 << 30),
            ),
            (&["1.5G", "1500m", "1.5 GB", "1.5e+09"], Some(1_500_000_000)),
            (&["0", "0GiB", "off"], Some(0)),
            (&["", "Auto"], None),
        ] {
            for text in texts {
                assert_eq!(parse(text), Ok(bytes), "{text}");
            }
        }
    }

    #[test]
    fn invalid_size_names_the_cause() {
        for (text, cause) in [
            ("512", "512 bytes is less"),
            ("0.5", "minimum"),
            ("2 gigs", "unknown unit"),
            ("1,5G", "not a size"),
            ("-1", "not a size"),
            ("nan", "not a size"),
            ("1e30", "too large"),
        ] {
            assert!(parse(text).unwrap_err().contains(cause), "{text}");
        }
    }
}
