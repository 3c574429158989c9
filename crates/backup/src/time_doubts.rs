//! The rule for times: a backup gives the state at a time only if its stamps prove which one that is.

use std::fmt;

use crate::catalog::{Catalog, Chain};
use crate::format::Record;
use crate::name::{ChainId, Object, Position, WallTime};
use crate::source::{ObjectSource, read_records};
use crate::stamps::{CLOCK_STEP_MAX, CLOCK_TOLERANCE};

/// Why a backup cannot vouch for a time.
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
    /// The object with the next write, whose stamp would tell, is unusable.
    #[error("the log object with revision {0}, which may be older than that time, cannot be read")]
    Unreadable(i64),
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
        "the backup ends before that time, so either the cluster was idle, or later writes are missing"
    )]
    EndsEarlier,
}

/// The refusal of a time, with the revisions to choose from.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub struct DoubtfulTime {
    /// The reason.
    pub doubt: TimeDoubt,
    /// The newest revision that has no write from after the time; `None` if the backup may have none.
    pub earlier: Option<i64>,
    /// The oldest revision that has all of the backup's writes from before the time.
    pub later: i64,
}

impl fmt::Display for DoubtfulTime {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { doubt, later, .. } = self;
        write!(f, "the backup cannot vouch for that time: {doubt}; ")?;
        match self.earlier.filter(|it| it < later) {
            Some(earlier) => write!(
                f,
                "revision {earlier} has no later write, and revision {later} lacks no earlier one, so name one of these \
                 or one between them"
            ),
            None => write!(f, "name the nearest revision, {later},"),
        }?;
        f.write_str(" instead of the time")
    }
}

/// A replay up to a time.
#[derive(Clone, Copy)]
pub(crate) struct ReplayToTime {
    pub(crate) time: WallTime,
    pub(crate) chain: ChainId,
    pub(crate) base: Position,
    /// The last entry that it applies.
    pub(crate) end: Position,
}

impl ReplayToTime {
    /// Fails unless its end is the state at its time. Stamps after `now` count as wrong.
    pub(crate) fn vouch(
        self,
        catalog: &Catalog,
        source: &impl ObjectSource,
        now: WallTime,
    ) -> Result<(), DoubtfulTime> {
        let disagreement = (self.find_later_stamp_in_any_chain(catalog, source))
            .or_else(|| self.find_step_back(&catalog[&self.chain], now));
        let left_out = self.find_writes_left_out(catalog, source, now);
        let mut positions = catalog.values().flat_map(Chain::positions);
        let doubts = [
            disagreement.map(|(chain, stamped)| TimeDoubt::ClocksDisagree { chain, stamped }),
            left_out.map(|(doubt, _)| doubt),
            (positions.all(|at| at.time < self.time)).then_some(TimeDoubt::EndsEarlier),
        ];
        let Some(doubt) = doubts.into_iter().flatten().next() else {
            return Ok(());
        };
        Err(DoubtfulTime {
            doubt,
            earlier: match disagreement {
                Some((chain, _)) => self.last_revision_by_the_stamps_of(&catalog[&chain]),
                None => Some(self.end.revision),
            },
            later: left_out.map_or(self.end.revision, |(_, last)| last),
        })
    }

    /// The doubt about the first write after the end, if that may be older than the time, and the last such revision.
    fn find_writes_left_out(
        self,
        catalog: &Catalog,
        source: &impl ObjectSource,
        now: WallTime,
    ) -> Option<(TimeDoubt, i64)> {
        let (mut doubt, mut revision) = (None, self.end.revision);
        for log in catalog[&self.chain].log_after(self.base) {
            if log.last.revision <= revision {
                continue;
            }
            let Some(records) = read_records(source, self.chain.name(Object::Log(log))) else {
                let unreadable = TimeDoubt::Unreadable(revision + 1);
                return Some((doubt.unwrap_or(unreadable), log.last.revision));
            };
            for Record { applied, stamp } in records {
                if applied.revision <= revision {
                    continue;
                }
                if stamp.earliest >= self.time && stamp.time.since(now) <= CLOCK_TOLERANCE {
                    return doubt.zip(Some(revision));
                }
                revision = applied.revision;
                let applied = stamp.time;
                doubt.get_or_insert(TimeDoubt::AppliedLate { revision, applied });
            }
        }
        doubt.zip(Some(revision))
    }

    /// A chain whose member is sure that the last entry was written after the time.
    fn find_later_stamp_in_any_chain(
        self,
        catalog: &Catalog,
        source: &impl ObjectSource,
    ) -> Option<(ChainId, WallTime)> {
        let index = self.end.index;
        catalog.iter().find_map(|(&chain, objects)| {
            let log = objects.logs.iter().find(|log| log.contains(index))?;
            let records = read_records(source, chain.name(Object::Log(*log)))?;
            let stamp = records[(index.0 - log.first.0) as usize].stamp;
            (stamp.earliest.since(self.time) > CLOCK_TOLERANCE).then_some((chain, stamp.time))
        })
    }

    /// Stamps follow a clock that steps back by much. Either side of the step may be the wrong one.
    fn find_step_back(self, chain: &Chain, now: WallTime) -> Option<(ChainId, WallTime)> {
        let earlier = chain.positions().filter(|at| at.index <= self.end.index);
        let last = earlier.clone().filter(|at| at.index == self.end.index);
        let lowest = last.fold(self.end.time, |lowest, at| lowest.min(at.time));
        let mut stamps = earlier.map(|at| at.time).chain([self.chain.started]);
        let found = stamps.find(|it| it.since(lowest) > CLOCK_STEP_MAX && *it <= now)?;
        Some((self.chain, found))
    }

    /// The revision before the first object of `chain` that is stamped after the time.
    fn last_revision_by_the_stamps_of(self, chain: &Chain) -> Option<i64> {
        let first_later = chain.positions().filter(|at| at.time > self.time).min();
        let is_earlier =
            |at: &Position| at.index <= self.end.index && first_later.is_none_or(|it| *at < it);
        Some(chain.positions().filter(is_earlier).max()?.revision)
    }
}
