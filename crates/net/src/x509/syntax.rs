//! The syntax of domains, mail addresses and URIs in certificates.
//!
//! A name that Go cannot parse makes a chain invalid, so the URL libraries, which follow other standards, do
//! not fit. All input is ASCII.

use std::net::Ipv6Addr;

/// Whether `name` is empty, or consists of non-empty labels of visible characters.
pub(super) fn is_domain(name: &str) -> bool {
    let is_label = |label: &str| !label.is_empty() && label.bytes().all(|it| it.is_ascii_graphic());
    name.is_empty() || name.split('.').all(is_label)
}

/// Like [`is_domain`], but a leading dot restricts a constraint to subdomains.
pub(super) fn is_domain_constraint(name: &str) -> bool {
    name != "." && is_domain(name.strip_prefix('.').unwrap_or(name))
}

/// A mail address (RFC 2821, section 4.1.2).
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Mailbox {
    /// The part before the `@`, without quotes and escapes. It is case-sensitive.
    local: String,
    /// In lower case.
    pub(super) domain: String,
}

impl Mailbox {
    pub(super) fn parse(address: &str) -> Option<Self> {
        let (local, rest) = match address.strip_prefix('"') {
            Some(quoted) => split_quoted_local_part(quoted)?,
            None => split_plain_local_part(address)?,
        };
        let domain = rest.strip_prefix('@').filter(|it| is_domain(it))?;
        Some(Self {
            local,
            domain: domain.to_ascii_lowercase(),
        })
    }
}

fn split_quoted_local_part(text: &str) -> Option<(String, &str)> {
    let (mut local, mut rest) = (String::new(), text.chars());
    loop {
        local.push(match rest.next()? {
            '"' => return Some((local, rest.as_str())),
            '\\' => rest.next().filter(|it| !"\0\r\n".contains(*it))?,
            '\0' | '\t' | '\r' | '\n' => return None,
            other => other,
        });
    }
}

fn split_plain_local_part(text: &str) -> Option<(String, &str)> {
    let (mut local, mut rest) = (String::new(), text.chars());
    while !rest.as_str().starts_with('@') {
        local.push(match rest.next()? {
            '\\' => rest.next()?,
            it if it.is_ascii_alphanumeric() || "!#$%&'*+-/=?^_`{|}~.".contains(it) => it,
            _ => return None,
        });
    }
    let is_valid = !local.split('.').any(str::is_empty);
    is_valid.then_some((local, rest.as_str()))
}

/// Returns the host and port of a URI, empty if it has none, or `None` if the URI is invalid.
///
/// Source: Go 1.26 `net/url`, `Parse`.
pub(super) fn uri_authority(uri: &str) -> Option<String> {
    let (uri, fragment) = uri.split_once('#').unwrap_or((uri, ""));
    if uri.contains(|it: char| it.is_ascii_control()) || !has_valid_escapes(fragment) {
        return None;
    }
    let uri = uri.split('?').next()?;
    let (scheme, rest) = match uri.split_once(':') {
        Some((scheme, rest)) if is_scheme(scheme) => (scheme, rest),
        Some((before, _)) if !before.contains('/') => return None,
        _ => ("", uri),
    };
    if !scheme.is_empty() && !rest.starts_with('/') {
        return Some(String::new());
    }
    if !has_valid_escapes(rest) {
        return None;
    }
    let authority = rest.strip_prefix("//").and_then(|it| it.split('/').next());
    let authority = authority.unwrap_or_default();
    let (user, host) = authority.rsplit_once('@').unwrap_or(("", authority));
    let is_valid = consists_of(user, "-._~!$&'()*+,;=:%@") && is_uri_host(scheme, host);
    is_valid
        .then(|| host.replace("%25", "%"))
        .filter(|it| is_domain(it))
}

fn is_scheme(text: &str) -> bool {
    text.starts_with(|it: char| it.is_ascii_alphabetic()) && consists_of(text, "+-.")
}

fn is_uri_host(scheme: &str, host: &str) -> bool {
    let is_port = |text: &str| text.bytes().all(|it| it.is_ascii_digit());
    let is_plain = |text: &str| consists_of(&text.replace("%25", ""), "-._~!$&'()*+,;=:]<>\"");
    if let Some(bracketed) = host.strip_prefix('[') {
        return bracketed.rsplit_once(']').is_some_and(|(inside, after)| {
            let address = match inside.split_once("%25") {
                Some((address, zone)) if !zone.is_empty() => address,
                _ => inside,
            };
            is_plain(inside)
                && address.parse::<Ipv6Addr>().is_ok()
                && (after.is_empty() || after.strip_prefix(':').is_some_and(is_port))
        });
    }
    // Other schemes may list several hosts, each with a port.
    let is_web = ["http", "https"]
        .iter()
        .any(|it| it.eq_ignore_ascii_case(scheme));
    let split = if is_web {
        host.split_once(':')
    } else {
        host.rsplit_once(':')
    };
    is_plain(host) && split.is_none_or(|(_, port)| is_port(port))
}

fn consists_of(text: &str, punctuation: &str) -> bool {
    text.chars()
        .all(|it| it.is_ascii_alphanumeric() || punctuation.contains(it))
}

fn has_valid_escapes(text: &str) -> bool {
    let is_hex = |digits: &str| digits.bytes().all(|it| it.is_ascii_hexdigit());
    text.split('%')
        .skip(1)
        .all(|after| after.get(..2).is_some_and(is_hex))
}
