//! Listener and member URLs in etcd's syntax.
//!
//! Four schemes exist: `http` and `https` name a host and a port, `unix` and `unixs` a socket
//! file. `unix://localhost:20000` is the file `localhost:20000` in the working directory,
//! `unix:///run/etcd.sock` an absolute path.
//!
//! A member's ID is a hash of its peer URLs, so URLs must print exactly as in etcd: scheme in lower case,
//! non-ASCII characters escaped, the rest as given. A trailing slash, which etcd rejects, is dropped.
//!
//! Source: v3.7.1 `client/pkg/types/urls.go` (`NewURLs`); go1.26 `net/url/url.go` (`Parse`,
//! `String`), `net/ipsock.go` (`SplitHostPort`).

use std::error::Error;
use std::fmt;
use std::net::IpAddr;

use super::host::{Authority, percent_decode};
use crate::list;

/// A URL's transport.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Scheme {
    /// TCP without TLS.
    Http,
    /// TCP with TLS.
    Https,
    /// A unix socket without TLS.
    Unix,
    /// A unix socket with TLS.
    Unixs,
}

impl Scheme {
    /// The scheme's name in lower case.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::Http => "http",
            Self::Https => "https",
            Self::Unix => "unix",
            Self::Unixs => "unixs",
        }
    }

    fn parse(name: &str) -> Option<Self> {
        [Self::Http, Self::Https, Self::Unix, Self::Unixs]
            .into_iter()
            .find(|scheme| scheme.name().eq_ignore_ascii_case(name))
    }

    fn is_unix(self) -> bool {
        matches!(self, Self::Unix | Self::Unixs)
    }
}

/// A URL of a listener or a member.
///
/// An `http` or `https` URL always has a port, which may be empty, and no path.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Url {
    scheme: Scheme,
    /// The text after `scheme:`.
    after_scheme: String,
    /// The host as a resolver takes it; empty means all local addresses. For Unix sockets, the first part of
    /// the file name.
    host: String,
    /// The port's digits; empty if the URL has no port.
    port: String,
    /// The address to bind or dial.
    address: String,
}

/// Reasons a URL is rejected. The texts match etcd's where etcd also rejects it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum UrlError {
    /// The URL or its host is malformed.
    Syntax {
        /// The URL as it was given.
        url: String,
        /// What is wrong with the URL.
        reason: String,
    },
    /// The scheme is missing or unsupported.
    Scheme(String),
    /// An `http` or `https` URL without a port.
    HostPort(String),
    /// An `http` or `https` URL with a path, query or fragment.
    Path(String),
    /// A member URL without a host, which each peer would interpret as its own machine.
    EmptyHost(String),
}

impl fmt::Display for UrlError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Syntax { url, reason } => write!(f, "parse {url:?}: {reason}"),
            Self::Scheme(url) => {
                write!(f, "URL scheme must be http, https, unix, or unixs: {url}")
            }
            Self::HostPort(url) => {
                write!(f, "URL address does not have the form \"host:port\": {url}")
            }
            Self::Path(url) => write!(f, "URL must not contain a path: {url}"),
            Self::EmptyHost(url) => write!(f, "unexpected empty host ({url})"),
        }
    }
}

impl Error for UrlError {}

impl Url {
    /// Parses a URL, ignoring surrounding whitespace.
    ///
    /// # Errors
    /// If the scheme is unsupported or the URL or its host is malformed.
    pub fn parse(text: &str) -> Result<Self, UrlError> {
        let text = text.trim();
        let syntax = |reason: &str| UrlError::Syntax {
            url: text.to_owned(),
            reason: reason.to_owned(),
        };
        if text.contains(|character: char| character.is_ascii_control()) {
            return Err(syntax("net/url: invalid control character in URL"));
        }
        let Some((scheme, rest)) = split_scheme(text).map_err(syntax)? else {
            return Err(UrlError::Scheme(text.to_owned()));
        };
        let Some(scheme) = Scheme::parse(scheme) else {
            return Err(UrlError::Scheme(text.to_owned()));
        };
        if scheme.is_unix() {
            return Self::parse_unix_socket(scheme, rest).map_err(|reason| syntax(&reason));
        }
        let hierarchy = rest.strip_prefix("//").unwrap_or("");
        let authority_end = hierarchy.find(['/', '?', '#']).unwrap_or(hierarchy.len());
        let (authority, path) = hierarchy.split_at(authority_end);
        // etcd accepts and ignores user info.
        let (user, authority) = authority.split_at(authority.rfind('@').map_or(0, |at| at + 1));
        let address = Authority::parse(authority).map_err(|reason| syntax(&reason))?;
        let Some(port) = address.port else {
            return Err(UrlError::HostPort(text.to_owned()));
        };
        if !path.trim_start_matches('/').is_empty() {
            return Err(UrlError::Path(text.to_owned()));
        }
        let host = address.host;
        Ok(Self {
            scheme,
            after_scheme: format!("//{user}{}:{port}", host.written()),
            address: join_host_port(host.resolvable(), &port),
            host: host.resolvable().to_owned(),
            port,
        })
    }

