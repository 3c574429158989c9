//! Commands for the core thread: their types, their queue, and the requests that wait for a result.

pub(crate) mod command;
pub(crate) mod command_queue;
pub(crate) mod renewal;
pub(crate) mod turn;
pub(crate) mod waiters;

// The queue takes its primitives from here, so that a test can substitute them.
use std::sync;

#[cfg(test)]
mod tests;
