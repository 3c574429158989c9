//! Notifies systemd when the member is ready. Our own unit also learns what it waits for, or why it has failed.
//!
//! A member spawns no child processes, so `NOTIFY_SOCKET` does not need to be unset.
//!
//! Source: v3.7.1 `server/etcdmain/main.go` (`notifySystemd`); sd_notify(3).

use std::ffi::OsStr;
use std::io;
use std::os::linux::net::SocketAddrExt as _;
use std::os::unix::ffi::OsStrExt as _;
use std::os::unix::net::{SocketAddr, UnixDatagram};
use std::sync::{Mutex, PoisonError};
use std::time::Duration;

use kvorum_logging::{LogLevel, LogLine};

/// Where the unit notes the answer of `systemctl is-system-running` before each start.
const BOOT_STATE: &str = "/run/kvorum-boot";
/// How long a boot, and the units that are ordered after ours, wait for the member.
const BOOT_WAIT: Duration = Duration::from_secs(15);

/// What the member waits for, while its start is shown.
static WAIT: Mutex<Option<String>> = Mutex::new(None);

/// Sends the status line that `change` returns. The lock keeps a late line from replacing the empty one.
fn update_status(change: impl FnOnce(&mut Option<String>) -> Option<String>) {
    let mut wait = WAIT.lock().unwrap_or_else(PoisonError::into_inner);
    if let Some(line) = change(&mut wait) {
        notify(&format!("STATUS={line}"));
    }
}

/// Lets `systemctl status` follow the start, and a boot go on without it.
pub(crate) fn report_start() {
    update_status(|wait| Some(wait.insert("starting".to_owned()).clone()));
    kvorum_logging::observe(show_line);
    if std::fs::read(BOOT_STATE).is_ok_and(|it| it.starts_with(b"starting")) {
        // Without this thread, the boot merely waits for the quorum.
        let _ = std::thread::Builder::new().spawn(|| {
            std::thread::sleep(BOOT_WAIT);
            notify("READY=1");
        });
    }
}

/// Sets the status line, unless the start is over.
pub(crate) fn show_wait(text: &str) {
    update_status(|wait| {
        text.clone_into(wait.as_mut()?);
        wait.clone()
    });
}

/// Adds a long step to the status line. The wait stays there, because it may outlast the step.
pub(crate) fn show_progress(step: &str, done: &str) {
    update_status(|wait| Some(format!("{} ({step}: {done})", wait.as_ref()?)));
}

/// Clears the status line, which `etcdutl deploy` waits for. A word such as "serving" would outlast a lost quorum.
pub(crate) fn finish_start() {
    update_status(|wait| wait.take().map(|_| String::new()));
}

/// Says why the service has ended, which its exit status of 0 does not.
pub(crate) fn show_removal() {
    if crate::service::is_service() {
        notify("STATUS=has been removed from the cluster");
    }
}

fn show_line(line: &LogLine) {
    let message = match line.message() {
        // The log has etcd's words for any failed start.
        "discovery failed" => "cannot start",
        other => other,
    };
    let text = || {
        let fields = ["reason", "error", "environment-variable"];
        let detail = fields.iter().find_map(|it| line.field_value(it)?.as_str());
        detail.map_or_else(|| message.to_owned(), |it| format!("{message}: {it}"))
    };
    if line.level() >= LogLevel::Panic || message == "failed to verify flags" {
        notify(&format!("STATUS={}", text()));
    } else if message.contains("waiting ") {
        show_wait(&text());
    }
}

/// A line break in a path or a peer's answer would begin another assignment.
fn notify(assignment: &str) {
    let socket = std::env::var_os("NOTIFY_SOCKET").unwrap_or_default();
    let _ = send_notification(
        &socket,
        assignment.replace(char::is_control, " ").as_bytes(),
    );
}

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
