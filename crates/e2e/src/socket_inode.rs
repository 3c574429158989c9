//! Finds the inode of a TCP socket of any process, with one request to the kernel; see `sock_diag(7)`.
//!
//! Reading `/proc/net/tcp` instead takes longer with every connection on the machine, up to seconds.

use std::net::SocketAddr;

use rustix::net::{AddressFamily, SocketFlags, SocketType, netlink, socket_with};

const REQUEST_BYTES: u32 = 72;
const SOCK_DIAG_BY_FAMILY: [u8; 2] = 20_u16.to_ne_bytes();
const NLM_F_REQUEST: [u8; 2] = 1_u16.to_ne_bytes();
/// The `sock_diag` request fields that select any TCP socket: `AF_INET`, `IPPROTO_TCP`, no extensions,
/// padding, and all states.
const ANY_TCP_SOCKET: [u8; 8] = [2, 6, 0, 0, 0xff, 0xff, 0xff, 0xff];
/// The position of `idiag_inode` in the reply.
const INODE: std::ops::Range<usize> = 84..88;

/// Returns the inode of the IPv4 socket that connects `local` to `remote`, or `None` if its owner has closed it.
pub(crate) fn find_inode(local: SocketAddr, remote: SocketAddr) -> Option<u32> {
    let (SocketAddr::V4(local), SocketAddr::V4(remote)) = (local, remote) else {
        return None;
    };
    let request = [
        &REQUEST_BYTES.to_ne_bytes()[..],
        &SOCK_DIAG_BY_FAMILY,
        &NLM_F_REQUEST,
        &[0; 8], // Sequence number and sender.
        &ANY_TCP_SOCKET,
        &local.port().to_be_bytes(),
        &remote.port().to_be_bytes(),
        &local.ip().octets(),
        &[0; 12], // Addresses are as wide as those of IPv6.
        &remote.ip().octets(),
        &[0; 12],
        &[0; 4],    // Any interface.
        &[0xff; 8], // No cookie.
    ];
    let kernel = socket_with(
        AddressFamily::NETLINK,
        SocketType::DGRAM,
        SocketFlags::CLOEXEC,
        Some(netlink::SOCK_DIAG),
    );
    let kernel = kernel.expect("cannot open a sock_diag netlink socket");
    rustix::io::write(&kernel, &request.concat()).expect("failed to send sock_diag request");
    let mut reply = [0; INODE.end];
    rustix::io::read(&kernel, &mut reply).expect("failed to read sock_diag reply");
    let inode = u32::from_ne_bytes(reply[INODE].try_into().ok()?);
    (reply[4..6] == SOCK_DIAG_BY_FAMILY && inode != 0).then_some(inode)
}
