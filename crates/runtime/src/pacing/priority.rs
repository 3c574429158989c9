//! CPU priority of background threads.

use tracing::debug;

/// Gives a background thread about a quarter of a CPU when it competes with a normal thread. A higher value
/// would starve it on a busy machine, and delay the resources that it frees.
const NICE_INCREMENT: i32 = 5;

/// Lowers the calling thread's CPU priority, on a best-effort basis. Not for work that a client waits for: on a busy
/// host, it would take three times as long.
pub fn lower_priority() {
    // On Linux niceness belongs to a thread, not to its process.
    if let Err(error) = rustix::process::nice(NICE_INCREMENT) {
        debug!(%error, "cannot lower the priority of a background thread");
    }
}
