//! Decides which destinations are dialed directly although a proxy is set.
//!
//! Source: Go 1.26 `golang.org/x/net/http/httpproxy`, `useProxy`.

use std::net::IpAddr;

use ipnet::IpNet;
use kvorum_proto::address::Host;

use super::destination::split_host_port;

/// Whether `host` is this machine, or matches an entry of the comma-separated list `no_proxy`.
pub(super) fn bypasses_proxy(no_proxy: &str, host: &str, port: u16) -> bool {
    let host = host.to_ascii_lowercase();
    let ip = parse_ip(host.split('%').next().unwrap_or_default());
    if host.is_empty() || host == "localhost" || ip.is_some_and(|ip| ip.is_loopback()) {
        return true;
    }
    let matches = |entry: &str| {
        if entry == "*" {
            return true;
        }
        if let Ok(network) = entry.parse::<IpNet>() {
            return ip.is_some_and(|ip| network.contains(&ip));
        }
        let (pattern, only_port) = split_host_port(entry).unwrap_or((entry, ""));
        let host_matches = match ip {
            Some(ip) => parse_ip(pattern) == Some(ip),
            None => is_in_domain(&host, pattern),
        };
        host_matches && (only_port.is_empty() || only_port == port.to_string())
    };
    let entries = no_proxy.to_lowercase();
    entries.split(',').map(str::trim).any(matches)
}

fn parse_ip(text: &str) -> Option<IpAddr> {
    text.parse().ok().map(|ip: IpAddr| ip.to_canonical())
}

/// `example.com` stands for that name and all below it; `.example.com` and `*.example.com` only for those below.
fn is_in_domain(host: &str, pattern: &str) -> bool {
    let parent = pattern.strip_prefix("*.").or(pattern.strip_prefix('.'));
    let Ok(domain) = Host::parse(parent.unwrap_or(pattern)) else {
        return false;
    };
    match host.strip_suffix(domain.resolvable()) {
        Some("") => parent.is_none(),
        Some(labels) => labels.ends_with('.') && !pattern.is_empty(),
        None => false,
    }
}

#[cfg(test)]
mod tests {
    use super::bypasses_proxy;

    #[test]
    fn no_proxy_matches_names_addresses_networks_and_ports() {
        for (no_proxy, direct, proxied) in [
            (
                "",
                "localhost 127.0.0.9 ::1 ::ffff:127.0.0.1",
                "db. 0.0.0.0 a.localhost",
            ),
            ("*", "db 10.0.0.1", ""),
            ("db.test", "db.test DB.test a.db.test", "mydb.test test"),
            (".db.test", "a.db.test", "db.test"),
            ("*.db.test", "a.b.db.test", "db.test"),
            ("*db.test, a b", "", "db.test mydb.test a b"),
            (" X ,,db:2379,other:1", "x db", "other"),
            ("bücher.test", "xn--bcher-kva.test", ""),
            ("10.1.2.3/16,fd00::/8", "10.1.9.9 fd00::1", "10.2.0.1 db"),
            ("10.0.0.1,10.0.0.2:1,0.3", "10.0.0.1", "10.0.0.2 10.0.0.3"),
            (
                "fe80::1,[fd00::2]:2379",
                "fe80::1%eth0 fd00:0::2",
                "fd00::3",
            ),
        ] {
            for (hosts, expected) in [(direct, true), (proxied, false)] {
                for host in hosts.split_whitespace() {
                    let bypasses = bypasses_proxy(no_proxy, host, 2379);
                    assert_eq!(bypasses, expected, "{host} with {no_proxy:?}");
                }
            }
        }
    }
}
