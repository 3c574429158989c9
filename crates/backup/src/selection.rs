//! Chooses the chains of one history from a backup that has several.
//!
//! A restore or a recovery starts a new history far above all earlier revisions, and the backup goes on under the same
//! URL. If the old history had ended by then, there is no doubt which of the two was the cluster at any time.

use std::time::Duration;

use kvorum_member::recovery::REVISION_BUMP;

use crate::catalog::{Catalog, Chain};
use crate::forks::find_fork;
use crate::name::{ChainId, Position};
use crate::plan::Target;
use crate::source::ObjectSource;

/// A gap of this many revisions comes from a bump. The old cluster may have gone on after the bump was computed.
pub const REVISION_GAP_MIN: i64 = REVISION_BUMP / 2;
/// The clocks of two members may differ by this much.
const OVERLAP_MAX: Duration = Duration::from_secs(5);

/// Keeps the chain whose ID begins with `prefix`. If that is empty, keeps the history that `target` is in.
///
/// # Errors
/// The reason why the user has to name a chain. The catalog then has the candidates.
pub fn select_chains(
    catalog: &mut Catalog,
    prefix: &str,
    target: Target,
    source: &impl ObjectSource,
) -> Result<(), String> {
    let prefix = prefix.trim().to_ascii_lowercase();
    if prefix.is_empty() {
        let others = other_eras(catalog, target);
        catalog.retain(|id, _| !others.contains(id));
    } else {
        let is_named = |id: &ChainId| id.to_string().starts_with(&prefix);
        match catalog.keys().filter(|id| is_named(id)).count() {
            1 => catalog.retain(|id, _| is_named(id)),
            count => return Err(format!("{count} chains begin with {prefix:?}")),
        }
    }
    match find_fork(catalog, source) {
        Some([one, other]) => Err(format!("chains {one} and {other} have different histories")),
        None => Ok(()),
    }
}

/// The chains that a restore or a recovery separates from `target`.
fn other_eras(catalog: &Catalog, target: Target) -> Vec<ChainId> {
    let starts = catalog
        .iter()
        .filter_map(|(id, chain)| Some((*chain.bases.first()?, *id)));
    let mut starts = Vec::from_iter(starts);
    starts.sort_by_key(|(start, _)| (start.revision, start.time));
    let (mut first, mut end) = (0, starts.len());
    let mut earlier = Position::default();
    for (at, (start, id)) in starts.iter().enumerate() {
        let begins_era = start.revision - earlier.revision >= REVISION_GAP_MIN
            && earlier.time.since(start.time) <= OVERLAP_MAX
            // A restore on empty disks may get a lower revision than the one before it.
            && starts[..at].iter().all(|(other, _)| other.time <= start.time);
        let is_after_target = match target {
            Target::Latest => false,
            Target::Revision(revision) => start.revision > revision,
            Target::Time(time) => start.time > time,
        };
        match (at > 0 && begins_era, is_after_target) {
            (true, true) => end = end.min(at),
            (true, false) if at < end => first = at,
            _ => {}
        }
        let last = end_of(&catalog[id]);
        earlier.revision = earlier.revision.max(last.revision);
        earlier.time = earlier.time.max(last.time);
    }
    let chains = Vec::from_iter(starts.iter().map(|(_, id)| &catalog[id]));
    if end == starts.len() && is_undone(&chains[..first], &chains[first..]) {
        return Vec::new();
    }
    let others = starts[..first].iter().chain(&starts[end..]);
    others.map(|(_, id)| *id).collect()
}

/// Whether an `older` history has gone on after the `newest` one, as when a restore is undone. Its members then mark the
/// chains that they find, which no wrong clock can hide. The times help until they have done so.
fn is_undone(older: &[&Chain], newest: &[&Chain]) -> bool {
    let end = |chains: &[&Chain]| chains.iter().map(|it| end_of(it).time).max();
    newest.iter().all(|it| it.is_kept()) || end(older) > end(newest)
}

/// Its highest time says less, because a clock may have been ahead for a moment.
fn end_of(chain: &Chain) -> Position {
    let last = chain.positions().max_by_key(|it| (it.index, it.time));
    last.unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::{Catalog, ChainId, Position, Target, other_eras};
    use crate::{Chain, WallTime};

    #[test]
    fn higher_revision_does_not_beat_a_history_that_began_later() {
        let chain = |(random, revision, time)| {
            let base = Position {
                revision,
                time: WallTime(time),
                ..Position::default()
            };
            (
                ChainId {
                    random,
                    ..ChainId::default()
                },
                Chain {
                    bases: [base].into(),
                    ..Chain::default()
                },
            )
        };
        let catalog =
            Catalog::from_iter([(0, 9_000_000_000, 1000), (1, 2_000_000_000, 2000)].map(chain));
        assert_eq!(other_eras(&catalog, Target::Latest), []);
    }

    #[test]
    fn history_gives_way_only_to_a_bumped_one_that_began_after_its_end() {
        type Bases<'a> = &'a [(i64, u64)];
        const BUMPED: i64 = 2_000_000_000;
        let at = |seconds: u64| Target::Time(WallTime(seconds * 1000));
        // Each chain is a list of bases, with their revisions and times in seconds.
        // The clock of the old one was far ahead for a moment.
        let old = [(1, 0), (20, 9000), (50, 100)];
        let cases: [(Bases<'_>, Target, &[u64]); 9] = [
            (&[(BUMPED, 200)], Target::Latest, &[0]),
            (&[(BUMPED, 200)], at(200), &[0]),
            (&[(BUMPED, 200)], at(199), &[1]),
            (&[(BUMPED, 200)], Target::Revision(50), &[1]),
            // A copy was restored while the original went on.
            (&[(BUMPED, 90)], Target::Latest, &[]),
            // The clocks differ a little, or else the restore was undone at once.
            (&[(BUMPED, 97), (BUMPED, 200)], Target::Latest, &[0]),
            (&[(BUMPED, 97)], Target::Latest, &[]),
            // The disks were lost, and an empty cluster was founded.
            (&[(1, 200)], Target::Latest, &[]),
            (&[(60, 200)], Target::Latest, &[]),
        ];
        for (new, target, dropped) in cases {
            let mut catalog = Catalog::new();
            for (random, bases) in (0..).zip([&old[..], new]) {
                let bases = (1..)
                    .zip(bases)
                    .map(|(index, &(revision, seconds))| Position {
                        index: kvorum_proto::ids::LogIndex(index),
                        revision,
                        time: WallTime(seconds * 1000),
                        ..Position::default()
                    });
                let chain = Chain {
                    bases: bases.collect(),
                    ..Chain::default()
                };
                catalog.insert(
                    ChainId {
                        random,
                        ..ChainId::default()
                    },
                    chain,
                );
            }
            let found = Vec::from_iter(other_eras(&catalog, target).iter().map(|id| id.random));
            assert_eq!(found, dropped, "{new:?} {target:?}");
        }
    }
}
