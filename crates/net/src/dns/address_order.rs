//! Sorts the addresses of a host, so that the most promising one is dialed first.
//!
//! Source: RFC 6724, section 6. Like Go 1.26 `net/addrselect.go`, it uses rules 1, 2, 5, 6, 8, 10 and, for IPv6, 9.

use std::cmp::Reverse;
use std::net::{IpAddr, SocketAddr, UdpSocket};

use super::lookup::any_local_address;

/// Bits of an IPv6 address that name its network.
const PREFIX_BITS: u32 = 64;

/// Greater is better, and earlier fields weigh more.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Rank {
    has_scope_of_source: bool,
    has_label_of_source: bool,
    precedence: u8,
    scope: Reverse<u8>,
    common_prefix_bits: u32,
}

/// IPv4 addresses must not be in their IPv6 form.
pub(super) fn sort_addresses(addresses: &mut [SocketAddr]) {
    addresses.sort_by_cached_key(|address| Reverse(rank(*address)));
}

/// Returns `None` if there is no route.
fn rank(address: SocketAddr) -> Option<Rank> {
    // Connecting a UDP socket sends nothing, but makes the kernel choose a source.
    let socket = UdpSocket::bind(any_local_address(address)).ok()?;
    socket.connect(address).ok()?;
    let (source, target) = (socket.local_addr().ok()?.ip(), address.ip());
    let (precedence, label) = precedence_and_label(target);
    let common_bits = match (source, target) {
        (IpAddr::V6(one), IpAddr::V6(other)) => (one.to_bits() ^ other.to_bits()).leading_zeros(),
        // With IPv4, this rule would defeat round-robin DNS.
        _ => 0,
    };
    Some(Rank {
        has_scope_of_source: scope(source) == scope(target),
        has_label_of_source: precedence_and_label(source).1 == label,
        precedence,
        scope: Reverse(scope(target)),
        common_prefix_bits: common_bits.min(PREFIX_BITS),
    })
}

/// The default policy table, in section 2.1.
fn precedence_and_label(address: IpAddr) -> (u8, u8) {
    let IpAddr::V6(address) = address else {
        return (35, 4);
    };
    match address.segments() {
        [0, 0, 0, 0, 0, 0, 0, 1] => (50, 0),
        [0, 0, 0, 0, 0, 0, ..] => (1, 3),
        [0x2001, 0, ..] => (5, 5),
        [0x2002, ..] => (30, 2),
        [0x3ffe, ..] => (1, 12),
        [0xfc00..=0xfdff, ..] => (3, 13),
        [0xfec0..=0xfeff, ..] => (1, 11),
        _ => (40, 1),
    }
}

fn scope(address: IpAddr) -> u8 {
    const LINK: u8 = 2;
    const SITE: u8 = 5;
    const GLOBAL: u8 = 14;
    match address {
        IpAddr::V4(it) if it.is_loopback() || it.is_link_local() => LINK,
        IpAddr::V6(it) if it.is_loopback() || it.is_unicast_link_local() => LINK,
        IpAddr::V6(it) if matches!(it.segments(), [0xfec0..=0xfeff, ..]) => SITE,
        _ => GLOBAL,
    }
}
