//! Runs dashboard reads away from the threads that serve clients.

use kvorum_insight::SerialWorker;
use kvorum_runtime::MemberHandle;
use kvorum_transport::Status;
use serde::de::DeserializeOwned;

use crate::input::parse_json_body;
use crate::viewer::DashboardUserContext;

/// However many dashboard pages are open, a member runs one lookup and one scan at a time.
#[derive(Clone)]
pub(crate) struct ReadWorkers {
    pub(crate) lookups: SerialReadWorker,
    pub(crate) scans: SerialReadWorker,
}

#[derive(Clone, Default)]
pub(crate) struct SerialReadWorker(SerialWorker);

impl ReadWorkers {
    pub(crate) fn new(member: &MemberHandle) -> Self {
        Self {
            lookups: SerialReadWorker::default(),
            scans: SerialReadWorker(member.insight().scans.clone()),
        }
    }
}

impl SerialReadWorker {
    pub(crate) async fn run<Q: Send + 'static, R: Send + 'static>(
        &self,
        read: fn(&DashboardUserContext, &Q) -> Result<R, Status>,
        viewer: &DashboardUserContext,
        query: Q,
    ) -> Result<R, Status> {
        let viewer = viewer.clone();
        let job = self.0.run(move || read(&viewer, &query));
        job.await.ok_or_else(Status::canceled)?
    }

    /// Like [`Self::run`], with the query in a request's JSON body.
    pub(crate) async fn run_json<Q: DeserializeOwned + Send + 'static, R: Send + 'static>(
        &self,
        read: fn(&DashboardUserContext, &Q) -> Result<R, Status>,
        viewer: &DashboardUserContext,
        body: &[u8],
    ) -> Result<R, Status> {
        let query = parse_json_body(body)?;
        self.run(read, viewer, query).await
    }
}
