//! Workloads generate requests and validate responses.
//!
//! An invalid response fails the run, because the speed of an incorrect server is meaningless.

mod lease;
mod mixed;
mod put;
mod range;
mod stm;
mod txn;

use anyhow::Result;

pub(crate) use lease::{Grant, KeepAlive};
pub(crate) use mixed::Mixed;
pub(crate) use put::Put;
pub(crate) use range::{List, Page, Range};
pub(crate) use stm::Stm;
pub(crate) use txn::CompareAndPut;

pub(crate) struct Request<'a> {
    /// Index into [`Workload::paths`].
    pub(crate) path: usize,
    /// Passed back to the workload together with the response.
    pub(crate) number: u64,
    pub(crate) message: &'a [u8],
}

/// The state of an operation after a response.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Step {
    Done,
    /// The operation continues with [`Workload::follow`].
    Further,
    /// Like `Continue`, but the operation restarts after a conflict.
    Again,
}

/// The requests of one connection.
pub(crate) trait Workload: Send {
    /// The methods, such as `/etcdserverpb.KV/Put`.
    fn paths(&self) -> &'static [&'static str];

    /// Whether requests are sent on one streaming call instead of as unary calls.
    fn is_stream(&self) -> bool {
        false
    }

    /// Upper bound on the size of a request.
    fn request_bytes_max(&self) -> usize;

    /// The first request of the next operation.
    fn next(&mut self) -> Request<'_>;

    /// Validates the response to request `number`.
    ///
    /// # Errors
    ///
    /// If the response is invalid.
    fn check(&mut self, number: u64, response: &[u8]) -> Result<Step>;

    /// Returns the next request of an unfinished operation.
    fn follow(&mut self, _number: u64) -> Request<'_> {
        self.next()
    }
}
