//! The file of `--kvorum-quota-file`: a YAML list of rows such as `- {prefix: /team-a/, bytes: 500MiB, keys: 100000}`.

use std::collections::BTreeMap;
use std::fs::File;
use std::path::{Path, PathBuf};

use kvorum_proto::kvorumpb::PrefixQuota;

use crate::size::parse_size;
use crate::yaml::{self, ScalarValue, YamlMapEntry, YamlNode};

const ROWS_MAX: usize = 10_000;
const PREFIX_BYTES_MAX: usize = 4096;

/// A smaller limit most likely lacks its unit. One key takes about 100 bytes.
const LIMIT_BYTES_MIN: u64 = 1000;

const EXAMPLE: &str = "- {prefix: /team-a/, bytes: 500MiB, keys: 100000}";

/// The quota file cannot be read, or is invalid.
#[derive(Debug, thiserror::Error)]
#[error("invalid --kvorum-quota-file {}: {reason}", path.display())]
pub struct QuotaFileError {
    path: PathBuf,
    reason: String,
}

/// Reads the limits. Their prefixes are distinct, and their use is 0.
///
/// # Errors
/// [`QuotaFileError`], which names the line.
pub fn read_quota_file(path: &Path) -> Result<Vec<PrefixQuota>, QuotaFileError> {
    let read = || {
        // Opening a pipe would block.
        if !path.metadata()?.is_file() {
            return Err(std::io::Error::other("it is not a regular file"));
        }
        kvorum_go::read_limited(File::open(path)?, yaml::FILE_BYTES_MAX)
    };
    let rows = read()
        .map_err(|error| error.to_string())
        .and_then(|bytes| parse(&bytes));
    rows.map_err(|reason| QuotaFileError {
        path: path.to_owned(),
        reason,
    })
}

pub(crate) fn parse(bytes: &[u8]) -> Result<Vec<PrefixQuota>, String> {
    // A full disk or an interrupted copy leaves an empty file, which must not lift all limits.
    if bytes.is_empty() {
        return Err("it is empty; write [] for no limits".to_owned());
    }
    let root = yaml::parse_yaml(bytes)?;
    let items = match root.as_deref() {
        None => return Ok(Vec::new()),
        Some(YamlNode::List(items)) if items.len() > ROWS_MAX => {
            return Err(format!("it has more than {ROWS_MAX} rows"));
        }
        Some(YamlNode::List(items)) => items,
        Some(_) => return Err(format!("it must be a list of rows such as `{EXAMPLE}`")),
    };
    let (mut rows, mut lines) = (Vec::new(), BTreeMap::new());
    for (item, number) in items.iter().zip(1..) {
        let (entries, line) = match &**item {
            YamlNode::Map(entries) if !entries.is_empty() => (entries, entries[0].line),
            _ => return Err(format!("row {number} must look like `{EXAMPLE}`")),
        };
        let row = parse_row(entries, line)?;
        if let Some(first) = lines.insert(row.prefix.clone(), line) {
            return Err(format!(
                "line {line}: the prefix already has a row in line {first}"
            ));
        }
        rows.push(row);
    }
    Ok(rows)
}

fn parse_row(entries: &[YamlMapEntry], line: usize) -> Result<PrefixQuota, String> {
    let (mut row, mut lines) = (PrefixQuota::default(), BTreeMap::new());
    for entry in entries {
        let (key, line) = (&entry.key, entry.line);
        if let Some(first) = entry
            .repeated_line
            .or(lines.insert(key.to_ascii_lowercase(), line))
        {
            return Err(format!(
                "line {line}: {key:?}: the row already has this field in line {first}; each row begins with a dash"
            ));
        }
        parse_field(entry, &mut row).map_err(|reason| format!("line {line}: {key:?}: {reason}"))?;
    }
    match (row.prefix.is_empty(), row.bytes_max.or(row.keys_max)) {
        (true, _) => Err(format!(
            "line {line}: the row has no prefix; --quota-backend-bytes limits the whole store"
        )),
        (_, None) => Err(format!("line {line}: the row needs bytes, keys or both")),
        _ => Ok(row),
    }
}

fn parse_field(entry: &YamlMapEntry, row: &mut PrefixQuota) -> Result<(), String> {
    let text = || entry.value.scalar_text().ok_or("it needs a single value");
    match entry.key.to_ascii_lowercase().as_str() {
        "prefix" => row.prefix = parse_prefix(text()?)?.to_owned().into(),
        "bytes" => {
            let bytes = parse_size(text()?)
                .map_err(|reason| format!("{reason}; write a size such as 500MiB"))?;
            if (1..LIMIT_BYTES_MIN).contains(&bytes) {
                return Err(format!(
                    "{bytes} bytes is less than the minimum of 1kB; add a unit, as in 500MiB"
                ));
            }
            if may_group_thousands(text()?) {
                return Err(
                    "a dot before three digits is ambiguous; write 1500MB or 1.5GB".to_owned(),
                );
            }
            row.bytes_max = Some(bytes);
        }
        "keys" => {
            if yaml::is_misread_number(text()?) {
                return Err(
                    "a number must have no dot and no leading zero, as in 100000".to_owned(),
                );
            }
            let count = match entry.value.typed_value_ignoring_quotes() {
                Some(ScalarValue::Integer(count)) => u64::try_from(count).ok(),
                _ => None,
            };
            row.keys_max = Some(
                count.ok_or("it must be a whole number that is not negative, such as 100000")?,
            );
        }
        // In braces, `keys: 100,000` ends at the comma.
        key if key.bytes().all(|byte| byte.is_ascii_digit()) => {
            return Err("a number must have no comma".to_owned());
        }
        key if key.contains([':', '\u{ff1a}']) => {
            return Err("a name needs a plain colon and a space after it".to_owned());
        }
        _ => return Err("unknown field; a row has prefix, bytes and keys".to_owned()),
    }
    Ok(())
}

