//! TCP keepalive settings. Without them, a connection to a dead host stays open for hours.

use std::io;
use std::os::fd::AsFd;
use std::time::Duration;

use rustix::net::sockopt;

use super::PortRole;

/// Idle time before the first TCP keepalive probe. Probes also keep NAT mappings alive.
/// Source: etcd v3.7.1 `client/pkg/transport/keepalive_listener.go`.
const CLIENT_KEEPALIVE_IDLE: Duration = Duration::from_secs(30);

/// Interval between TCP keepalive probes, and the number of unanswered probes that closes the connection.
/// Source: Go 1.26 `net/tcpsock.go`, `KeepAliveConfig`.
const CLIENT_KEEPALIVE_INTERVAL: Duration = Duration::from_secs(15);
const CLIENT_KEEPALIVE_PROBES: u32 = 9;

/// TCP keepalive idle time and probe interval, for incoming and outgoing peer connections.
const PEER_KEEPALIVE_INTERVAL: Duration = Duration::from_secs(3);

/// How long a peer's host may take to acknowledge data or probes.
const PEER_USER_TIMEOUT_MILLIS: u32 = 10_000;

/// Enables TCP keepalive with the timers for a client or peer port. Accepted connections inherit them from
/// their listener.
///
/// # Errors
/// If the socket is not a TCP socket.
pub fn enable_tcp_keepalive(socket: impl AsFd, side: PortRole) -> io::Result<()> {
    match side {
        PortRole::Client => {
            sockopt::set_tcp_keepidle(&socket, CLIENT_KEEPALIVE_IDLE)?;
            sockopt::set_tcp_keepintvl(&socket, CLIENT_KEEPALIVE_INTERVAL)?;
            sockopt::set_tcp_keepcnt(&socket, CLIENT_KEEPALIVE_PROBES)?;
        }
        PortRole::Peer => {
            sockopt::set_tcp_keepidle(&socket, PEER_KEEPALIVE_INTERVAL)?;
            sockopt::set_tcp_keepintvl(&socket, PEER_KEEPALIVE_INTERVAL)?;
            // `TCP_USER_TIMEOUT` is not set for clients, because it would also disconnect one that stops
            // reading for this long.
            sockopt::set_tcp_user_timeout(&socket, PEER_USER_TIMEOUT_MILLIS)?;
        }
    }
    sockopt::set_socket_keepalive(&socket, true)?;
    Ok(())
}
