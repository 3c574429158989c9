//! Rows for a new member that gets a snapshot, over loopback and over a slow link.
//!
//! The member is a learner, so the leader keeps its quorum and no election adds to the time.

use std::time::Duration;

use anyhow::Result;
use kvorum_proto::etcdserverpb::{RangeRequest, RangeResponse};

use super::caller::{Caller, Timed, prefix_range};
use super::grpc_writes::batch_pairs;
use super::object_commands::OBJECTS_PER_TXN;
use super::objects;
use super::row::{Input, Row, Trial, wait_until};
use crate::keys::{PREFIX, XorshiftRng};
use crate::servers::{self, LocalCluster};

/// The servers' `--snapshot-count`.
pub(super) const LOG_ENTRIES: u64 = 100;

const SLOW_BYTES_PER_SECOND: u64 = 100_000_000 / 8;
const NOISE_VALUE_BYTES: u64 = 1600;

pub(super) const OBJECTS: &[Row] = &[
    Row::new(
        "join-objects-loopback",
        "a new member gets {half} Kubernetes objects over loopback",
        |it| join(it, None),
    ),
    Row::new(
        "join-objects-100mbit",
        "a new member gets {half} Kubernetes objects over 100 Mbit/s",
        join_slowly,
    ),
];

pub(super) const NOISE: &[Row] = &[
    Row::new(
        "join-random-loopback",
        "a new member gets {half} random values of 1.6 KB over loopback",
        |it| join(it, None),
    ),
    Row::new(
        "join-random-100mbit",
        "a new member gets {half} random values of 1.6 KB over 100 Mbit/s",
        join_slowly,
    )
    .with_floor(|it| {
        servers::measure_slow_transfer(it.input.keys / 2 * NOISE_VALUE_BYTES, SLOW_BYTES_PER_SECOND)
    }),
];

pub(super) fn fill_with_objects(servers: &mut LocalCluster, input: Input) -> Result<()> {
    fill(
        servers,
        (0..input.keys / 2).map(|number| objects::object(number, 1)),
    )
}

pub(super) fn fill_with_noise(servers: &mut LocalCluster, input: Input) -> Result<()> {
    let mut rng = XorshiftRng::new(1);
    let pair = |number| {
        let value = (0..NOISE_VALUE_BYTES).map(|_| rng.next_below(256) as u8);
        (format!("/registry/noise/{number}").into(), value.collect())
    };
    fill(servers, (0..input.keys / 2).map(pair))
}

fn fill(servers: &LocalCluster, pairs: impl Iterator<Item = (Vec<u8>, Vec<u8>)>) -> Result<()> {
    let mut caller = Caller::new(servers.endpoint(0));
    caller.write(pairs, OBJECTS_PER_TXN, 0)?;
    // These entries push the others out of the log.
    caller
        .write(batch_pairs(PREFIX, 2 * LOG_ENTRIES), 1, 0)
        .map(drop)
}

fn join_slowly(trial: &mut Trial<'_>) -> Result<Duration> {
    join(trial, Some(SLOW_BYTES_PER_SECOND))
}

fn join(trial: &mut Trial<'_>, link_bytes_per_second: Option<u64>) -> Result<Duration> {
    let servers = &mut *trial.servers;
    servers.setup.link_bytes_per_second = link_bytes_per_second;
    rustix::fs::sync();
    let (index, took) = servers.add_member_and_time_catch_up(true)?;
    wait_until("the new member to count a snapshot", || {
        Ok(servers.snapshots_received(index)? > 0.0)
    })?;
    // etcd's learners answer only serializable reads, and compute no hash.
    let read = |index| {
        let request = RangeRequest {
            serializable: true,
            limit: 1000,
            ..prefix_range("/registry/")
        };
        let RangeResponse { count, kvs, .. } =
            Caller::new(servers.endpoint(index)).range(&request)?.value;
        anyhow::Ok((count as u64, kvs))
    };
    let (value, original) = (read(index)?, read(0)?);
    servers.remove_newest_member()?;
    Timed { value, took }.verify(|copy| *copy == original && copy.0 == trial.input.keys / 2)
}
