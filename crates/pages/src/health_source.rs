//! The member status that the HTTP handlers depend on.

use kvorum_member::condition::Condition;
use tokio::sync::oneshot;

/// An alarm as `/health` names it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ActiveAlarm {
    /// The backend quota is used up.
    NoSpace,
    /// Data of this member differs from that of the others.
    Corrupt,
    /// An alarm this version does not know.
    Unknown,
}

impl ActiveAlarm {
    /// The name used in health responses and in `exclude=`.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::NoSpace => "NOSPACE",
            Self::Corrupt => "CORRUPT",
            Self::Unknown => "UNKNOWN",
        }
    }
}

/// The consistency level of a health probe's read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ProbeConsistency {
    /// The read is confirmed by a quorum.
    Linearizable,
    /// The read uses only this member's local state.
    Serializable,
}

/// Receives a probe's result from any thread. Dropping it reports "server stopped".
#[derive(Debug)]
pub struct ProbeResultSender {
    sender: oneshot::Sender<Result<(), String>>,
}

impl ProbeResultSender {
    /// Completes the probe. The error is the failed read's message.
    pub fn send(self, outcome: Result<(), String>) {
        // The HTTP client may have disconnected.
        let _ = self.sender.send(outcome);
    }
}

/// Runs a health check's test read. The error is the message shown in health responses.
pub(crate) async fn run_probe_read(
    source: &dyn HealthSource,
    read: ProbeConsistency,
) -> Result<(), String> {
    run_probe(|done| source.start_probe_read(read, done)).await
}

pub(crate) async fn run_probe(start: impl FnOnce(ProbeResultSender)) -> Result<(), String> {
    let (sender, outcome) = oneshot::channel();
    start(ProbeResultSender { sender });
    outcome
        .await
        .unwrap_or_else(|_| Err("etcdserver: server stopped".to_owned()))
}

/// The member status that the HTTP handlers depend on. No method may block.
pub trait HealthSource: Send + Sync + 'static {
    /// Active alarms of the whole cluster.
    fn alarms(&self) -> Vec<ActiveAlarm>;

    /// The member's condition.
    fn condition(&self) -> Condition;

    /// Reads one key and reports the result to `done`. The member's request timeout applies.
    fn start_probe_read(&self, read: ProbeConsistency, done: ProbeResultSender);

    /// Reports to `done` whether a member that can read should also count as ready. Only `/readyz` asks.
    fn start_readiness_check(&self, done: ProbeResultSender) {
        done.send(Ok(()));
    }

    /// Cluster version such as `3.7.0`; `None` before it is decided.
    fn cluster_version(&self) -> Option<String>;

    /// Storage version such as `3.7.0`; `None` when not set.
    fn storage_version(&self) -> Option<String>;

    /// Sends the state of consensus as a JSON object, for `/debug/vars`. A stopped member drops `reply`.
    fn report_raft_status(&self, reply: oneshot::Sender<String>);
}
