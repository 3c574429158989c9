//! Why a server does not become ready.

use kvorum_runtime::StopReason;

/// Why a server does not become ready.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum Error {
    /// A flag is unknown, has an invalid value, or contradicts another.
    #[error("invalid settings: {0}")]
    Settings(String),
    /// The member cannot use its data directory, ports or certificates, or cannot join its cluster.
    #[error(transparent)]
    Start(Box<dyn std::error::Error + Send + Sync>),
    /// The member has stopped.
    #[error("the member has stopped: {}", describe(.0))]
    Stopped(StopReason),
}

fn describe(reason: &StopReason) -> &str {
    match reason {
        StopReason::Requested => "it was shut down",
        StopReason::Removed => "it was removed from the cluster",
        StopReason::Fatal(reason) => reason,
    }
}

/// A start has failed because of a certificate, a backup or a restore, and not because of the cluster.
#[derive(Debug, thiserror::Error)]
#[error(transparent)]
pub struct UnusableSetting(anyhow::Error);

pub(crate) fn unusable(error: impl Into<anyhow::Error>) -> UnusableSetting {
    UnusableSetting(error.into())
}
