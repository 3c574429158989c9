//! Runs dashboard reads away from the threads that serve clients.

use std::sync::Arc;
use std::time::Duration;

use kvorum_transport::Status;
use tokio::sync::Mutex;

use crate::viewer::DashboardUserContext;

/// A dashboard key scan returns after this time and says where to continue.
pub(super) const SCAN_STEP: Duration = Duration::from_millis(100);

/// However many dashboard pages are open, a member runs one lookup and one scan at a time.
#[derive(Clone, Default)]
pub(crate) struct ReadWorkers {
    pub(crate) lookups: SerialReadWorker,
    pub(crate) scans: SerialReadWorker,
}

#[derive(Clone, Default)]
pub(crate) struct SerialReadWorker(Arc<Mutex<()>>);

impl SerialReadWorker {
    pub(crate) async fn run<Q: Send + 'static, R: Send + 'static>(
        &self,
        read: fn(&DashboardUserContext, &Q) -> Result<R, Status>,
        viewer: &DashboardUserContext,
        query: Q,
    ) -> Result<R, Status> {
        let guard = Arc::clone(&self.0).lock_owned().await;
        let viewer = viewer.clone();
        let task = tokio::task::spawn_blocking(move || {
            // The worker's lock is held here, because the read goes on if the browser disconnects.
            let _guard = guard;
            read(&viewer, &query)
        });
        task.await.map_err(|_| Status::canceled())?
    }
}
