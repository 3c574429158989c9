//! Reads files of variables as systemd does, and finds the lines that will not take effect.
//!
//! Source: systemd.exec(5), `EnvironmentFile=`.

use std::ffi::OsString;
use std::fs::File;
use std::io;
use std::ops::Range;
use std::os::unix::ffi::OsStringExt as _;
use std::path::Path;

use kvorum_proto::comment;

const BYTE_ORDER_MARK: &[u8] = b"\xef\xbb\xbf";
/// Linux starts no program with more than 6 MiB of variables.
const FILE_BYTES_MAX: usize = 8 << 20;

/// A line that is neither empty nor a comment, with those that continue it.
pub struct Line {
    /// The file and the line's number.
    place: String,
    /// Its first word, apart from `export`. The rest may be a secret, and is never shown.
    pub name: String,
    /// Where it is in the file, with its line break.
    pub span: Range<usize>,
    /// `None` if systemd drops the line.
    value: Option<Vec<u8>>,
    /// Why the line is not what its author has meant.
    mistake: Option<&'static str>,
}

/// Returns the text of such a file.
///
/// # Errors
/// It cannot be read, or is too large.
pub fn read(path: impl AsRef<Path>) -> io::Result<Vec<u8>> {
    kvorum_go::read_limited(File::open(path)?, FILE_BYTES_MAX)
}

/// The lines of the file `path`, which has this `text`.
pub fn parse(path: &str, text: &[u8]) -> Vec<Line> {
    let (mut rest, mut lines, mut number) = (text, Vec::new(), 1);
    while !rest.is_empty() {
        let before = rest;
        let end = rest
            .iter()
            .position(|it| b"\r\n".contains(it))
            .unwrap_or(rest.len());
        let first = rest[..end].trim_ascii();
        let equals = rest[..end].iter().position(|it| *it == b'=');
        // systemd drops a line behind a byte order mark, which makes no difference for a comment.
        let unmarked = first.strip_prefix(BYTE_ORDER_MARK).unwrap_or(first);
        let is_comment =
            matches!(unmarked.first(), None | Some(b'#' | b';')) && !first.contains(&0);
        let value = equals.filter(|_| !is_comment).map(|equals| {
            rest = &rest[equals + 1..];
            take_value(&mut rest)
        });
        if value.is_none() {
            rest = rest.get(end + 1..).unwrap_or_default();
        }
        if before[..before.len() - rest.len()].ends_with(b"\r") {
            rest = rest.strip_prefix(b"\n").unwrap_or(rest);
        }
        if !is_comment {
            let name = unmarked.strip_prefix(b"export");
            let name = name.filter(|it| it.first().is_some_and(u8::is_ascii_whitespace));
            let name = name.unwrap_or(unmarked).trim_ascii();
            let name = name
                .split(|it| b"=: \t".contains(it))
                .next()
                .unwrap_or_default();
            let is_valid = |name: &[u8]| {
                name.first().is_some_and(|it| !it.is_ascii_digit())
                    && name
                        .iter()
                        .all(|it| it.is_ascii_alphanumeric() || *it == b'_')
            };
            let value =
                value.filter(|_| equals.is_some_and(|it| is_valid(before[..it].trim_ascii())));
            lines.push(Line {
                place: format!("{path}, line {number}"),
                name: String::from_utf8_lossy(name).into_owned(),
                span: text.len() - before.len()..text.len() - rest.len(),
                mistake: find_mistake(first, value.as_deref()),
                value,
            });
        }
        number += before[..before.len() - rest.len()]
            .split(|it| *it == b'\n')
            .count()
            - 1;
    }
    lines
}

fn find_mistake(line: &[u8], value: Option<&[u8]>) -> Option<&'static str> {
    let swallows = |value: &str| {
        value
            .split_once("ETCD_")
            .is_some_and(|it| it.1.contains('='))
    };
    Some(match value.map(str::from_utf8) {
        _ if line.contains(&0) => "it is not UTF-8 text, so systemd ignores the whole file",
        None if line.starts_with(b"export") => "systemd ignores a line that begins with `export`",
        None if line.starts_with(BYTE_ORDER_MARK) => {
            "systemd ignores a line behind a byte order mark"
        }
        None => "systemd ignores it",
        Some(Err(_)) => "it is not UTF-8, so systemd ignores the whole file",
        Some(Ok(value)) if swallows(value) => {
            "its value includes the next setting, so a quote is open or a line break is missing"
        }
        Some(Ok(value))
            if has_comment_behind_quote(line) && comment::remove(value.as_ref()).is_none() =>
        {
            "systemd joins its comment to the value, so put the comment on a line of its own"
        }
        Some(Ok(_)) => return None,
    })
}

fn has_comment_behind_quote(line: &[u8]) -> bool {
    let value = line.splitn(2, |it| *it == b'=').nth(1).unwrap_or_default();
    let [quote @ (b'"' | b'\''), rest @ ..] = value.trim_ascii_start() else {
        return false;
    };
    let mut parts = rest.splitn(2, |it| it == quote);
    let is_closed = parts.next().is_some_and(|it| !it.ends_with(b"\\"));
    is_closed && (parts.next()).is_some_and(|it| it.trim_ascii_start().starts_with(b"#"))
}

/// The variables that `lines` set. Later ones override earlier ones.
pub fn variables(lines: &[Line]) -> impl Iterator<Item = (OsString, OsString)> {
    let set = lines
        .iter()
        .filter_map(|it| Some((&it.name, it.value.clone()?)));
    set.map(|(name, value)| (name.into(), OsString::from_vec(value)))
}

