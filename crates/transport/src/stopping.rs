//! The signal that the server is stopping.

use tokio::sync::watch;

/// Waits until the server stops.
pub(super) async fn wait_for_stop_signal(stop: &mut watch::Receiver<bool>) {
    // Waiting for the stop signal fails if the server was dropped, which also counts as stopped.
    let _ = stop.wait_for(|stop| *stop).await;
}
