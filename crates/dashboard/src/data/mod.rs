//! Reads of replicated state: keys, values, space, leases, locks and users.

mod encoding;
pub(crate) mod keys;
pub(crate) mod leases;
pub(crate) mod space;
pub(crate) mod users;
pub(crate) mod values;
mod workers;

pub(crate) use workers::ReadWorkers;
