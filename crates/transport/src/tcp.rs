//! Chooses the TCP options for a port.

use std::io;
use std::os::fd::AsFd;

use kvorum_net::TcpKeepalive;

use super::PortRole;

/// Enables TCP keepalive with the timers for a client or peer port. Accepted connections inherit them from
/// their listener.
///
/// # Errors
/// If the socket is not a TCP socket.
pub(super) fn enable_tcp_keepalive(socket: impl AsFd, side: PortRole) -> io::Result<()> {
    match side {
        PortRole::Client => TcpKeepalive::FROM_CLIENT.enable(socket),
        PortRole::Peer => TcpKeepalive::BETWEEN_PEERS.enable(socket),
    }
}
