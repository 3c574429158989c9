//! The floors of rows that wait for the kernel and the disk much more than for the server.
//!
//! Each is for one caller. In a cluster they leave out whatever a member could do at the same time, such as the writes of
//! the other members, and so they err on the low side.

use std::time::Duration;

use anyhow::Result;

use super::row::{Trial, time};
use crate::floor::chain::{BareChain, Exchange};

/// The default of `--bcrypt-cost`.
const PASSWORD_COST: u32 = 10;

/// One small request and its answer.
pub(super) fn round_trip<const SERVERS: usize>(trial: &mut Trial<'_>) -> Result<Duration> {
    exchange(trial, SERVERS, false, 0)
}

/// `WRITES` small requests in a row, each of which is written durably.
pub(super) fn small_writes<const WRITES: usize>(trial: &mut Trial<'_>) -> Result<Duration> {
    (0..WRITES).map(|_| exchange(trial, 1, true, 0)).sum()
}

/// The input's value is written durably.
pub(super) fn value_write<const SERVERS: usize>(trial: &mut Trial<'_>) -> Result<Duration> {
    exchange(trial, SERVERS, true, trial.input.value_bytes)
}

/// A password is hashed, and two changes are written.
pub(super) fn new_user(trial: &mut Trial<'_>) -> Result<Duration> {
    let hash = || bcrypt::hash_with_salt("password", PASSWORD_COST, [0; 16]);
    let hashed = time(|| hash().map_err(anyhow::Error::msg))?;
    Ok(hashed.took + small_writes::<2>(trial)?)
}

fn exchange(
    trial: &mut Trial<'_>,
    servers: usize,
    is_durable: bool,
    request_bytes: usize,
) -> Result<Duration> {
    let exchange = Exchange {
        servers,
        is_durable,
        request_bytes,
    };
    let chain = match &mut trial.bare_servers {
        Some(chain) => chain,
        empty => empty.insert(BareChain::start(exchange, trial.servers.directory())?),
    };
    Ok(chain.call()?)
}
