//! The outcomes of a request other than a response.

use std::fmt;

use crate::request_error::RequestError;
use crate::stop::FatalError;

/// Why applying a log entry produced no response.
#[derive(Debug)]
pub(super) enum NoResponse {
    /// The request failed, identically on every member.
    Rejected(RequestError),
    /// The entry cannot be applied and the process must stop.
    Fatal(FatalError),
    /// The response is sent later.
    Deferred,
}

impl NoResponse {
    pub(super) fn fatal(reason: &dyn fmt::Display) -> Self {
        Self::Fatal(reason.to_string().into())
    }
}

impl From<RequestError> for NoResponse {
    fn from(error: RequestError) -> Self {
        match error {
            // Disk corruption is local, so treating it as a result would make members diverge.
            RequestError::Damaged(damage) => Self::Fatal(damage.into()),
            error => Self::Rejected(error),
        }
    }
}
