//! The resolver's configuration: `/etc/resolv.conf`, read as Go reads it.
//!
//! Source: Go 1.26 `net`, `dnsReadConfig` and `dnsConfig.nameList`; resolv.conf(5). No line makes the file invalid.

use std::net::{IpAddr, SocketAddr, SocketAddrV6};
use std::os::unix::net::UnixDatagram;
use std::time::Duration;

use rustix::net::netdevice::name_to_index;

const RESOLV_CONF: &str = "/etc/resolv.conf";
const HOSTNAME_FILE: &str = "/proc/sys/kernel/hostname";
const DNS_PORT: u16 = 53;
/// Maximum number of name servers. Additional ones are ignored, as in other resolvers.
const SERVERS_MAX: usize = 3;
const NDOTS_MAX: usize = 15;
/// Maximum length of a DNS name, including the trailing dot.
const NAME_BYTES_MAX: usize = 254;

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct ResolverConfig {
    /// The name servers to query. Never empty.
    pub(super) servers: Vec<SocketAddr>,
    /// Search domains, without trailing dots.
    pub(super) search: Vec<String>,
    /// Names with at least this many dots are tried as absolute names first.
    pub(super) ndots: usize,
    /// Timeout per DNS query.
    pub(super) timeout: Duration,
    /// Query attempts per name server, at least 1.
    pub(super) attempts: usize,
    /// Whether to pick the first name server round-robin.
    pub(super) rotate: bool,
    pub(super) tcp_only: bool,
    /// Whether to ask for IPv6 addresses only after the response about IPv4.
    pub(super) single_request: bool,
}

impl ResolverConfig {
    /// Reads `/etc/resolv.conf`. Falls back to a name server on localhost if the file is missing.
    pub(super) fn from_system() -> Self {
        Self::parse(&read_text(RESOLV_CONF), read_text(HOSTNAME_FILE).trim())
    }

    /// Parses the text of `resolv.conf`. The domain of `host`, the local host name, is the default search
    /// list.
    pub(super) fn parse(text: &str, host: &str) -> Self {
        let mut this = Self {
            servers: Vec::new(),
            search: Vec::new(),
            ndots: 1,
            timeout: Duration::from_secs(5),
            attempts: 2,
            rotate: false,
            tcp_only: false,
            single_request: false,
        };
        for line in text.lines().filter(|line| !line.starts_with([';', '#'])) {
            let mut words = line.split_ascii_whitespace();
            match words.next() {
                Some("nameserver") if this.servers.len() < SERVERS_MAX => {
                    this.servers
                        .extend(words.next().and_then(|it| parse_address(it, DNS_PORT)));
                }
                // The last `domain` or `search` line wins.
                Some("domain") => {
                    if let Some(domain) = words.next() {
                        // Unlike `search .`, `domain .` also turns off the default.
                        this.search = vec![domain.strip_suffix('.').unwrap_or(domain).to_owned()];
                    }
                }
                Some("search") => this.search = normalize_domains(words),
                Some("options") => words.for_each(|word| this.set_option(word)),
                _ => {}
            }
        }
        if this.servers.is_empty() {
            let local: [IpAddr; 2] = [[127, 0, 0, 1].into(), [0, 0, 0, 0, 0, 0, 0, 1].into()];
            this.servers = local.map(|it| SocketAddr::new(it, DNS_PORT)).to_vec();
        }
        if this.search.is_empty() {
            this.search = normalize_domains(host.split_once('.').map(|(_, domain)| domain));
        }
        this
    }

    fn set_option(&mut self, word: &str) {
        match word.split_once(':') {
            Some(("ndots", value)) => self.ndots = parse_leading_digits(value).min(NDOTS_MAX),
            Some(("timeout", value)) => {
                self.timeout = Duration::from_secs(parse_leading_digits(value).max(1) as u64);
            }
            Some(("attempts", value)) => self.attempts = parse_leading_digits(value).max(1),
            None if word == "rotate" => self.rotate = true,
            None if matches!(word, "use-vc" | "usevc" | "tcp") => self.tcp_only = true,
            None if matches!(word, "single-request" | "single-request-reopen") => {
                self.single_request = true;
            }
            _ => {}
        }
    }

    /// Returns the fully qualified names to query for `name`, in order.
    pub(super) fn candidate_names(&self, name: &str) -> Vec<String> {
        let mut names = Vec::new();
        if !is_domain_name(name) {
            return names;
        }
        if name.ends_with('.') {
            names.push(name.to_owned());
        } else {
            let search_list = self.search.iter();
            names.extend(search_list.map(|domain| format!("{name}.{domain}.")));
            let has_dots = name.matches('.').count() >= self.ndots;
            let index = if has_dots { 0 } else { names.len() };
            names.insert(index, format!("{name}."));
        }
        // `.onion` names must not leak to DNS (RFC 7686).
        names.retain(|name| {
            name.len() <= NAME_BYTES_MAX && !name.to_ascii_lowercase().ends_with(".onion.")
        });
        names
    }
}

/// A missing file counts as empty, and a comment in another encoding does no harm.
pub(super) fn read_text(path: &str) -> String {
    String::from_utf8_lossy(&std::fs::read(path).unwrap_or_default()).into_owned()
}

