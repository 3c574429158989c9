//! Keeps a port free for a server that has not started yet, or is restarting.

use std::net::{Ipv4Addr, SocketAddr, SocketAddrV4};
use std::os::fd::OwnedFd;

use anyhow::Result;
use rustix::net::{self, AddressFamily, SocketFlags, SocketType};

/// A loopback port that is bound but not listening. Linux gives it to no outgoing connection, yet a server that sets
/// `SO_REUSEADDR`, as etcd and Kvorum do, can listen on it.
pub(crate) struct ReservedPort {
    pub(crate) address: SocketAddr,
    _socket: OwnedFd,
}

impl ReservedPort {
    pub(crate) fn new() -> Result<Self> {
        let socket = net::socket_with(
            AddressFamily::INET,
            SocketType::STREAM,
            SocketFlags::CLOEXEC,
            None,
        )?;
        net::sockopt::set_socket_reuseaddr(&socket, true)?;
        net::bind(&socket, &SocketAddrV4::new(Ipv4Addr::LOCALHOST, 0))?;
        Ok(Self {
            address: net::getsockname(&socket)?.try_into()?,
            _socket: socket,
        })
    }
}

#[cfg(test)]
mod tests {
    use std::net::TcpListener;

    use rustix::io::Errno;

    use super::*;

    // Guards against one member's outgoing connection taking the port of a member that starts later.
    #[test]
    fn reserved_port_is_available_only_to_a_listener_that_reuses_addresses() {
        let port = ReservedPort::new().unwrap();
        let outgoing = net::socket(AddressFamily::INET, SocketType::STREAM, None).unwrap();
        assert_eq!(net::bind(&outgoing, &port.address), Err(Errno::ADDRINUSE));
        TcpListener::bind(port.address).unwrap();
    }
}
