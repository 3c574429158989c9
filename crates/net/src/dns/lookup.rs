//! Queries the configured name servers in order over UDP, and over TCP if the response is truncated.
//!
//! Source: Go 1.26 `net`, `Resolver.lookup` and `Resolver.tryOneName`.

use std::hash::{BuildHasher as _, RandomState};
use std::io;
use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr};
use std::sync::atomic::{AtomicUsize, Ordering};

use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpStream, UdpSocket};
use tokio::time::timeout;

use super::configuration::ResolverConfig;
use super::message::{A, AAAA, DnsError, DnsQuery, is_truncated, parse_ip_address, parse_records};

/// Round-robin counter that picks the first name server for the `rotate` option.
static NEXT_SERVER: AtomicUsize = AtomicUsize::new(0);

/// Returns the DNS records of type `kind`. `read` parses one record, given the response and the offset of its
/// data. Errors name the last server tried.
pub(super) async fn look_up_records<T>(
    configuration: &ResolverConfig,
    name: &str,
    kind: u16,
    read: impl Fn(&[u8], usize) -> Option<T>,
) -> Result<Vec<T>, String> {
    let mut failure = ": no such host".to_owned();
    for fqdn in configuration.candidate_names(name) {
        match look_up_fqdn(configuration, &fqdn, kind, &read).await {
            Ok(records) => return Ok(records),
            // Even after a name server failure, the next candidate name may resolve.
            Err(reason) => failure = reason,
        }
    }
    Err(format!("lookup {name}{failure}"))
}

/// Returns the addresses of the first candidate name that has any, with port 0.
pub(super) async fn look_up_addresses(
    configuration: &ResolverConfig,
    name: &str,
) -> Result<Vec<SocketAddr>, String> {
    let mut failure = ": no such host".to_owned();
    for fqdn in configuration.candidate_names(name) {
        let ask = |kind| look_up_fqdn(configuration, &fqdn, kind, parse_ip_address);
        let results = match configuration.single_request {
            true => (ask(A).await, ask(AAAA).await),
            false => tokio::join!(ask(A), ask(AAAA)),
        };
        match results {
            // The error is about the name as it was given, not about a search domain.
            (Err(reason), Err(_)) if fqdn.len() <= name.len() + 1 => failure = reason,
            (Err(_), Err(_)) => {}
            (v4, v6) => {
                let found = v4.into_iter().chain(v6).flatten();
                return Ok(found.map(|ip| SocketAddr::new(ip, 0)).collect());
            }
        }
    }
    Err(format!("lookup {name}{failure}"))
}

/// The address to bind for reaching `remote`.
pub(super) fn any_local_address(remote: SocketAddr) -> SocketAddr {
    match remote {
        SocketAddr::V4(_) => (Ipv4Addr::UNSPECIFIED, 0).into(),
        SocketAddr::V6(_) => (Ipv6Addr::UNSPECIFIED, 0).into(),
    }
}

async fn look_up_fqdn<T>(
    configuration: &ResolverConfig,
    name: &str,
    kind: u16,
    read: impl Fn(&[u8], usize) -> Option<T>,
) -> Result<Vec<T>, String> {
    let first = match configuration.rotate {
        true => NEXT_SERVER.fetch_add(1, Ordering::Relaxed),
        false => 0,
    };
    let mut failure = ": no such host".to_owned();
    // DNS query IDs must be unpredictable to prevent spoofing.
    let secret = RandomState::new();
    let servers = &configuration.servers;
    for number in 0..servers.len() * configuration.attempts {
        let server = servers[(first + number) % servers.len()];
        let id = secret.hash_one(number) as u16;
        let Some(query) = DnsQuery::new(id, name, kind) else {
            break;
        };
        let lookup_error = match query_server(configuration, server, &query).await {
            Ok(response) => match parse_records(&response, kind, &read) {
                Ok(records) => return Ok(records),
                Err(lookup_error) => lookup_error,
            },
            Err(error) => DnsError::Other(kvorum_go::format_os_error(&error)),
        };
        match lookup_error {
            DnsError::NoSuchHost => return Err(format!(" on {server}: no such host")),
            DnsError::Other(reason) => failure = format!(" on {server}: {reason}"),
        }
    }
    Err(failure)
}

/// Sends a DNS query to one name server. UDP and TCP each get the full timeout.
async fn query_server(
    configuration: &ResolverConfig,
    server: SocketAddr,
    query: &DnsQuery,
) -> io::Result<Vec<u8>> {
    let timed_out = |_| io::Error::new(io::ErrorKind::TimedOut, "i/o timeout");
    if !configuration.tcp_only {
        let response = timeout(configuration.timeout, query_over_udp(server, query)).await;
        let response = response.map_err(timed_out)??;
        if !is_truncated(&response) {
            return Ok(response);
        }
    }
    let response = timeout(configuration.timeout, query_over_tcp(server, query)).await;
    response.map_err(timed_out)?
}

async fn query_over_udp(server: SocketAddr, query: &DnsQuery) -> io::Result<Vec<u8>> {
    let socket = UdpSocket::bind(any_local_address(server)).await?;
    // A connected socket only receives datagrams from this server.
    socket.connect(server).await?;
    socket.send(query.bytes()).await?;
    // Some servers send more than the query advertises, and do not mark it as truncated. This holds any datagram.
    let mut response = vec![0; u16::MAX.into()];
    loop {
        let length = socket.recv(&mut response).await?;
        // Ignore DNS responses that do not match the query: they may be spoofed, and the real response can
        // still arrive.
        if query.is_answered_by(&response[..length]) {
            response.truncate(length);
            return Ok(response);
        }
    }
}

async fn query_over_tcp(server: SocketAddr, query: &DnsQuery) -> io::Result<Vec<u8>> {
    let mut stream = TcpStream::connect(server).await?;
    let bytes = query.bytes();
    let length = (bytes.len() as u16).to_be_bytes();
    stream.write_all(&[&length, bytes].concat()).await?;
    let length = stream.read_u16().await?;
    let mut response = vec![0; length.into()];
    stream.read_exact(&mut response).await?;
    if query.is_answered_by(&response) {
        Ok(response)
    } else {
        Err(io::Error::other("invalid DNS response"))
    }
}

#[cfg(test)]
mod tests;
