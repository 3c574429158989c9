//! Connects to the first address of a host that accepts.
//!
//! Source: Go 1.26 `net/dial.go`, `dialParallel` and `dialSerial`; `net/tcpsock_posix.go`.

use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::time::Duration;

use rustix::io::Errno;
use rustix::net::sockopt;
use tokio::net::{TcpSocket, TcpStream};
use tokio::time::{Instant, timeout_at};

use super::error::{dial_error, system_call_error, timed_out, with_prefix};
use crate::TcpKeepalive;
use crate::race::first_success;

/// How long the IP version of the first address is tried alone.
const FAMILY_HEAD_START: Duration = Duration::from_millis(300);
/// Bounds for an address's share of the time, after which the next address of its family is tried.
const ADDRESS_HEAD_START_MIN: Duration = Duration::from_millis(100);
const ADDRESS_HEAD_START_MAX: Duration = Duration::from_secs(2);

/// If all addresses fail, the error is that of the first.
pub(super) async fn connect(
    addresses: &[SocketAddr],
    source: Option<IpAddr>,
    keepalive: TcpKeepalive,
    deadline: Instant,
) -> io::Result<TcpStream> {
    let source = source.map(|ip| ip.to_canonical());
    let source = source.filter(|ip| !ip.is_unspecified());
    let mut addresses = addresses.to_vec();
    // `[::]` means this machine, which may listen there without having an IPv6 address.
    if let [only] = addresses[..]
        && only.ip() == Ipv6Addr::UNSPECIFIED
    {
        addresses.push((Ipv4Addr::UNSPECIFIED, only.port()).into());
    }
    addresses.retain(|address| source.is_none_or(|ip| ip.is_ipv4() == address.is_ipv4()));
    let Some(first) = addresses.first() else {
        let hint = source.map(|ip| format!("address {}: ", SocketAddr::new(ip, 0)));
        let hint = hint.unwrap_or_default();
        let text = format!("dial tcp: {hint}no suitable address found");
        return Err(dial_error(io::ErrorKind::Other, text));
    };
    let (preferred, others): (Vec<_>, Vec<_>) = addresses
        .iter()
        .partition(|address| address.is_ipv4() == first.is_ipv4());
    let families = [preferred, others].into_iter().filter(|it| !it.is_empty());
    let attempts = families.map(|family| connect_family(family, source, keepalive, deadline));
    let connected = first_success(attempts.collect(), FAMILY_HEAD_START).await;
    connected.map_err(|mut errors| errors.swap_remove(0))
}

/// `addresses` must not be empty.
async fn connect_family(
    addresses: Vec<SocketAddr>,
    source: Option<IpAddr>,
    keepalive: TcpKeepalive,
    deadline: Instant,
) -> io::Result<TcpStream> {
    // Go gives up on an address after its share, and so grants each at least 2 s: all of a member's dial timeout.
    // An attempt that keeps running needs no such minimum.
    let share = deadline.duration_since(Instant::now()) / addresses.len() as u32;
    let head_start = share.clamp(ADDRESS_HEAD_START_MIN, ADDRESS_HEAD_START_MAX);
    let attempts = addresses.into_iter().map(|address| async move {
        let step = match source {
            Some(ip) => format!("dial tcp {}->{address}", SocketAddr::new(ip, 0)),
            None => format!("dial tcp {address}"),
        };
        let connected = timeout_at(deadline, connect_address(address, source, keepalive)).await;
        let connected = connected.map_err(|_| timed_out(&step))?;
        connected.map_err(|error| with_prefix(&step, &error))
    });
    let connected = first_success(attempts.collect(), head_start).await;
    connected.map_err(|mut errors| errors.swap_remove(0))
}

async fn connect_address(
    address: SocketAddr,
    source: Option<IpAddr>,
    keepalive: TcpKeepalive,
) -> io::Result<TcpStream> {
    let failed = |call| move |error| system_call_error(call, &error);
    let socket = match address {
        SocketAddr::V4(_) => TcpSocket::new_v4(),
        SocketAddr::V6(_) => TcpSocket::new_v6(),
    };
    let socket = socket.map_err(failed("socket"))?;
    if let Some(ip) = source {
        socket.bind((ip, 0).into()).map_err(failed("bind"))?;
    }
    let connected = socket.connect(address).await;
    let stream = connected
        .and_then(refuse_self_connection)
        .map_err(failed("connect"))?;
    stream.set_nodelay(true).map_err(failed("setsockopt"))?;
    keepalive.enable(&stream).map_err(failed("setsockopt"))?;
    Ok(stream)
}

/// If nothing listens on a local port, the kernel may pick that very port as the source, and the socket connects
/// to itself. It would echo our requests, and keep the server from binding its port.
pub(super) fn refuse_self_connection(stream: TcpStream) -> io::Result<TcpStream> {
    // A connection that is already reset has no peer address. Its first read reports that.
    if stream.peer_addr().ok() != Some(stream.local_addr()?) {
        return Ok(stream);
    }
    // A reset frees the port at once.
    sockopt::set_socket_linger(&stream, Some(Duration::ZERO))?;
    Err(Errno::CONNREFUSED.into())
}
