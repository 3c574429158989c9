//! Keeps background work from taking the disk or the CPU away from clients.

pub(crate) mod io_throttle;
pub(crate) mod priority;
pub(crate) mod yield_to_writes;
