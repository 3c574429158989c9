//! Detects chains of different histories under one URL, as after a restore or a start with empty disks.

use std::time::Duration;

use crate::catalog::{Catalog, Chain};
use crate::format::decode_log;
use crate::name::{ChainId, Object, Position};
use crate::source::ObjectSource;

/// Members whose clocks differ by more may look like different histories. The operator then has to pick a chain.
const CLOCK_DIFFERENCE_MAX: Duration = Duration::from_secs(5);

/// Returns two chains that cannot belong to the same history.
pub fn find_fork(catalog: &Catalog, source: &impl ObjectSource) -> Option<[ChainId; 2]> {
    let chains = || catalog.iter().filter(|(_, chain)| !chain.bases.is_empty());
    for one in chains() {
        for other in chains().filter(|other| other.0 != one.0) {
            if one.0.cluster != other.0.cluster
                || one.0.has_other_history_than(other.0)
                || starts_behind(one, other.1)
                || ends_differently(one.1, other, source)
            {
                return Some([*one.0, *other.0]);
            }
        }
    }
    let positions = chains().flat_map(|(id, chain)| chain.positions().map(move |at| (at, id)));
    let mut positions: Vec<_> = positions.collect();
    positions.sort_unstable();
    let is_fork =
        |two: &&[(Position, &ChainId)]| two[0].1 != two[1].1 && !can_follow(two[0].0, two[1].0);
    positions
        .windows(2)
        .find(is_fork)
        .map(|two| [*two[0].1, *two[1].1])
}

/// Whether a chain lacks entries that `other` had before it started.
fn starts_behind((id, chain): (&ChainId, &Chain), other: &Chain) -> bool {
    let earlier = other
        .positions()
        .filter(|at| id.started.since(at.time) > CLOCK_DIFFERENCE_MAX);
    earlier.map(|at| at.index).max() > chain.bases.first().map(|base| base.index)
}

/// Whether `other` has a different entry where `chain` ends. An unreadable object proves nothing.
fn ends_differently(
    chain: &Chain,
    (id, other): (&ChainId, &Chain),
    source: &impl ObjectSource,
) -> bool {
    let compare = || {
        let end = chain.logs.last()?;
        let range = other
            .logs
            .iter()
            .rfind(|log| log.contains(end.last.index))?;
        let names = [id.name(Object::Log(*range))];
        let content = source.read_logs(&names).next()?.ok()?;
        let records = decode_log(&names[0], &content).ok()?.records;
        Some(records[(end.last.index.0 - range.first.0) as usize].sum() != end.sum)
    };
    compare().unwrap_or(false)
}

/// In one log, terms never fall and each entry adds at most one revision.
fn can_follow(earlier: Position, later: Position) -> bool {
    let entries = (later.index.0 - earlier.index.0) as i64;
    (0..=entries).contains(&(later.revision - earlier.revision))
        && (later.term == earlier.term || (later.term > earlier.term && entries > 0))
}
