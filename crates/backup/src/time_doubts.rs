//! Finds the reasons why a restore to a time may not be the state at that time.

use crate::catalog::Catalog;
use crate::name::{ChainId, Object, Position, WallTime};
use crate::source::{ObjectSource, read_records};
use crate::stamps::{CLOCK_STEP_MAX, CLOCK_TOLERANCE, Stamp};

/// Its `Display` is the warning.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum TimeDoubt {
    /// The state may lack writes from before the time.
    #[error(
        "revision {revision} is left out, but may be older than that time: its member was down or cut off, or \
         its clock was set, and it recorded {applied}"
    )]
    AppliedLate {
        /// The first revision that is left out.
        revision: i64,
        /// Its stamp.
        applied: WallTime,
    },
    /// The state may have writes from after the time.
    #[error(
        "the state may be newer than that time: chain {chain} has it, or an earlier one, at {stamped}, so a clock was wrong"
    )]
    ClocksDisagree {
        /// The chain with the later stamp.
        chain: ChainId,
        /// That stamp.
        stamped: WallTime,
    },
    /// The backup says nothing about the time.
    #[error(
        "the backup ends before that time; either the cluster was idle, or later writes are missing"
    )]
    EndsEarlier,
}

/// Judges the restore to `time` that has got from `base` to `end` of `chain`. Stamps after `now` count as wrong.
pub fn find_time_doubts(
    (catalog, source): (&Catalog, &impl ObjectSource),
    (chain, base, end): (ChainId, Position, Position),
    (time, now): (WallTime, WallTime),
) -> Vec<TimeDoubt> {
    let is_later = |stamp: WallTime| stamp.since(time) > CLOCK_TOLERANCE;
    let next_write = || {
        let mut logs = catalog[&chain].log_after(base);
        let log = logs.find(|log| log.last.revision > end.revision)?;
        let records = read_records(source, chain.name(Object::Log(log)))?;
        let next = records
            .iter()
            .find(|it| it.applied.revision > end.revision)?;
        let Stamp {
            time: applied,
            earliest,
        } = next.stamp;
        (earliest < time || applied.since(now) > CLOCK_TOLERANCE).then_some(
            TimeDoubt::AppliedLate {
                revision: next.applied.revision,
                applied,
            },
        )
    };
    let other_clock = catalog.iter().find_map(|(&chain, objects)| {
        let log = objects.logs.iter().find(|log| log.contains(end.index))?;
        let records = read_records(source, chain.name(Object::Log(*log)))?;
        let stamp = records[(end.index.0 - log.first.0) as usize].stamp;
        is_later(stamp.earliest).then_some((chain, stamp.time))
    });
    // Stamps follow a clock that steps back by much. Either side of the step may be the wrong one.
    let own_clock = || {
        let earlier = catalog[&chain]
            .positions()
            .filter(|at| at.index <= end.index);
        let last = earlier.clone().filter(|at| at.index == end.index);
        let lowest = last.fold(end.time, |lowest, at| lowest.min(at.time));
        let mut stamps = earlier.map(|at| at.time).chain([chain.started]);
        let found = stamps.find(|it| it.since(lowest) > CLOCK_STEP_MAX && *it <= now)?;
        Some((chain, found))
    };
    let disagreement = other_clock.or_else(own_clock);
    let mut positions = catalog.values().flat_map(|it| it.positions());
    [
        next_write(),
        disagreement.map(|(chain, stamped)| TimeDoubt::ClocksDisagree { chain, stamped }),
        (positions.all(|at| at.time < time)).then_some(TimeDoubt::EndsEarlier),
    ]
    .into_iter()
    .flatten()
    .collect()
}
