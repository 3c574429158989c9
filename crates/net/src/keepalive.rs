//! TCP keepalive. Without it, a connection to a dead host stays open for hours, and NAT mappings expire.

use std::io;
use std::os::fd::AsFd;
use std::time::Duration;

use rustix::net::sockopt;

/// Unanswered probes that close a connection. Source: Go 1.26 `net/tcpsock.go`, `KeepAliveConfig`.
const KEEPALIVE_PROBES: u32 = 9;

/// The keepalive timers for one kind of connection.
#[derive(Clone, Copy, Debug)]
pub struct TcpKeepalive {
    /// Idle time before the first probe.
    idle: Duration,
    interval: Duration,
    /// How long the other host may take to acknowledge data or probes.
    user_timeout_millis: Option<u32>,
}

impl TcpKeepalive {
    /// For connections that a client opens. Source: Go 1.26 `net/dial.go`, the defaults of official clients.
    pub const TO_SERVER: Self = Self {
        idle: Duration::from_secs(15),
        interval: Duration::from_secs(15),
        user_timeout_millis: None,
    };

    /// For client ports. Source: etcd v3.7.1 `client/pkg/transport/keepalive_listener.go`.
    pub const FROM_CLIENT: Self = Self {
        idle: Duration::from_secs(30),
        interval: Duration::from_secs(15),
        // The timeout would also disconnect a client that stops reading for that long.
        user_timeout_millis: None,
    };

    /// For incoming and outgoing peer connections.
    pub const BETWEEN_PEERS: Self = Self {
        idle: Duration::from_secs(3),
        interval: Duration::from_secs(3),
        user_timeout_millis: Some(10_000),
    };

    /// Enables keepalive on a socket. Accepted connections inherit the timers from their listener.
    ///
    /// # Errors
    /// If the socket is not a TCP socket.
    pub fn enable(self, socket: impl AsFd) -> io::Result<()> {
        sockopt::set_tcp_keepidle(&socket, self.idle)?;
        sockopt::set_tcp_keepintvl(&socket, self.interval)?;
        match self.user_timeout_millis {
            Some(millis) => sockopt::set_tcp_user_timeout(&socket, millis)?,
            None => sockopt::set_tcp_keepcnt(&socket, KEEPALIVE_PROBES)?,
        }
        Ok(sockopt::set_socket_keepalive(&socket, true)?)
    }
}
