//! Reads counts of TCP connections from the kernel.

use std::fs;
use std::net::SocketAddr;

use anyhow::{Context, Result, bail};

const STATE_ESTABLISHED: &str = "01";

/// Returns the number of established connections to local IPv4 listeners.
pub(crate) fn established_to(listeners: &[SocketAddr]) -> Result<usize> {
    let listeners: Vec<_> = listeners.iter().map(table_address).collect::<Result<_>>()?;
    let table = fs::read_to_string("/proc/net/tcp").context("cannot read /proc/net/tcp")?;
    // Both ends of a local connection have a line, so only the listener's end counts.
    let is_accepted = |line: &&str| {
        let fields: Vec<_> = line.split_ascii_whitespace().collect();
        matches!(fields[..], [_, local, _, STATE_ESTABLISHED, ..] if listeners.iter().any(|listener| listener == local))
    };
    Ok(table.lines().filter(is_accepted).count())
}

/// Returns the number of connections that all listeners in this network namespace have accepted so far.
///
/// Linux has no such counter per listener. Counting sockets in `TIME_WAIT` would be specific to a port, but misses
/// connections that end with a reset, as is common with TLS.
pub(crate) fn accepted_total() -> Result<u64> {
    let text = fs::read_to_string("/proc/net/snmp").context("cannot read /proc/net/snmp")?;
    parse_passive_opens(&text).context("cannot find PassiveOpens in /proc/net/snmp")
}

/// Each protocol has a line of names, followed by a line of values.
fn parse_passive_opens(text: &str) -> Option<u64> {
    let mut lines = text.lines().filter_map(|line| line.strip_prefix("Tcp:"));
    let names = lines.next()?.split_ascii_whitespace();
    let values = lines.next()?.split_ascii_whitespace();
    let (_, value) = names
        .zip(values)
        .find(|(name, _)| *name == "PassiveOpens")?;
    value.parse().ok()
}

/// Spells an address as `/proc/net/tcp` does.
fn table_address(address: &SocketAddr) -> Result<String> {
    let SocketAddr::V4(address) = address else {
        bail!("cannot count the connections to {address}: only IPv4 is supported");
    };
    let host = u32::from_ne_bytes(address.ip().octets());
    Ok(format!("{host:08X}:{:04X}", address.port()))
}

#[cfg(test)]
mod tests {
    use std::net::{TcpListener, TcpStream};
    use std::time::Duration;

    use super::accepted_total;

    // Guards against a benchmark that overlooks a new TLS connection for each request.
    #[test]
    fn connections_that_were_reset_count_as_accepted() {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let before = accepted_total().unwrap();
        for _ in 0..20 {
            let client = TcpStream::connect(listener.local_addr().unwrap()).unwrap();
            let _accepted = listener.accept().unwrap();
            rustix::net::sockopt::set_socket_linger(&client, Some(Duration::ZERO)).unwrap();
            drop(client);
        }
        assert!(accepted_total().unwrap() >= before + 20);
    }
}
