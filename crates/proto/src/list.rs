//! Lenient parsing of comma-separated lists.
//!
//! etcd only splits at commas. In practice, shell loops leave trailing commas, environment files keep quotes,
//! and YAML blocks keep newlines. None of these can be part of an address or a cipher suite name, so they are
//! stripped. The caller validates the items.

/// Quote characters to trim, including the typographic ones that editors substitute.
const QUOTES: [char; 8] = ['"', '\'', '`', '“', '”', '„', '‘', '’'];
/// Zero-width characters found in pasted text: byte-order mark, zero-width space, joiners and direction
/// marks.
const INVISIBLE: [char; 6] = [
    '\u{feff}', '\u{200b}', '\u{200c}', '\u{200d}', '\u{200e}', '\u{200f}',
];

/// Splits a list, trims quotes and whitespace from each item, and skips empty items.
///
/// Commas and newlines separate items. Spaces do not: `10.0.0. 2` is a typo, not a list.
///
/// ```
/// use kvorum_proto::list::items;
/// assert_eq!(items("\"http://a:1\", 'http://b:1',"), ["http://a:1", "http://b:1"]);
/// ```
#[must_use]
pub fn items(text: &str) -> Vec<&str> {
    let parts = strip_json_array_brackets(text).split([',', '\n', '\r']);
    parts
        .map(trim_quotes_and_whitespace)
        .filter(|item| !item.is_empty())
        .collect()
}

/// Trims surrounding quotes, whitespace and zero-width characters.
#[must_use]
pub fn trim_quotes_and_whitespace(text: &str) -> &str {
    text.trim_matches(|character: char| {
        character.is_whitespace() || QUOTES.contains(&character) || INVISIBLE.contains(&character)
    })
}

/// Strips the brackets of `["a","b"]`, but not those of `[::1]:1,[::1]`.
fn strip_json_array_brackets(text: &str) -> &str {
    let inner = text.trim().strip_prefix('[');
    let inner = inner.and_then(|inner| inner.strip_suffix(']'));
    let is_json = |inner: &&str| {
        let inner = inner.trim_start();
        inner.is_empty() || inner.starts_with(['"', '\''])
    };
    inner.filter(is_json).unwrap_or(text)
}

#[cfg(test)]
mod tests {
    use super::items;

    #[test]
    fn comma_list_parser_strips_extra_separators_quotes_and_whitespace() {
        for text in [
            "a:1,b:2",
            "a:1,b:2,",
            ",a:1,b:2",
            "a:1,,b:2",
            " a:1 , b:2 ",
            "a:1,\n  b:2\n",
            "a:1\r\nb:2\r\n",
            "\"a:1,b:2\"",
            "'a:1','b:2'",
            "\"a:1\", \"b:2\"",
            "[\"a:1\", \"b:2\"]",
            "“a:1”,“b:2”",
            "\u{feff}a:1,\u{a0}b:2\u{200b}",
            "\"\",a:1,' ',b:2",
        ] {
            assert_eq!(items(text), ["a:1", "b:2"], "{text:?}");
        }
    }

    #[test]
    fn comma_list_items_keep_inner_spaces_and_ipv6_brackets() {
        for (text, expected) in [
            ("10.0.0. 2:1", vec!["10.0.0. 2:1"]),
            ("a:1 b:2", vec!["a:1 b:2"]),
            ("[::1]:1,[::2]", vec!["[::1]:1", "[::2]"]),
            ("[::1]", vec!["[::1]"]),
            ("a;b", vec!["a;b"]),
        ] {
            assert_eq!(items(text), expected, "{text:?}");
        }
    }

    #[test]
    fn empty_comma_separated_list_has_no_items() {
        for text in ["", ",", " ,, ", "\"\"", "\n", "[]"] {
            assert!(items(text).is_empty(), "{text:?}");
        }
    }
}