    /// Parses a Unix socket URL: an absolute path, or a relative name after `//`. As in etcd, some host and
    /// port rules apply to the latter.
    fn parse_unix_socket(scheme: Scheme, text: &str) -> Result<Self, String> {
        let name = text.strip_prefix("//").unwrap_or(text);
        if name.is_empty() || !text.starts_with('/') {
            return Err("unix URL is missing the socket file name".to_owned());
        }
        let (authority, _) = name.split_at(name.find('/').unwrap_or(name.len()));
        let is_invalid = |character: char| " {}|\\^`%".contains(character);
        if let Some(index) = authority.find(is_invalid) {
            let character = &authority[index..=index];
            return Err(format!("invalid character {character:?} in host name"));
        }
        let (host, port) = authority.rsplit_once(':').unwrap_or((authority, ""));
        if !port.bytes().all(|byte| byte.is_ascii_digit()) {
            return Err(format!("invalid port \":{port}\" after host"));
        }
        Ok(Self {
            scheme,
            after_scheme: text.to_owned(),
            host: host.to_owned(),
            port: port.to_owned(),
            address: percent_decode(name, |_| true)?,
        })
    }

    /// Parses an advertised member URL. Unlike [`Url::parse`], requires a non-empty host and port.
    ///
    /// # Errors
    /// As [`Url::parse`], and a missing host or port.
    pub fn parse_member(text: &str) -> Result<Self, UrlError> {
        let url = Self::parse(text)?;
        if url.is_unix() {
            return Ok(url);
        }
        if url.host.is_empty() {
            return Err(UrlError::EmptyHost(url.to_string()));
        }
        if url.port.is_empty() {
            return Err(UrlError::HostPort(url.to_string()));
        }
        Ok(url)
    }

    /// Parses a list of URLs and sorts it. See [`list::items`] for the syntax.
    ///
    /// # Errors
    /// If an item is invalid or the list is empty.
    pub fn parse_list(text: &str) -> Result<Vec<Self>, UrlError> {
        let items = list::items(text);
        if items.is_empty() {
            return Err(UrlError::Scheme(text.to_owned()));
        }
        let urls = items.into_iter().map(Self::parse);
        let mut urls = urls.collect::<Result<Vec<_>, _>>()?;
        urls.sort_by_cached_key(Self::to_string);
        Ok(urls)
    }

    /// Builds a TCP URL from an IP address and a port.
    #[must_use]
    pub fn tcp(scheme: Scheme, host: IpAddr, port: &str) -> Self {
        let host = host.to_string();
        let address = join_host_port(&host, port);
        Self {
            scheme,
            after_scheme: format!("//{address}"),
            host,
            port: port.to_owned(),
            address,
        }
    }

    /// The URL's scheme.
    #[must_use]
    pub fn scheme(&self) -> Scheme {
        self.scheme
    }

    /// Whether connections use TLS.
    #[must_use]
    pub fn is_tls(&self) -> bool {
        matches!(self.scheme, Scheme::Https | Scheme::Unixs)
    }

    /// Whether the URL names a socket file.
    #[must_use]
    pub fn is_unix(&self) -> bool {
        self.scheme.is_unix()
    }

    /// The address to bind or dial: `host:port` or a socket path.
    #[must_use]
    pub fn address(&self) -> String {
        self.address.clone()
    }

    /// The host without port and without the brackets of an IPv6 address; empty for a unix socket
    /// with an absolute path.
    #[must_use]
    pub fn host(&self) -> &str {
        &self.host
    }

    /// The digits of the port; empty when there is none, which binds as port 0.
    #[must_use]
    pub fn port(&self) -> &str {
        &self.port
    }
}

impl fmt::Display for Url {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}:{}", self.scheme.name(), self.after_scheme)
    }
}

fn join_host_port(host: &str, port: &str) -> String {
    if host.contains(':') {
        format!("[{host}]:{port}")
    } else {
        format!("{host}:{port}")
    }
}

/// Splits off the scheme, `None` when the text has none.
fn split_scheme(text: &str) -> Result<Option<(&str, &str)>, &'static str> {
    let first_other = text
        .find(|c: char| !c.is_ascii_alphanumeric() && !matches!(c, '+' | '-' | '.'))
        .unwrap_or(text.len());
    if !text[first_other..].starts_with(':') {
        let before_slash = text.split('/').next().unwrap_or("");
        if before_slash.contains(':') {
            return Err("first path segment in URL cannot contain colon");
        }
        return Ok(None);
    }
    if first_other == 0 {
        return Err("missing protocol scheme");
    }
    if !text.starts_with(|c: char| c.is_ascii_alphabetic()) {
        return Err("first path segment in URL cannot contain colon");
    }
    Ok(Some((&text[..first_other], &text[first_other + 1..])))
}

