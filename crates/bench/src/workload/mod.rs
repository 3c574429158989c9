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

pub(crate) use lease::{KeepAliveWorkload, LeaseGrantWorkload};
pub(crate) use mixed::MixedWorkload;
pub(crate) use put::PutWorkload;
pub(crate) use range::{ListWorkload, PaginatedListWorkload, PointReadWorkload};
pub(crate) use stm::StmWorkload;
pub(crate) use txn::CompareAndPutWorkload;

pub(crate) struct EncodedRequest<'a> {
    /// Index into [`BenchWorkload::method_paths`].
    pub(crate) path: usize,
    /// The request's number, which is passed back to the workload with the response.
    pub(crate) number: u64,
    pub(crate) message: &'a [u8],
}

/// The state of an operation after a response.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum OperationProgress {
    Done,
    /// The operation continues with [`BenchWorkload::follow_up_request`].
    Continue,
    /// Like `Continue`, but the operation restarts after a conflict.
    Retry,
}

/// Generates the requests of one connection and validates their responses.
pub(crate) trait BenchWorkload: Send {
    /// The methods, such as `/etcdserverpb.KV/Put`.
    fn method_paths(&self) -> &'static [&'static str];

    /// Whether requests are sent on one streaming call instead of as unary calls.
    fn is_stream(&self) -> bool {
        false
    }

    /// Upper bound on the size of a request.
    fn request_bytes_max(&self) -> usize;

    /// The first request of the next operation.
    fn next_request(&mut self) -> EncodedRequest<'_>;

    /// Validates the response to request `number`.
    ///
    /// # Errors
    ///
    /// If the response is invalid.
    fn check_response(&mut self, number: u64, response: &[u8]) -> Result<OperationProgress>;

    /// Returns the next request of an unfinished operation.
    fn follow_up_request(&mut self, _number: u64) -> EncodedRequest<'_> {
        self.next_request()
    }
}
