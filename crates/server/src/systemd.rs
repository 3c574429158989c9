//! Notifies systemd when the member is ready.
//!
//! The server spawns no child processes, so `NOTIFY_SOCKET` does not need to be unset.
//!
//! Source: v3.7.1 `server/etcdmain/main.go` (`notifySystemd`); sd_notify(3).

use std::ffi::OsStr;
use std::io;
use std::os::linux::net::SocketAddrExt as _;
use std::os::unix::ffi::OsStrExt as _;
use std::os::unix::net::{SocketAddr, UnixDatagram};

use kvorum_logging::{LogLevel, LogLine};

/// Sends `READY=1` to `NOTIFY_SOCKET`, if it is set.
pub(crate) fn notify_ready() {
    LogLine::info("notifying init daemon").write();
    let socket = std::env::var_os("NOTIFY_SOCKET").unwrap_or_default();
    if socket.as_bytes().starts_with(b"vsock") {
        // A vsock address is meant for a VM's init process to notify its host.
        return LogLine::warn("init daemon not notified: NOTIFY_SOCKET is not a Unix socket")
            .display_field("socket", socket.display())
            .write();
    }
    match send_notification(&socket, b"READY=1\n") {
        Ok(()) => LogLine::info("successfully notified init daemon").write(),
        Err(error) => LogLine::new(LogLevel::Error, "failed to notify systemd for readiness")
            .display_field("error", error)
            .write(),
    }
}

/// A leading `@` denotes an abstract socket address.
fn send_notification(socket: &OsStr, message: &[u8]) -> io::Result<()> {
    let address = match socket.as_bytes() {
        [] => return Ok(()),
        [b'@', name @ ..] => SocketAddr::from_abstract_name(name)?,
        _ => SocketAddr::from_pathname(socket)?,
    };
    UnixDatagram::unbound()?.send_to_addr(message, &address)?;
    Ok(())
}
