//! Request targets, as Go's HTTP server reads them.
//!
//! Scripts put quotes, brackets and any other byte into a URL without escaping them, and Go accepts all but spaces
//! and control characters. Handlers get one spelling: valid URI text, without needless escapes in the path.
//!
//! Source: Go `net/url`, `ParseRequestURI`.

/// The parts of a request target.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct RequestTarget {
    /// The host and port of an absolute URL.
    pub(super) authority: Option<String>,
    pub(super) path: String,
    pub(super) query: String,
}

impl RequestTarget {
    /// Returns `None` unless the target is a path, an absolute URL or `*`.
    pub(super) fn parse(target: &[u8]) -> Option<Self> {
        if target.iter().any(u8::is_ascii_control) {
            return None;
        }
        let mut parts = target.splitn(2, |byte| *byte == b'?');
        let (location, query) = (parts.next()?, parts.next().unwrap_or_default());
        let (authority, path) = match location {
            [b'/', ..] | b"*" => (None, location),
            _ => split_absolute_url(location).map(|(host, path)| (Some(host), path))?,
        };
        Some(Self {
            authority: authority.filter(|host| !host.is_empty()).map(escape),
            path: normalize_path(path)?,
            query: escape(query),
        })
    }
}

/// Splits `scheme://user@host/path` into host and path.
fn split_absolute_url(url: &[u8]) -> Option<(&[u8], &[u8])> {
    let (scheme, rest) = url.split_at(url.iter().position(|byte| *byte == b':')?);
    let is_scheme_byte = |byte: &u8| byte.is_ascii_alphanumeric() || b"+-.".contains(byte);
    if !scheme.first()?.is_ascii_alphabetic() || !scheme.iter().all(is_scheme_byte) {
        return None;
    }
    let rest = rest.strip_prefix(b"://")?;
    let slash = rest.iter().position(|byte| *byte == b'/');
    let (authority, path) = slash.map_or((rest, &b"/"[..]), |at| rest.split_at(at));
    Some((authority.rsplit(|byte| *byte == b'@').next()?, path))
}

/// Returns `None` if the path has an invalid escape.
fn normalize_path(mut path: &[u8]) -> Option<String> {
    let mut text = String::with_capacity(path.len());
    while let Some((&byte, rest)) = path.split_first() {
        path = rest;
        if byte != b'%' {
            push_escaped(byte, &mut text);
            continue;
        }
        let digit = |at: usize| char::from(*rest.get(at)?).to_digit(16);
        let value = (digit(0)? * 16 + digit(1)?) as u8;
        // An escaped dot stays escaped, so that it does not turn into a `..` segment.
        if value.is_ascii_alphanumeric() || b"-_~".contains(&value) {
            text.push(value.into());
        } else {
            text.extend(['%', rest[0].into(), rest[1].into()]);
        }
        path = &rest[2..];
    }
    Some(text)
}

fn escape(bytes: &[u8]) -> String {
    let mut text = String::with_capacity(bytes.len());
    for byte in bytes {
        push_escaped(*byte, &mut text);
    }
    text
}

/// Clients do not send fragments, so `#` is an ordinary byte. Browsers would read `\` in a redirect as a slash.
fn push_escaped(byte: u8, text: &mut String) {
    if byte.is_ascii_graphic() && !matches!(byte, b'"' | b'#' | b'<' | b'>' | b'\\' | b'`') {
        text.push(byte.into());
    } else {
        let digit = |value: u8| char::from(b"0123456789ABCDEF"[usize::from(value)]);
        text.extend(['%', digit(byte >> 4), digit(byte & 0xf)]);
    }
}

#[cfg(test)]
mod tests {
    use super::RequestTarget;

    #[test]
    fn request_targets_get_one_spelling() {
        let cases: &[(&[u8], Option<&str>)] = &[
            (b"/a?b?c", Some(" /a b?c")),
            (b"*", Some(" * ")),
            (b"/<\xff#?\"\xe9#%zz", Some(" /%3C%FF%23 %22%E9%23%zz")),
            (b"/%68%2f%2e%2541", Some(" /h%2f%2e%2541 ")),
            (b"/\\host//", Some(" /%5Chost// ")),
            (b"HTTP://user@host:1/a?b", Some("host:1 /a b")),
            (b"http://host?b", Some("host / b")),
            (b"/%zz", None),
            (b"/%4", None),
            (b"/a\tb", None),
            (b"health", None),
            (b"host:443", None),
            (b"://host/", None),
            (b"", None),
        ];
        for (target, expected) in cases {
            let parts = RequestTarget::parse(target)
                .map(|it| [it.authority.unwrap_or_default(), it.path, it.query].join(" "));
            assert_eq!(parts.as_deref(), *expected, "{}", target.escape_ascii());
        }
    }
}
