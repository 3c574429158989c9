//! Parses client endpoints.

use std::fmt;
use std::str::FromStr;

use kvorum_net::dial::Destination;
use kvorum_proto::address::Authority;
use kvorum_proto::list;

use crate::error::Error;

const DEFAULT_PORT: u16 = 2379;

/// One member's client address: `host:port`, `http://host:port`, `unix:path` or `unix:///path`, and
/// with TLS `https://host:port` or `unixs:path`. Surrounding whitespace and quotes are ignored.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Endpoint {
    text: String,
    destination: Destination,
    /// Value of the `:authority` pseudo header.
    authority: String,
    security: TlsRequirement,
}

/// Whether an endpoint uses TLS.
///
/// Source: v3.7.1 `client/v3/internal/endpoint/endpoint.go`, `schemeToCredsRequirement`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum TlsRequirement {
    Required,
    Plain,
    /// The endpoint uses TLS if the client has a TLS configuration.
    Optional,
}

impl Endpoint {
    /// Returns host and port, or `None` for a unix socket.
    pub fn host_and_port(&self) -> Option<(&str, u16)> {
        match &self.destination {
            Destination::Tcp(host, port) => Some((host, *port)),
            Destination::Unix(_) => None,
        }
    }

    pub(crate) fn destination(&self) -> &Destination {
        &self.destination
    }

    /// Whether connections use TLS. Without a scheme that decides, they do if the client has a TLS configuration.
    pub fn uses_tls(&self, has_tls_config: bool) -> bool {
        match self.security {
            TlsRequirement::Required => true,
            TlsRequirement::Plain => false,
            TlsRequirement::Optional => has_tls_config,
        }
    }

    /// Value of the `:authority` pseudo header.
    pub fn authority(&self) -> &str {
        &self.authority
    }
}

impl fmt::Display for Endpoint {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.text)
    }
}

impl FromStr for Endpoint {
    type Err = Error;

    fn from_str(text: &str) -> Result<Self, Error> {
        let text = list::trim_quotes_and_whitespace(text);
        let refuse = |reason: &str| Error::BadEndpoint {
            endpoint: text.to_owned(),
            reason: reason.to_owned(),
        };
        let (scheme, rest) = split_scheme(text);
        let scheme = scheme.to_ascii_lowercase();
        let security = match &*scheme {
            "https" | "unixs" => TlsRequirement::Required,
            "http" => TlsRequirement::Plain,
            "unix" | "" => TlsRequirement::Optional,
            _ => {
                return Err(refuse(
                    "unknown scheme in the endpoint URL; use http://, https:// or unix:",
                ));
            }
        };
        let new = |destination: Destination| Self {
            text: text.to_owned(),
            authority: destination.authority(),
            destination,
            security,
        };
        if scheme.starts_with("unix") {
            return Ok(new(Destination::Unix(rest.to_owned())));
        }
        let authority = rest.split('/').next().unwrap_or_default();
        // Like official clients, ignore the URL's userinfo.
        let named = authority.rsplit_once('@').filter(|_| !scheme.is_empty());
        let authority = named.map_or(authority, |(_, authority)| authority);
        let authority = Authority::parse(authority).map_err(|reason| refuse(&reason))?;
        let host = authority.host.resolvable();
        // `:2379` means this machine.
        if host.is_empty() && authority.port.is_none() {
            return Err(refuse("the endpoint has no host"));
        }
        let port = match authority.port.as_deref() {
            None => DEFAULT_PORT,
            Some(port) => port
                .parse()
                .map_err(|_| refuse("the endpoint has no port after the colon"))?,
        };
        Ok(new(Destination::Tcp(host.to_owned(), port)))
    }
}

