//! Hosts: IPv4 addresses, IPv6 addresses in brackets, and names.
//!
//! A name must be valid for DNS: labels of letters, digits, `_` and `-`, no `-` at either end of a label, at
//! most 63 characters per label and 253 in total, and an optional trailing dot. Non-ASCII labels are
//! converted to their `xn--` form. A host of only digits and dots must be an IPv4 address.
//!
//! Error texts match Go's where Go also rejects the host. Go accepts some hosts that can never resolve.
//!
//! Source: go1.26 `net/url/url.go` (`parseHost`), `net/dnsclient.go` (`isDomainName`); RFC 3986, RFC 6874, RFC 3492.

use std::net::{Ipv4Addr, Ipv6Addr};

use percent_encoding::{AsciiSet, utf8_percent_encode};

use super::punycode;

/// Maximum length of a host name, excluding a trailing dot.
const NAME_LENGTH_MAX: usize = 253;
const LABEL_LENGTH_MAX: usize = 63;
/// Characters that Go rejects in a host. They are reported first, to match its errors.
const REJECTED_BY_GO: &str = " {}|\\^`";
/// Hint for `::1:2379`, which parses as an IPv6 address without a port.
const BRACKETS_MISSING: &str = ": an IPv6 address needs brackets, as in [::1]:2379";

/// A validated host name or IP address.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Host {
    url_form: String,
    resolvable: String,
}

impl Host {
    /// Parses the host of a URL. An IPv6 address must be in brackets, and its zone may follow `%25` or a
    /// plain `%`.
    ///
    /// # Errors
    /// A description of the problem.
    pub fn parse(text: &str) -> Result<Self, String> {
        match text.strip_prefix('[') {
            Some(inner) => {
                let inner = inner.strip_suffix(']').ok_or("missing ']' in host")?;
                parse_ipv6(inner)
            }
            None => parse_name_or_ipv4(text),
        }
    }

    /// The host for a resolver: an address without brackets, or an ASCII name.
    #[must_use]
    pub fn resolvable(&self) -> &str {
        &self.resolvable
    }

    /// The host in URL form, with brackets around an IPv6 address.
    #[must_use]
    pub fn written(&self) -> &str {
        &self.url_form
    }
}

fn parse_ipv6(text: &str) -> Result<Host, String> {
    let (address, zone) = match text.split_once('%') {
        None => (text, None),
        Some((address, zone)) => (address, Some(zone.strip_prefix("25").unwrap_or(zone))),
    };
    if address.parse::<Ipv6Addr>().is_err() {
        return Err(format!(
            "invalid host: ParseAddr({address:?}): unable to parse IP"
        ));
    }
    let Some(zone) = zone else {
        return Ok(Host {
            url_form: format!("[{text}]"),
            resolvable: text.to_owned(),
        });
    };
    let is_legal = |character: char| {
        character.is_ascii_alphanumeric() || matches!(character, '-' | '.' | '_' | '~')
    };
    match zone.chars().find(|character| !is_legal(*character)) {
        Some(character) => Err(invalid_character_error(character)),
        None if zone.is_empty() => Err(format!(
            "invalid host: ParseAddr(\"{address}%\"): zone must be a non-empty string"
        )),
        None => Ok(Host {
            url_form: format!("[{address}%25{zone}]"),
            resolvable: format!("{address}%{zone}"),
        }),
    }
}

fn parse_name_or_ipv4(text: &str) -> Result<Host, String> {
    let name = percent_decode_host(text)?;
    let is_legal =
        |character: char| character.is_alphanumeric() || matches!(character, '-' | '_' | '.');
    let invalid = name.find(|character| REJECTED_BY_GO.contains(character));
    let invalid = invalid.or_else(|| name.find(|character| !is_legal(character)));
    if let Some(character) = invalid.and_then(|index| name[index..].chars().next()) {
        return Err(invalid_character_error(character));
    }
    let is_numeric = |character: char| character.is_ascii_digit() || character == '.';
    let resolvable = if name.is_empty() {
        String::new()
    } else if !name.chars().all(is_numeric) {
        to_ascii_name(&name).ok_or_else(|| format!("invalid host name {name:?}"))?
    } else if name.parse::<Ipv4Addr>().is_ok() {
        name.clone()
    } else {
        return Err(format!("invalid IPv4 address {name:?}"));
    };
    Ok(Host {
        url_form: percent_encode_non_ascii(&name),
        resolvable,
    })
}

