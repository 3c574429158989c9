//! Chooses the chains of one history from a backup that has several.
//!
//! After a restore or a recovery, the backup goes on under the same URL. Only a [`Succession`](crate::Succession) says
//! which history was the cluster when. Without one, the user has to name a chain.

use crate::catalog::{Catalog, Chain};
use crate::forks::find_fork;
use crate::marker::Marker;
use crate::name::{ChainId, Position};
use crate::plan::Target;
use crate::source::ObjectSource;

/// Keeps the chain whose ID begins with `prefix`. If that is empty, keeps the history that `target` is in. Returns a
/// warning if the named chain lacks the newest state of its history.
///
/// # Errors
/// The reason why the user has to name a chain. The catalog then has the candidates.
pub fn select_chains(
    catalog: &mut Catalog,
    prefix: &str,
    target: Target,
    source: &impl ObjectSource,
) -> Result<Option<String>, String> {
    let prefix = prefix.trim().to_ascii_lowercase();
    let is_named = |id: &ChainId| id.to_string().starts_with(&prefix);
    let named = catalog.keys().copied().find(is_named);
    let named = named.filter(|_| !prefix.is_empty() && matches!(target, Target::Latest));
    let warning = named.and_then(|it| describe_longer_chain(catalog, it));
    match catalog.keys().filter(|id| is_named(id)).count() {
        count if count == 1 || prefix.is_empty() => catalog.retain(|id, _| is_named(id)),
        count => return Err(format!("{count} chains begin with {prefix:?}")),
    }
    keep_history_of(catalog, target, source).map_err(|it| describe_fork(catalog, it))?;
    Ok(warning)
}

fn describe_fork(catalog: &Catalog, [one, other]: [ChainId; 2]) -> String {
    // Members that start with empty disks mark the real chains, whose names are then all that connects them.
    let is_named_alike = one.has_same_history_as(&other) == Some(true);
    let is_marked = |it: &ChainId| catalog.get(it).is_some_and(Chain::is_kept);
    match [one, other].into_iter().find(is_marked) {
        Some(marked) if is_named_alike => format!(
            "chains {one} and {other} may have different writes, says the file {} (if its chain has \
             the cluster's own past, delete only that file)",
            Marker::Keep.path(marked)
        ),
        _ => {
            // The user picks one of these two, so neither may lack writes of its history.
            let longer = |id| find_longer_chain(catalog, id).filter(|_| !is_named_alike);
            let [one, other] = [one, other].map(|it| longer(it).unwrap_or(it));
            let [end, other_end] = [one, other].map(|it| restorable_end(catalog, it));
            format!("chains {one} (to {end}) and {other} (to {other_end}) have different histories")
        }
    }
}

fn restorable_end(catalog: &Catalog, chain: ChainId) -> Position {
    catalog[&chain].tip().map(|it| it.end()).unwrap_or_default()
}

/// The longest chain in the history of `named`, if that is another one. That of a member that was down or replaced ends early.
fn find_longer_chain(catalog: &Catalog, named: ChainId) -> Option<ChainId> {
    let end = |id: &ChainId| restorable_end(catalog, *id).revision;
    let peers = (catalog.keys().copied()).filter(|it| it.has_same_history_as(&named) == Some(true));
    peers.max_by_key(end).filter(|it| end(it) > end(&named))
}

fn describe_longer_chain(catalog: &Catalog, named: ChainId) -> Option<String> {
    let longest = find_longer_chain(catalog, named)?;
    let revision = restorable_end(catalog, longest).revision;
    Some(format!(
        "chain {named} lacks the newest writes of its history. To get them, name chain {longest}, which goes on to revision {revision}"
    ))
}

/// Goes back from the newest history to the one that has `target`. The error has two chains that may both have it.
fn keep_history_of(
    catalog: &mut Catalog,
    target: Target,
    source: &impl ObjectSource,
) -> Result<(), [ChainId; 2]> {
    let based = catalog.iter().filter(|(_, chain)| !chain.bases.is_empty());
    let present = Vec::from_iter(based.map(|(id, _)| *id));
    let is_followed = |_: &_, it: &mut Chain| successors(it, &present).next().is_some();
    let mut older: Catalog = catalog.extract_if(.., is_followed).collect();
    let newest = Vec::from_iter(catalog.keys().copied());
    let starts = || older.values().flat_map(|it| successors(it, &newest));
    let mut bases = catalog.values().flat_map(|it| &it.bases);
    let has_begun = match target {
        Target::Latest => true,
        Target::Revision(revision) => bases.any(|it| it.revision <= revision),
        // Not by its bases: a time that has expired in this history does not belong to the one before.
        Target::Time(time) => starts().any(|it| it.started <= time),
    };
    let reaches = |end: Position| match target {
        Target::Latest => false,
        Target::Revision(revision) => end.revision >= revision,
        Target::Time(time) => end.time > time,
    };
    // After a wrong clock, two histories may have the same time or revision.
    let rival = (older.iter()).find(|it| has_begun && it.1.end().is_some_and(reaches));
    let overlap = rival.zip(newest.first()).map(|(old, new)| [*old.0, *new]);
    if let Some(chains) = find_fork(catalog, source).or(overlap) {
        catalog.append(&mut older);
        return Err(chains);
    }
    if has_begun || older.is_empty() || newest.is_empty() {
        return Ok(());
    }
    *catalog = older;
    keep_history_of(catalog, target, source)
}

/// The chains that have followed `chain` as it is now, if their history is that of one `among` these.
fn successors(chain: &Chain, among: &[ChainId]) -> impl Iterator<Item = ChainId> {
    let end = chain.end().map(|it| (it.index, it.time));
    let valid = chain.successions().filter(move |it| end <= Some(it.end));
    (valid.map(|it| it.by)).filter(move |by| among.iter().any(|it| by.is_in_history_of(it)))
}
