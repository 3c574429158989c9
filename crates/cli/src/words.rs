//! Splits the lines that `txn` and `watch` read from stdin.
//!
//! Source: v3.7.1 `etcdctl/ctlv3/command/txn_command.go`; `util.go`, `Argify`.

use crate::go;

/// Splits `"key") OP "value"` into key, operator and value. Any of them may be missing.
pub fn split_comparison(rest: &[u8]) -> (Option<Vec<u8>>, &[u8], Option<Vec<u8>>) {
    let Some((key, rest)) = go::scan_quoted(rest.trim_ascii_start()) else {
        return (None, b"", None);
    };
    let Some(rest) = rest.strip_prefix(b")") else {
        return (Some(key), b"", None);
    };
    // The comparison operator must be surrounded by whitespace.
    let blank = rest.first().is_some_and(u8::is_ascii_whitespace);
    let rest = if blank { rest.trim_ascii_start() } else { b"" };
    let (operator, rest) = rest.split_at(end_of_word(rest));
    let value = go::scan_quoted(rest.trim_ascii_start()).map(|(value, _)| value);
    (Some(key), operator, value)
}

/// Splits at unquoted whitespace. Escapes work only in double quotes.
///
/// # Errors
/// A word in double quotes has an invalid escape.
pub fn split_quoted_words(text: &[u8]) -> Result<Vec<Vec<u8>>, String> {
    let mut words = Vec::new();
    let mut rest = text;
    while let Some(first) = rest.first() {
        let length = match first {
            b'"' => double_quoted_length(rest),
            b'\'' => {
                let end = rest[1..].iter().position(|&byte| byte == b'\'');
                end.map(|at| at + 2)
            }
            _ if first.is_ascii_whitespace() => None,
            _ => Some(end_of_word(rest)),
        };
        let Some(length) = length else {
            // Skip whitespace or an unterminated quote.
            rest = &rest[1..];
            continue;
        };
        let (word, tail) = rest.split_at(length);
        words.push(match first {
            b'"' => {
                let scanned = go::scan_quoted(word);
                scanned.ok_or("bad verb '%q' for string")?.0
            }
            b'\'' => word[1..length - 1].to_owned(),
            _ => word.to_owned(),
        });
        rest = tail;
    }
    Ok(words)
}

fn end_of_word(text: &[u8]) -> usize {
    let blank = text.iter().position(u8::is_ascii_whitespace);
    blank.unwrap_or(text.len())
}

fn double_quoted_length(text: &[u8]) -> Option<usize> {
    let mut escaped = false;
    for (at, byte) in text.iter().enumerate().skip(1) {
        match byte {
            _ if escaped => escaped = false,
            b'\\' => escaped = true,
            b'"' => return Some(at + 1),
            _ => {}
        }
    }
    None
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn words_are_split_at_unquoted_whitespace() {
        let check = |text: &[u8], split: &[&[u8]]| {
            let split: Vec<Vec<u8>> = split.iter().map(|word| word.to_vec()).collect();
            assert_eq!(split_quoted_words(text), Ok(split));
        };
        check(b"put k v", &[b"put", b"k", b"v"]);
        check(br#"put "a b" 'c "d'"#, &[b"put", b"a b", b"c \"d"]);
        check(br#"put k "\x41\"""#, &[b"put", b"k", b"A\""]);
        check(b"  get   k ", &[b"get", b"k"]);
        check(b"put it's", &[b"put", b"it's"]);
        check(br#"put "open"#, &[b"put", b"open"]);
        check(b"", &[]);
        // Invalid UTF-8 is preserved, quoted or not.
        check(b"\xff '\xfe' \"\xfd\"", &[b"\xff", b"\xfe", b"\xfd"]);
    }
}