/// Describes the lines that are mistakes, and those that are sound but have no effect.
pub fn find_ineffective(lines: &[Line]) -> (Vec<String>, Vec<String>) {
    let (mut mistakes, mut unused) = (Vec::new(), Vec::new());
    for (at, line) in lines.iter().enumerate() {
        let (place, upper) = (&line.place, line.name.to_uppercase());
        let is_setting = ["ETCD", "KVORUM"].iter().any(|it| upper.contains(it));
        let name = if is_setting {
            format!(" ({})", line.name)
        } else {
            String::new()
        };
        let last = lines[at..]
            .iter()
            .rfind(|it| it.name == line.name && it.value.is_some());
        if let Some(mistake) = line.mistake {
            mistakes.push(format!("{place}{name}: {mistake}"));
        } else if let Some(last) = last.filter(|it| it.value != line.value) {
            unused.push(format!("{place}{name} is overridden by {}", last.place));
        } else if is_setting && !line.name.starts_with("ETCD_") {
            unused.push(format!(
                "{place}{name}: the member's variables begin with ETCD_"
            ));
        }
    }
    (mistakes, unused)
}

fn take_value(rest: &mut &[u8]) -> Vec<u8> {
    let (mut value, mut quote, mut is_plain, mut kept) = (Vec::new(), None, false, 0);
    while let Some(&byte) = rest.split_off_first() {
        match (byte, quote) {
            (b'\r' | b'\n', None) => break,
            (b' ' | b'\t', None) => {
                value.extend(is_plain.then_some(byte));
                continue;
            }
            // Quotes count only before the first plain character.
            (b'\'' | b'"', None) if !is_plain => quote = Some(byte),
            (_, Some(open)) if byte == open => quote = None,
            (b'\\', None | Some(b'"')) => match rest.split_off_first() {
                None | Some(b'\n') => {}
                Some(&next) if quote.is_none() || b"\"\\`$".contains(&next) => value.push(next),
                Some(&next) => value.extend([byte, next]),
            },
            _ => {
                value.push(byte);
                is_plain |= quote.is_none();
            }
        }
        kept = value.len();
    }
    value.truncate(kept);
    value
}

#[cfg(test)]
mod tests {
    use super::{find_ineffective, parse, read, variables};

    #[test]
    fn endless_file_is_refused() {
        let error = read("/dev/zero").unwrap_err();
        assert_eq!(error.to_string(), "it is larger than 8 MiB");
    }

    #[test]
    fn comment_that_systemd_joins_to_the_value_is_a_mistake() {
        for (line, count) in [
            ("A=\"a\" #b", 1),
            ("A = 'a'\t#b c", 1),
            ("A=\"a\" # b", 0),
            ("A=\"a#b\"", 0),
            ("A=\"a\\\"#b\"", 0),
            ("A=a#b", 0),
        ] {
            let (mistakes, _) = find_ineffective(&parse("file", line.as_bytes()));
            assert_eq!(mistakes.len(), count, "{line}");
        }
    }

    #[test]
    fn files_are_read_as_systemd_reads_them() {
        let text = b"# A=0\n; A=0\nexport A=0\nno value\r\n B = x y \r\nC='it'\"'\"'s'\nD=\"a\\\"\\n\nb\"\nE=a\\\nb\"c\"\n1G=\nH:I=\nF=";
        let lines = parse("f", text);
        let found = variables(&lines)
            .map(|(name, value)| format!("{}={}", name.display(), value.display()));
        assert_eq!(
            Vec::from_iter(found),
            ["B=x y", "C=it's", "D=a\"\\n\nb", "E=ab\"c\"", "F="]
        );
    }

    #[test]
    fn each_ineffective_line_is_named_without_its_value() {
        let cases: [(&[u8], &str, bool); 12] = [
            (
                b"export ETCD_A=secret",
                "f, line 4 (ETCD_A): systemd ignores a line that begins",
                true,
            ),
            (b"\xef\xbb\xbfETCD_A=secret", "byte order mark", true),
            (
                b"ETCD_A: secret",
                "line 4 (ETCD_A): systemd ignores it",
                true,
            ),
            (
                b"ETCD_A secret",
                "line 4 (ETCD_A): systemd ignores it",
                true,
            ),
            (b"--name=secret", "line 4: systemd ignores it", true),
            (b"E\0=\0", "line 4: it is not UTF-8 text", true),
            (b"ETCD_A=secret\xe9", "not UTF-8", true),
            (
                b"ETCD_A=\"secret\nETCD_B=1",
                "line 4 (ETCD_A): its value includes",
                true,
            ),
            (
                b"ETCD_A=secretETCD_B=1",
                "line 4 (ETCD_A): its value includes",
                true,
            ),
            (
                b"ETCD_A=secret\n\nETCD_A=2",
                "line 4 (ETCD_A) is overridden by f, line 6",
                false,
            ),
            (
                b"etcd_a=secret",
                "line 4 (etcd_a): the member's variables",
                false,
            ),
            (b"KVORUM_RESTORE=secret", "line 4 (KVORUM_RESTORE)", false),
        ];
        for (line, expected, is_mistake) in cases {
            let text = [
                b"\xef\xbb\xbf# a comment\r\nAWS_REGION='a\nb'\n",
                line,
                b"\nTZ=UTC\nTZ=UTC",
            ]
            .concat();
            let (mistakes, unused) = find_ineffective(&parse("f", &text));
            let (found, other) = if is_mistake {
                (mistakes, unused)
            } else {
                (unused, mistakes)
            };
            assert!(
                found.len() == 1
                    && found[0].contains(expected)
                    && !found[0].contains("secret")
                    && other.is_empty(),
                "{expected}: {found:?} {other:?}"
            );
        }
    }
}
