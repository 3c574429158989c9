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

/// Keeps megabytes from queueing in the kernel, where a small reply cannot pass them and no budget counts them. Data in
/// flight is not limited.
pub(super) fn limit_unsent_bytes(socket: &impl AsFd) {
    /// Above this many unsent bytes in a client's socket, replies wait in the server.
    const UNSENT_BYTES_MAX: u32 = 256 << 10;
    // The connection works without the option.
    let _ = socket2::SockRef::from(socket).set_tcp_notsent_lowat(UNSENT_BYTES_MAX);
}