/// Converts a host name to ASCII, with Punycode for non-ASCII labels. Returns `None` if the name is not valid
/// for DNS.
fn to_ascii_name(name: &str) -> Option<String> {
    // Check the length first, because Punycode encoding is quadratic.
    if name.chars().count() > NAME_LENGTH_MAX + 1 {
        return None;
    }
    let labels = name.strip_suffix('.').unwrap_or(name).split('.');
    let labels = labels.map(|label| {
        let label = punycode::label_to_ascii(label)?;
        let fits = (1..=LABEL_LENGTH_MAX).contains(&label.len());
        (fits && !label.starts_with('-') && !label.ends_with('-')).then_some(label)
    });
    let ascii = labels.collect::<Option<Vec<_>>>()?.join(".");
    let end = if name.ends_with('.') { "." } else { "" };
    (ascii.len() <= NAME_LENGTH_MAX).then(|| ascii + end)
}

fn invalid_character_error(character: char) -> String {
    format!("invalid character {:?} in host name", character.to_string())
}

/// Only non-ASCII bytes may be percent-encoded in a host.
fn percent_decode_host(text: &str) -> Result<String, String> {
    percent_decode(text, |byte| !byte.is_ascii())
}

/// Percent-decodes `text`. Fails on an escaped byte for which `is_allowed` is false.
pub(super) fn percent_decode(text: &str, is_allowed: fn(u8) -> bool) -> Result<String, String> {
    let bytes = kvorum_go::url::unescape_only(text.as_bytes(), is_allowed)?.into_owned();
    String::from_utf8(bytes).map_err(|_| format!("percent-decoded host {text:?} is not UTF-8"))
}

fn percent_encode_non_ascii(text: &str) -> String {
    utf8_percent_encode(text, &AsciiSet::EMPTY).to_string()
}

/// A host with an optional port.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Authority {
    /// The host. May be empty.
    pub host: Host,
    /// The port: a number up to 65535, or empty. `None` if there is no colon.
    pub port: Option<String>,
}