#[cfg(test)]
mod tests {
    use super::Url;

    fn assert_rejected(text: &str, error: &str) {
        assert_eq!(
            Url::parse_list(text).unwrap_err().to_string(),
            error,
            "{text:?}"
        );
    }

    fn assert_parses_to(text: &str, address: &str, host: &str, port: &str) {
        let url = Url::parse(text).unwrap_or_else(|error| panic!("{text:?}: {error}"));
        assert_eq!(url.to_string(), text);
        assert_eq!(
            (&*url.address(), url.host(), url.port()),
            (address, host, port),
            "{text:?}"
        );
    }

    #[test]
    fn url_parser_extracts_address_host_and_port() {
        assert_parses_to(
            "http://127.0.0.1:2379",
            "127.0.0.1:2379",
            "127.0.0.1",
            "2379",
        );
        assert_parses_to("https://[::1]:2379", "[::1]:2379", "::1", "2379");
        assert_parses_to("http://localhost:0", "localhost:0", "localhost", "0");
        assert_parses_to("http://:2379", ":2379", "", "2379");
        assert_parses_to("http://127.0.0.1:", "127.0.0.1:", "127.0.0.1", "");
        assert_parses_to("http://user:word@a:1", "a:1", "a", "1");
        assert_parses_to(
            "http://[fe80::1%25eth0]:1",
            "[fe80::1%eth0]:1",
            "fe80::1%eth0",
            "1",
        );
        assert_parses_to(
            "http://b%C3%BCcher.de:1",
            "xn--bcher-kva.de:1",
            "xn--bcher-kva.de",
            "1",
        );
        assert_parses_to(
            "unix://localhost:20000",
            "localhost:20000",
            "localhost",
            "20000",
        );
        assert_parses_to("unix:///run/etcd.sock", "/run/etcd.sock", "", "");
        assert_parses_to("unix:/run/etcd.sock", "/run/etcd.sock", "", "");
        assert_parses_to("unixs://dir/a.sock", "dir/a.sock", "dir", "");
        assert_parses_to("unix:///run/a%20b.sock", "/run/a b.sock", "", "");
    }

    #[test]
    fn invalid_urls_fail_with_etcd_error_texts() {
        assert_rejected("", "URL scheme must be http, https, unix, or unixs: ");
        assert_rejected(",", "URL scheme must be http, https, unix, or unixs: ,");
        assert_rejected(
            "tcp://a:1",
            "URL scheme must be http, https, unix, or unixs: tcp://a:1",
        );
        assert_rejected(
            "localhost:1",
            "URL scheme must be http, https, unix, or unixs: localhost:1",
        );
        assert_rejected(
            "http://a",
            "URL address does not have the form \"host:port\": http://a",
        );
        assert_rejected("http://a:1/x", "URL must not contain a path: http://a:1/x");
        assert_rejected(
            "http://a:1,http://b",
            "URL address does not have the form \"host:port\": http://b",
        );
        assert_rejected(
            "127.0.0.1:2379",
            "parse \"127.0.0.1:2379\": first path segment in URL cannot contain colon",
        );
        assert_rejected(":2379", "parse \":2379\": missing protocol scheme");
        assert_rejected(
            "http://a:b",
            "parse \"http://a:b\": invalid port \":b\" after host",
        );
        assert_rejected(
            "http://a\tb:1",
            "parse \"http://a\\tb:1\": net/url: invalid control character in URL",
        );
        assert_rejected(
            "http://${POD_IP}:2379",
            "parse \"http://${POD_IP}:2379\": invalid character \"{\" in host name",
        );
        assert_rejected(
            "unix://${DIR}/a.sock",
            "parse \"unix://${DIR}/a.sock\": invalid character \"{\" in host name",
        );
    }

    #[test]
    fn url_lists_are_sorted_and_normalized() {
        for text in [
            "http://b:1, HTTP://a:1",
            "http://a:1/,http://b:1/",
            "\"http://b:1\",\"http://a:1\",",
        ] {
            let urls = Url::parse_list(text).expect("two URLs");
            let texts: Vec<_> = urls.iter().map(ToString::to_string).collect();
            assert_eq!(texts, ["http://a:1", "http://b:1"], "{text}");
        }
    }

    #[test]
    fn member_url_requires_host_and_port() {
        for text in ["http://a:1", "https://[::1]:1", "unix:///run/a.sock"] {
            assert_eq!(Url::parse_member(text).expect(text).to_string(), text);
        }
        for (text, error) in [
            ("http://:2380", "unexpected empty host (http://:2380)"),
            (
                "http://a:",
                "URL address does not have the form \"host:port\": http://a:",
            ),
        ] {
            assert_eq!(Url::parse_member(text).unwrap_err().to_string(), error);
        }
    }
}
