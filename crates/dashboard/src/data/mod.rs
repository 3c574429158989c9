//! Reads of replicated state: keys, values, leases, locks and users.

mod encoding;
pub(crate) mod keys;
pub(crate) mod leases;
pub(crate) mod users;
pub(crate) mod values;
mod workers;

pub(crate) use workers::ReadWorkers;