/// Parses an IP address. A link-local one includes its interface: `fe80::1%eth0`.
pub(super) fn parse_address(word: &str, port: u16) -> Option<SocketAddr> {
    let Some((address, zone)) = word.split_once('%').filter(|(_, zone)| !zone.is_empty()) else {
        return Some((word.parse::<IpAddr>().ok()?.to_canonical(), port).into());
    };
    let interface = || name_to_index(UnixDatagram::unbound().ok()?, zone).ok();
    let scope = zone.parse().ok().or_else(interface).unwrap_or_default();
    Some(SocketAddrV6::new(address.parse().ok()?, port, 0, scope).into())
}

/// Digits alone are a mistyped address.
fn is_domain_name(name: &str) -> bool {
    let is_allowed = |it: u8| it.is_ascii_alphanumeric() || b"-_".contains(&it);
    let is_label = |it: &str| it.bytes().all(is_allowed) && it.trim_matches('-') == it;
    name.split('.').all(is_label) && name.contains(|it: char| !it.is_ascii_digit() && it != '.')
}

/// Parses the number at the start of `text`. Returns 0 if there is none, like Go.
fn parse_leading_digits(text: &str) -> usize {
    let end = text.find(|letter: char| !letter.is_ascii_digit());
    let digits = &text[..end.unwrap_or(text.len())];
    match digits.parse::<u32>() {
        Ok(number) => number as usize,
        Err(_) if digits.is_empty() => 0,
        Err(_) => u32::MAX as usize,
    }
}

fn normalize_domains<'a>(words: impl IntoIterator<Item = &'a str>) -> Vec<String> {
    let bare = words
        .into_iter()
        .map(|word| word.strip_suffix('.').unwrap_or(word));
    bare.filter(|it| !it.is_empty())
        .map(str::to_owned)
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse_addresses(texts: &[&str]) -> Vec<SocketAddr> {
        let parse = |text: &&str| text.parse().expect("valid address");
        texts.iter().map(parse).collect()
    }

    #[test]
    fn empty_resolv_conf_uses_defaults() {
        let read = ResolverConfig::parse("", "db-0.example.com");
        let expected = ResolverConfig {
            servers: parse_addresses(&["127.0.0.1:53", "[::1]:53"]),
            search: vec!["example.com".to_owned()],
            ndots: 1,
            timeout: Duration::from_secs(5),
            attempts: 2,
            rotate: false,
            tcp_only: false,
            single_request: false,
        };
        assert_eq!(read, expected);
        assert!(ResolverConfig::parse("", "db-0").search.is_empty());
        assert!(ResolverConfig::parse("", "db-0.").search.is_empty());
    }

    #[test]
    fn unusual_resolv_conf_lines_parse_as_in_go() {
        let text = "# nameserver 10.9.9.9\n;search nobody\n\n  nameserver\t10.0.0.1  # the first\r\n\
            nameserver fe80::1%7\nnameserver ?\nnameserver\nbogus words\n\
            search first.example\ndomain one.example two.example\nsearch\t. b.example.  c.example\n\
            options  ndots:99 timeout:0 attempts:3x\noptions rotate use-vc single-request edns0 ndots\n\
            nameserver 2001:db8::1\nnameserver 10.0.0.4\n";
        let expected = ResolverConfig {
            servers: parse_addresses(&["10.0.0.1:53", "[fe80::1%7]:53", "[2001:db8::1]:53"]),
            search: vec!["b.example".to_owned(), "c.example".to_owned()],
            ndots: 15,
            timeout: Duration::from_secs(1),
            attempts: 3,
            rotate: true,
            tcp_only: true,
            single_request: true,
        };
        assert_eq!(ResolverConfig::parse(text, "host.elsewhere"), expected);
        let text = "search a\ndomain b\noptions ndots:-3 attempts:99999999999";
        let read = ResolverConfig::parse(text, "");
        assert_eq!((read.search, read.ndots), (vec!["b".to_owned()], 0));
        assert_eq!(read.attempts, u32::MAX as usize);
    }

    #[test]
    fn relative_names_try_search_domains_in_order() {
        let text = "search default.svc.cluster.local svc.cluster.local\noptions ndots:5";
        let kubernetes = ResolverConfig::parse(text, "");
        assert_eq!(
            kubernetes.candidate_names("_etcd-server._tcp.etcd"),
            [
                "_etcd-server._tcp.etcd.default.svc.cluster.local.",
                "_etcd-server._tcp.etcd.svc.cluster.local.",
                "_etcd-server._tcp.etcd."
            ]
        );
        let whole = "_etcd-server._tcp.etcd.default.svc";
        assert_eq!(
            kubernetes.candidate_names(whole)[0],
            format!("{whole}.default.svc.cluster.local.")
        );
        let whole = "_etcd-server._tcp.etcd.default.svc.cluster.local";
        assert_eq!(kubernetes.candidate_names(whole)[0], format!("{whole}."));
        assert_eq!(kubernetes.candidate_names(whole).len(), 3);
        assert_eq!(kubernetes.candidate_names("a.b."), ["a.b."]);
        assert!(kubernetes.candidate_names("a.onion.").is_empty());
        assert_eq!(kubernetes.candidate_names(&"a.".repeat(119)).len(), 1);
        assert_eq!(
            kubernetes
                .candidate_names(&format!("{}a", "a.".repeat(119)))
                .len(),
            1
        );
    }
}
