//! Detects chains of different histories under one URL, as after a restore or a start with empty disks.

use kvorum_proto::ids::LogIndex;

use crate::catalog::{Catalog, Chain};
use crate::marker::Marker;
use crate::name::{ChainId, Object, Position};
use crate::source::{ObjectSource, read_records};

/// Each election leaves one. A comparison looks back over this many.
const EMPTY_ENTRIES_MAX: usize = 16;

type Named<'a> = (&'a ChainId, &'a Chain);

/// Returns two chains that cannot belong to the same history.
pub fn find_fork(catalog: &Catalog, source: &impl ObjectSource) -> Option<[ChainId; 2]> {
    let chains = || catalog.iter().filter(|(_, chain)| !chain.bases.is_empty());
    for (number, one) in chains().enumerate() {
        for other in chains().skip(number + 1) {
            // Nothing says that chains without the name of a history belong together across a gap.
            let is_unnamed =
                one.0.has_same_history_as(other.0).is_none() && !is_same_trial(one, other);
            if (is_unnamed && has_gap(catalog, one.1, other.1)) || are_different(one, other, source)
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

fn is_same_trial(one: Named<'_>, other: Named<'_>) -> bool {
    let is_marked = |it: &Chain| it.markers.contains(&Marker::Trial);
    one.0.member == other.0.member && is_marked(one.1) && is_marked(other.1)
}

fn are_different(one: Named<'_>, other: Named<'_>, source: &impl ObjectSource) -> bool {
    if one.0.cluster != other.0.cluster || one.0.has_same_history_as(other.0) == Some(false) {
        return true;
    }
    let ends = [(one, other), (other, one)].map(|(it, other)| has_same_end(it, other, source));
    if ends.iter().any(Option::is_some) {
        return ends.contains(&Some(false));
    }
    one.1.is_kept()
        || other.1.is_kept()
        || (one.0.member == other.0.member && overlaps(one.1, other.1))
}

/// Whether there is an entry between the two that no chain covers.
fn has_gap(all: &Catalog, one: &Chain, other: &Chain) -> bool {
    let range = |it: &Chain| Some(it.bases.first()?.index..it.end()?.index);
    let ranges = || all.values().filter_map(range);
    let [one, other] = [one, other].map(|it| range(it).unwrap_or_default());
    let between = one.end.min(other.end)..one.start.max(other.start);
    let mut ends = ranges().map(|it| it.end);
    ends.any(|end| between.contains(&end) && !ranges().any(|it| it.contains(&end)))
}

/// Whether each chain goes on beyond the start of the other. One member writes its chains one after another.
pub(crate) fn overlaps(one: &Chain, other: &Chain) -> bool {
    let passes_start = |it: &Chain, other: &Chain| {
        let start = other.bases.first().map(|base| base.index);
        start.is_some_and(|start| it.positions().any(|at| at.index > start))
    };
    passes_start(one, other) && passes_start(other, one)
}

/// Whether the names in one folder show two different logs.
pub(crate) fn contradicts_itself(folder: &Chain) -> bool {
    let mut logs = folder.logs.iter().zip(folder.logs.iter().skip(1));
    logs.any(|(one, next)| {
        !can_follow(one.last, next.last)
            || (one.last.index == next.last.index && one.sum != next.sum)
    })
}

/// Whether `other` has the entries with which `one` ends; `None` if that shows nothing.
fn has_same_end(one: Named<'_>, other: Named<'_>, source: &impl ObjectSource) -> Option<bool> {
    let record_at = |(id, chain): Named<'_>, index: LogIndex| {
        let range = chain.logs.iter().rfind(|log| log.contains(index))?;
        let records = read_records(source, id.name(Object::Log(*range)))?;
        records.into_iter().nth((index.0 - range.first.0) as usize)
    };
    let end = one.1.logs.last()?;
    let (mut index, mut sum) = (end.last.index, end.sum);
    for _ in 0..EMPTY_ENTRIES_MAX {
        let theirs = record_at(other, index)?;
        // Every history has empty entries, so the one before decides.
        if theirs.sum() != sum || !theirs.applied.entry.data().is_empty() {
            return Some(theirs.sum() == sum);
        }
        index = LogIndex(index.0 - 1);
        sum = record_at(one, index)?.sum();
    }
    None
}

/// In one log, terms never fall and each entry adds at most one revision.
pub(crate) fn can_follow(earlier: Position, later: Position) -> bool {
    let entries = (later.index.0 - earlier.index.0) as i64;
    (0..=entries).contains(&(later.revision - earlier.revision))
        && (later.term == earlier.term || (later.term > earlier.term && entries > 0))
}
