//! Binds TCP ports by the rules of Go's `net.Listen`.
//!
//! Source: Go 1.26 `net/ipsock_posix.go`, `favoriteAddrFamily`; `net/sockopt_linux.go`.

use std::io;
use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr};

use rustix::net::sockopt;
use tokio::net::{TcpListener, TcpSocket};

use crate::dns::resolve_address;

/// Length of the listen backlog. The kernel caps it at `net.core.somaxconn`, the value that Go uses.
const BACKLOG: u32 = 4096;

/// Listens on `host:port`. An empty host, `0.0.0.0` and `[::]` all serve both IP versions, or IPv4 on a machine
/// without IPv6. A name stands for its first IPv4 address, if it has one.
///
/// # Errors
/// Name resolution or binding fails.
pub async fn listen(address: &str, reuse_port: bool) -> io::Result<TcpListener> {
    let wildcard = if address.starts_with(':') {
        "0.0.0.0"
    } else {
        ""
    };
    let resolved = resolve_address(&format!("{wildcard}{address}")).await;
    let chosen = resolved.map_err(io::Error::other)?;
    widen_wildcard(chosen, |address| bind_and_listen(address, reuse_port))
}

fn widen_wildcard<T>(
    address: SocketAddr,
    bind: impl Fn(SocketAddr) -> io::Result<T>,
) -> io::Result<T> {
    if !address.ip().to_canonical().is_unspecified() {
        return bind(address);
    }
    match bind((Ipv6Addr::UNSPECIFIED, address.port()).into()) {
        // The error for a missing IPv6 stack varies between kernels and sandboxes.
        Err(error) if error.kind() != io::ErrorKind::AddrInUse => {
            bind((Ipv4Addr::UNSPECIFIED, address.port()).into())
        }
        bound => bound,
    }
}

fn bind_and_listen(address: SocketAddr, reuse_port: bool) -> io::Result<TcpListener> {
    let socket = if address.is_ipv4() {
        TcpSocket::new_v4()?
    } else {
        let socket = TcpSocket::new_v6()?;
        // The default comes from `net.ipv6.bindv6only`, and would shut out IPv4 clients.
        sockopt::set_ipv6_v6only(&socket, false)?;
        socket
    };
    // A restart must not wait for old connections to time out.
    socket.set_reuseaddr(true)?;
    if reuse_port {
        socket.set_reuseport(true)?;
    }
    socket.bind(address)?;
    socket.listen(BACKLOG)
}

#[cfg(test)]
mod tests {
    use rustix::io::Errno;

    use super::*;

    #[test]
    fn wildcards_fall_back_to_ipv4_only_if_ipv6_is_missing() {
        for (address, ipv6_error, bound) in [
            ("0.0.0.0:1", None, Some("[::]:1")),
            ("[::]:1", None, Some("[::]:1")),
            ("0.0.0.0:1", Some(Errno::AFNOSUPPORT), Some("0.0.0.0:1")),
            ("[::]:1", Some(Errno::AFNOSUPPORT), Some("0.0.0.0:1")),
            ("0.0.0.0:1", Some(Errno::ADDRINUSE), None),
            ("[::1]:1", Some(Errno::AFNOSUPPORT), None),
        ] {
            let bind = |address: SocketAddr| match ipv6_error {
                Some(error) if address.is_ipv6() => Err(error.into()),
                _ => Ok(address.to_string()),
            };
            let result = widen_wildcard(address.parse().expect("valid address"), bind);
            assert_eq!(result.ok().as_deref(), bound, "{address} {ipv6_error:?}");
        }
    }
}