/// Splits off the URL scheme, which is empty when there is none.
fn split_scheme(text: &str) -> (&str, &str) {
    if let Some(parts) = text.split_once("://") {
        return parts;
    }
    let is_unix = |scheme: &str| {
        ["unix", "unixs"]
            .iter()
            .any(|known| scheme.eq_ignore_ascii_case(known))
    };
    let parts = text.split_once(':');
    parts
        .filter(|(scheme, _)| is_unix(scheme))
        .unwrap_or(("", text))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn all_endpoint_forms_parse() {
        let tcp = |host: &str, port| Destination::Tcp(host.to_owned(), port);
        let unix = |text: &str| Destination::Unix(text.to_owned());
        for (text, address) in [
            ("127.0.0.1:2379", tcp("127.0.0.1", 2379)),
            ("node", tcp("node", 2379)),
            (":7", tcp("", 7)),
            ("http://:7", tcp("", 7)),
            ("http://node:1", tcp("node", 1)),
            ("http://node:1/path", tcp("node", 1)),
            ("HTTP://node:1/", tcp("node", 1)),
            ("http://user:word@node:1", tcp("node", 1)),
            ("https://node.example.:1", tcp("node.example.", 1)),
            ("my_etcd_1:1", tcp("my_etcd_1", 1)),
            ("bücher.de:1", tcp("xn--bcher-kva.de", 1)),
            ("[::1]:7", tcp("::1", 7)),
            ("http://[::1]", tcp("::1", 2379)),
            ("[fe80::1%eth0]:7", tcp("fe80::1%eth0", 7)),
            ("http://[fe80::1%25eth0]:7", tcp("fe80::1%eth0", 7)),
            ("unix:a/b.sock", unix("a/b.sock")),
            ("unix:///a/b.sock", unix("/a/b.sock")),
            ("unixs://a/b.sock", unix("a/b.sock")),
            ("https://node:1", tcp("node", 1)),
        ] {
            let endpoint: Endpoint = text.parse().expect(text);
            assert_eq!(*endpoint.destination(), address);
            assert_eq!(endpoint.to_string(), text);
        }
    }

    #[test]
    fn endpoint_scheme_takes_precedence_over_tls_config() {
        for (text, without, with) in [
            ("a:1", false, true),
            ("http://a:1", false, false),
            ("https://a:1", true, true),
            ("unix:a", false, true),
            ("unixs:a", true, true),
        ] {
            let endpoint: Endpoint = text.parse().expect(text);
            let secure = (endpoint.uses_tls(false), endpoint.uses_tls(true));
            assert_eq!(secure, (without, with), "{text}");
        }
    }

    #[test]
    fn quotes_and_whitespace_around_endpoints_are_ignored() {
        for text in ["\"http://node:1\"", " http://node:1\n", "'http://node:1'"] {
            let endpoint: Endpoint = text.parse().expect(text);
            assert_eq!(endpoint.to_string(), "http://node:1");
        }
    }

    #[test]
    fn endpoint_authority_omits_ipv6_zone_and_adds_default_port() {
        for (text, authority, host) in [
            ("node", "node:2379", "node"),
            ("[::1]", "[::1]:2379", "::1"),
            ("[fe80::1%eth0]:7", "[fe80::1]:7", "fe80::1"),
            (":7", "localhost:7", "localhost"),
            ("unix:///a/b.sock", "localhost", "b.sock"),
            ("unixs://10.0.0.1:7", "localhost", "10.0.0.1"),
            ("unixs:node:7", "localhost", "node"),
            ("unixs:///a/node:7", "localhost", "node"),
        ] {
            let endpoint: Endpoint = text.parse().expect(text);
            assert_eq!(
                (
                    endpoint.authority(),
                    endpoint.destination().tls_server_name()
                ),
                (authority, host)
            );
        }
    }

    #[test]
    fn invalid_endpoints_are_rejected_with_a_reason() {
        for (text, reason) in [
            ("", "no host"),
            ("http://", "no host"),
            ("https://", "no host"),
            ("ftp://a", "unknown scheme"),
            ("a:", "no port"),
            ("a:b", "invalid port"),
            ("a:70000", "invalid port"),
            ("::1:2379", "needs brackets"),
            ("http://10.0.0. 2:2379", "invalid character \" \""),
            ("http://${HOST}:2379", "invalid character \"{\""),
            ("$HOST:2379", "invalid character \"$\""),
            ("10.0.0.256:2379", "invalid IPv4 address"),
            ("a:1 b:1", "invalid port"),
            ("a:1;b:1", "invalid port"),
        ] {
            let error = text.parse::<Endpoint>().expect_err(text).to_string();
            assert!(error.contains(reason), "{text}: {error}");
        }
    }
}