impl Authority {
    /// Parses `host`, `host:port` or `[address]:port`.
    ///
    /// # Errors
    /// A description of the problem.
    pub fn parse(text: &str) -> Result<Self, String> {
        let host_end = if text.starts_with('[') {
            text.rfind(']').ok_or("missing ']' in host")? + 1
        } else {
            text.find(':').unwrap_or(text.len())
        };
        let (host, rest) = text.split_at(host_end);
        let port = rest.strip_prefix(':');
        let is_port = |port: &str| {
            port.bytes().all(|byte| byte.is_ascii_digit())
                && (port.is_empty() || port.parse::<u16>().is_ok())
        };
        if !port.map_or(rest.is_empty(), is_port) {
            let is_ipv6 = text.parse::<Ipv6Addr>().is_ok();
            let hint = if is_ipv6 { BRACKETS_MISSING } else { "" };
            return Err(format!("invalid port {rest:?} after host{hint}"));
        }
        if !text.starts_with('[') {
            // Go quotes three characters of a bad escape, even if they extend into the port.
            percent_decode_host(text)?;
        }
        Ok(Self {
            host: Host::parse(host)?,
            port: port.map(str::to_owned),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::{Authority, Host};

    #[test]
    fn valid_host_names_and_ip_addresses_are_parsed() {
        for (text, resolvable, written) in [
            ("10.0.0.2", "10.0.0.2", "10.0.0.2"),
            ("0.0.0.0", "0.0.0.0", "0.0.0.0"),
            ("node", "node", "node"),
            (
                "Node-1.Example.COM",
                "Node-1.Example.COM",
                "Node-1.Example.COM",
            ),
            ("node.example.", "node.example.", "node.example."),
            (
                "my_project_etcd_1",
                "my_project_etcd_1",
                "my_project_etcd_1",
            ),
            (
                "_etcd-server._tcp.x",
                "_etcd-server._tcp.x",
                "_etcd-server._tcp.x",
            ),
            ("etcd.1", "etcd.1", "etcd.1"),
            ("1e100.net", "1e100.net", "1e100.net"),
            ("3com", "3com", "3com"),
            ("xn--bcher-kva.de", "xn--bcher-kva.de", "xn--bcher-kva.de"),
            ("Bücher.de", "xn--bcher-kva.de", "B%C3%BCcher.de"),
            ("b%c3%bccher.de", "xn--bcher-kva.de", "b%C3%BCcher.de"),
            ("[::1]", "::1", "[::1]"),
            ("[::FFFF:1.2.3.4]", "::FFFF:1.2.3.4", "[::FFFF:1.2.3.4]"),
            ("[fe80::1%25eth0]", "fe80::1%eth0", "[fe80::1%25eth0]"),
            ("[fe80::1%eth0]", "fe80::1%eth0", "[fe80::1%25eth0]"),
            ("", "", ""),
        ] {
            let host = Host::parse(text).unwrap_or_else(|error| panic!("{text:?}: {error}"));
            assert_eq!((host.resolvable(), host.written()), (resolvable, written));
            let again = Host::parse(written).expect(written);
            assert_eq!(again, host, "{text:?}");
        }
        let longest = [&*"a".repeat(63); 3].join(".") + "." + &"b".repeat(61);
        assert!(Host::parse(&longest).is_ok());
        assert!(Host::parse(&(longest.clone() + ".")).is_ok());
        assert!(Host::parse(&(longest + "b")).is_err());
    }

    /// Where Go also rejects a host, the error text is the same.
    #[test]
    fn host_parser_rejects_typos_and_unexpanded_template_variables() {
        for (text, error) in [
            ("10.0.0. 2", r#"invalid character " " in host name"#),
            ("${HOST}", r#"invalid character "{" in host name"#),
            ("{{ip}}", r#"invalid character "{" in host name"#),
            (r"a\b", r#"invalid character "\\" in host name"#),
            ("a|b", r#"invalid character "|" in host name"#),
            ("a%b:", r#"invalid URL escape "%b:""#),
            ("a%20b", r#"invalid URL escape "%20""#),
            ("%IP%", r#"invalid URL escape "%IP""#),
            ("a%", r#"invalid URL escape "%""#),
            (
                "[zz]",
                r#"invalid host: ParseAddr("zz"): unable to parse IP"#,
            ),
            ("[]", r#"invalid host: ParseAddr(""): unable to parse IP"#),
            ("[::1", "missing ']' in host"),
            (
                "[fe80::1%25]",
                r#"invalid host: ParseAddr("fe80::1%"): zone must be a non-empty string"#,
            ),
            ("[fe80::1%25et h]", r#"invalid character " " in host name"#),
            (
                "[1.2.3.4]",
                r#"invalid host: ParseAddr("1.2.3.4"): unable to parse IP"#,
            ),
            ("$HOST", r#"invalid character "$" in host name"#),
            ("$(HOST)", r#"invalid character "$" in host name"#),
            ("<host>", r#"invalid character "<" in host name"#),
            ("a,b", r#"invalid character "," in host name"#),
            ("a;b", r#"invalid character ";" in host name"#),
            ("*", r#"invalid character "*" in host name"#),
            ("etcd–1", r#"invalid character "–" in host name"#),
            ("a\u{200b}b", r#"invalid character "\u{200b}" in host name"#),
            ("10.0.0", r#"invalid IPv4 address "10.0.0""#),
            ("10.0.0.256", r#"invalid IPv4 address "10.0.0.256""#),
            ("10.0.0.2.", r#"invalid IPv4 address "10.0.0.2.""#),
            ("010.0.0.1", r#"invalid IPv4 address "010.0.0.1""#),
            ("a..b", r#"invalid host name "a..b""#),
            (".a", r#"invalid host name ".a""#),
            ("-a.b", r#"invalid host name "-a.b""#),
            ("a-.b", r#"invalid host name "a-.b""#),
            ("a%FF", r#"percent-decoded host "a%FF" is not UTF-8"#),
        ] {
            assert_eq!(Host::parse(text).unwrap_err(), error, "{text:?}");
        }
        assert!(Host::parse(&"a".repeat(64)).is_err());
        assert!(Host::parse(&"ü".repeat(100_000)).is_err());
    }

    #[test]
    fn host_port_parser_accepts_only_valid_ports() {
        for (text, host, port) in [
            ("a", "a", None),
            ("a:2379", "a", Some("2379")),
            ("a:", "a", Some("")),
            ("a:65535", "a", Some("65535")),
            (":2379", "", Some("2379")),
            ("[::1]", "::1", None),
            ("[::1]:7", "::1", Some("7")),
        ] {
            let authority = Authority::parse(text).expect(text);
            assert_eq!(authority.host.resolvable(), host);
            assert_eq!(authority.port.as_deref(), port);
        }
        for (text, error) in [
            ("a:b", r#"invalid port ":b" after host"#),
            ("a:65536", r#"invalid port ":65536" after host"#),
            ("a:+1", r#"invalid port ":+1" after host"#),
            ("a:-1", r#"invalid port ":-1" after host"#),
            ("a:${PORT}", r#"invalid port ":${PORT}" after host"#),
            ("a%b:2380", r#"invalid URL escape "%b:""#),
            ("[::1]7", r#"invalid port "7" after host"#),
            ("a:1:2", r#"invalid port ":1:2" after host"#),
            ("[::1", "missing ']' in host"),
        ] {
            assert_eq!(Authority::parse(text).unwrap_err(), error);
        }
        let error = Authority::parse("::1:2379").unwrap_err();
        assert!(error.contains("needs brackets"), "{error}");
    }
}