/// In much of the world, `1.500 MB` is a thousand times `1.5 MB`.
fn may_group_thousands(size: &str) -> bool {
    let number = size.trim().trim_end_matches(|c: char| !c.is_ascii_digit());
    number.split_once('.').is_some_and(|(whole, rest)| {
        matches!(whole.parse::<u16>(), Ok(1..1000))
            && rest.len() == 3
            && rest.bytes().all(|it| it.is_ascii_digit())
    })
}

/// Refuses what would silently match no key.
fn parse_prefix(prefix: &str) -> Result<&str, String> {
    let is_stray = |c: char| matches!(c, '\u{2018}'..='\u{201f}' | '\u{200b}'..='\u{200f}' | '\u{a0}' | '\u{3000}' | '\u{feff}');
    let mut ends = prefix
        .chars()
        .next()
        .into_iter()
        .chain(prefix.chars().next_back());
    if let Some(stray) = ends.find(|c| is_stray(*c)) {
        return Err(format!(
            "it begins or ends with U+{:04X}, a typographic quote or an invisible character",
            u32::from(stray)
        ));
    }
    if prefix.ends_with('*') {
        return Err("a prefix is not a pattern; leave out the *".to_owned());
    }
    if prefix.len() > PREFIX_BYTES_MAX {
        return Err(format!("it is longer than {PREFIX_BYTES_MAX} bytes"));
    }
    Ok(prefix)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rows_are_read_as_people_write_them() {
        let expected = [PrefixQuota {
            prefix: "/team-a/".into(),
            bytes_max: Some(500 << 20),
            keys_max: Some(100_000),
            ..PrefixQuota::default()
        }];
        for text in [
            EXAMPLE,
            "- {<<: {keys: 1, bytes: 500MiB}, prefix: /team-a/, keys: 1.0e5}",
            "\u{feff}# Team A\r\n- prefix: '/team-a/'\r\n  Bytes: 500 Mi\r\n  keys: 100_000  \r\n",
            r#"[{"prefix": "/team-a/", "bytes": 524288000, "keys": "1e5"}]"#,
        ] {
            assert_eq!(
                parse(text.as_bytes()).as_deref(),
                Ok(&expected[..]),
                "{text}"
            );
        }
        for text in ["[]", "# - {prefix: /a/, keys: 1}\n"] {
            assert_eq!(parse(text.as_bytes()), Ok(Vec::new()));
        }
    }

    #[test]
    fn invalid_file_names_the_cause() {
        for (text, cause) in [
            ("", "it is empty"),
            ("prefix: /a/", "must be a list"),
            ("- /a/", "row 1 must look like"),
            ("- {prefix: /a/}", "line 1: the row needs bytes"),
            ("- {prefix: '', keys: 1}", "has no prefix"),
            ("- {prefix: /a/*, keys: 1}", "not a pattern"),
            ("- {prefix: \u{201c}/a/\u{201d}, keys: 1}", "U+201C"),
            ("- {prefix: /a/, bytes: 500}", "add a unit"),
            ("- {prefix: /a/, bytes: 5 megs}", "unknown unit"),
            ("- {prefix: /a/, bytes: 1.500 MB}", "ambiguous"),
            ("- {prefix: /a/, keys: 100,000}", "no comma"),
            ("- {prefix: /a/, keys: 100.000}", "no dot"),
            ("- {prefix: /a/, keys: 0100}", "no leading zero"),
            (
                "- prefix: /a/\n  keys: 1\n  prefix: /b/\n  keys: 5",
                "line 3: \"prefix\": the row already has this field in line 1",
            ),
            (
                "- {prefix: /a/, keys: 1, Keys: 2}",
                "already has this field",
            ),
            ("- {prefix: /a/, keys:5}", "a space after it"),
            ("- {prefix: /a/, keys: -1}", "whole number"),
            ("- {prefix: /a/, byte: 1Gi}", "unknown field"),
            (
                "- {prefix: a, keys: 1}\n- {prefix: a, bytes: 1M}",
                "line 2: the prefix already has a row in line 1",
            ),
            ("- {prefix: a, keys: 1", "yaml: line"),
        ] {
            let error = parse(text.as_bytes()).unwrap_err();
            assert!(error.contains(cause), "{text}: {error}");
        }
    }
}
