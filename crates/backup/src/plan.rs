//! Chooses the bases from which a target can be reached.

use std::cmp::Reverse;

use kvorum_proto::ids::LogIndex;

use crate::catalog::{Catalog, Chain};
use crate::name::{ChainId, Position, WallTime};

/// The state to restore.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Target {
    /// The newest state in the backup.
    Latest,
    /// The state after the entry that created this revision.
    Revision(i64),
    /// The state after the last entry that was applied by this time.
    Time(WallTime),
}

/// Why the listed objects do not lead to a target.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Unreachable {
    /// No chain has a base.
    #[error("the backup has no base: the first one is still being uploaded, or it was deleted")]
    NoBase,
    /// The target is older than all bases.
    #[error("the backup begins later, with {0}")]
    TooOld(Position),
    /// The revision is newer than all objects.
    #[error("the backup ends earlier, with {0}")]
    TooNew(Position),
    /// The writes before the target are in a chain whose base is gone, or was never finished.
    #[error(
        "chain {chain} has no base, so its log up to revision {end} cannot be restored; the last state before this gap is {before}"
    )]
    Stranded {
        /// The chain without a base.
        chain: ChainId,
        /// Its last revision up to the target.
        end: i64,
        /// How far the other chains get.
        before: Position,
    },
    /// Entries before the target were never shipped, or their object is gone.
    #[error(
        "the object with log entry {} is missing from {}; the last state before this gap is {before}",
        before.index.0 + 1, chain.log_folder()
    )]
    Gap {
        /// The chain that gets closest.
        chain: ChainId,
        /// How far it gets.
        before: Position,
    },
}

/// A base, and the end of the log that continues it.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Route {
    pub(crate) chain: ChainId,
    pub(crate) base: Position,
    pub(crate) end: Position,
}

/// Where a replay stops.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Stop {
    Revision(i64),
    /// A member that lags stamps entries late. Some member had applied `index_min` by `time`, so entries up to it
    /// count whatever their stamp.
    Time {
        time: WallTime,
        index_min: LogIndex,
    },
}

impl Stop {
    /// Whether the state at `position` is later than wanted.
    pub(crate) fn excludes(self, position: Position) -> bool {
        match self {
            Self::Revision(revision) => position.revision > revision,
            Self::Time { time, index_min } => position.time > time && position.index > index_min,
        }
    }

    /// Whether no entry after `position` is needed.
    pub(crate) fn is_reached(self, position: Position) -> bool {
        matches!(self, Self::Revision(revision) if revision == position.revision)
            || self.excludes(position)
    }
}

/// Returns the routes that lead to `target`, best first. None of them ends early, so a fallback never loses writes.
pub(crate) fn plan(catalog: &Catalog, target: Target) -> Result<(Vec<Route>, Stop), Unreachable> {
    let mut routes = Vec::new();
    for (&chain, objects) in catalog {
        routes.extend(objects.bases.iter().map(|&base| Route {
            chain,
            base,
            end: objects.last_object_from(base).end(),
        }));
    }
    let oldest = routes
        .iter()
        .map(|route| route.base)
        .min()
        .ok_or(Unreachable::NoBase)?;
    let positions = || {
        let chains = catalog.values().filter(|chain| !chain.bases.is_empty());
        chains.flat_map(Chain::positions)
    };
    let stop_at = |time| {
        let earlier = positions().filter(|at| at.time <= time);
        Stop::Time {
            time,
            index_min: earlier.max().unwrap_or_default().index,
        }
    };
    let stop = match target {
        Target::Latest => stop_at(WallTime(u64::MAX)),
        Target::Time(time) => stop_at(time),
        Target::Revision(revision) => Stop::Revision(revision),
    };
    routes.retain(|route| !stop.excludes(route.base));
    let closest = routes.iter().copied().max_by_key(|route| route.end);
    let closest = closest.ok_or(Unreachable::TooOld(oldest))?;
    match stop {
        Stop::Revision(revision) => {
            routes.retain(|route| route.end.revision >= revision);
            // A base at the revision itself may have later changes to users and leases.
            routes.sort_by_key(|route| (route.base.revision == revision, Reverse(route.base)));
        }
        Stop::Time { time, index_min } => {
            // A route that ends before the time is enough if no key is known to have changed after its end.
            let next = positions().filter(|at| stop.excludes(*at)).min();
            let stays = |end: Position| {
                end.time >= time || next.is_none_or(|next| next.revision == end.revision)
            };
            if let Some(error) = find_stranded_writes(catalog, closest, stop) {
                return Err(error);
            }
            routes
                .retain(|it| stop.excludes(it.end) || (it.end.index == index_min && stays(it.end)));
            // The member that shipped the next entries first has the most exact stamps.
            routes.sort_by_cached_key(|route| {
                let mut logs = catalog[&route.chain].log_after(route.base);
                let next = logs.find(|log| stop.excludes(log.last));
                (
                    next.map_or(u64::MAX, |log| log.last.time.0),
                    Reverse(route.base),
                )
            });
        }
    }
    if !routes.is_empty() {
        Ok((routes, stop))
    } else if positions().any(|at| at.index > closest.end.index) {
        Err(Unreachable::Gap {
            chain: closest.chain,
            before: closest.end,
        })
    } else {
        Err(Unreachable::TooNew(closest.end))
    }
}

/// Looks for writes before `stop` that the `closest` route lacks, in the chains that have no base. A selection keeps those of
/// every history.
fn find_stranded_writes(catalog: &Catalog, closest: Route, stop: Stop) -> Option<Unreachable> {
    let is_stranded = |(id, chain): &(&ChainId, &Chain)| {
        chain.bases.is_empty() && id.is_in_history_of(&closest.chain)
    };
    let chains = catalog.iter().filter(is_stranded);
    let ends = chains.flat_map(|(id, chain)| chain.positions().map(|at| (at, *id)));
    let (end, chain) = ends.filter(|(at, _)| !stop.excludes(*at)).max()?;
    let (end, before) = (end.revision, closest.end);
    (end > before.revision).then_some(Unreachable::Stranded { chain, end, before })
}
