//! The latest calls that exceeded `--warning-unary-request-duration`.

use std::collections::VecDeque;
use std::sync::{Mutex, PoisonError};
use std::time::{Duration, Instant};

use crate::{Code, GrpcMethod};

const SLOW_CALLS_MAX: usize = 200;

/// A record of a slow gRPC call, without its request or response data.
#[derive(Clone, Copy, Debug)]
pub struct SlowCall {
    /// When the call completed.
    pub at: Instant,
    /// The method called.
    pub method: GrpcMethod,
    /// How long the call took.
    pub duration: Duration,
    /// The size of the slow call's response in bytes.
    pub response_bytes: usize,
    /// The call's gRPC status code.
    pub code: Code,
}

/// A ring buffer of the most recent slow calls.
#[derive(Debug, Default)]
pub struct SlowCalls(Mutex<VecDeque<SlowCall>>);

impl SlowCalls {
    /// Adds a slow call, and drops the oldest one if the ring is full.
    pub fn record(&self, call: SlowCall) {
        let mut calls = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        calls.truncate(SLOW_CALLS_MAX - 1);
        calls.push_front(call);
    }

    /// The recorded slow calls, newest first.
    #[must_use]
    pub fn list(&self) -> Vec<SlowCall> {
        self.0
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
            .clone()
            .into()
    }
}
