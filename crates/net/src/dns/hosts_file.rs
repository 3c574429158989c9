//! Searches `/etc/hosts`. Every matching line counts, and no line makes the file invalid.
//!
//! Source: Go 1.26 `net/hosts.go`. Unlike Go, it also ignores the trailing dot of a name with one label.

use std::net::{IpAddr, SocketAddr};

use super::configuration::parse_address;

pub(super) const HOSTS_FILE: &str = "/etc/hosts";

pub(super) fn addresses_in_hosts_file(hosts: &str, name: &str) -> Vec<SocketAddr> {
    let entries = entries(hosts).filter(|(_, own)| own.eq_ignore_ascii_case(without_dot(name)));
    entries
        .filter_map(|(address, _)| parse_address(address, 0))
        .collect()
}

pub(super) fn names_in_hosts_file(hosts: &str, address: IpAddr) -> Vec<String> {
    let entries = entries(hosts).filter(|(own, _)| own.parse() == Ok(address));
    entries.map(|(_, name)| name.to_owned()).collect()
}

/// Returns each name after its address.
fn entries(hosts: &str) -> impl Iterator<Item = (&str, &str)> {
    let lines = hosts.lines().filter_map(|line| {
        let mut words = line.split('#').next()?.split_ascii_whitespace();
        let address = words.next()?;
        Some(words.map(move |name| (address, without_dot(name))))
    });
    lines.flatten()
}

fn without_dot(name: &str) -> &str {
    name.strip_suffix('.').unwrap_or(name)
}
