//! Chooses the chains of one history from a backup that has several.
//!
//! After a restore or a recovery, the backup goes on under the same URL. Only a [`Succession`](crate::Succession) says
//! which history was the cluster when. Without one, the user has to name a chain.

use std::collections::BTreeMap;

use kvorum_proto::ids::ClusterId;

use crate::catalog::{Catalog, Chain};
use crate::forks::find_fork;
use crate::marker::Marker;
use crate::name::{ChainId, Position};
use crate::plan::Target;
use crate::source::ObjectSource;
use crate::succession::heirs_of;

/// Keeps the chain whose ID begins with `prefix`. If that is empty, keeps the history that `target` is in. Returns a
/// warning if the named chain lacks the newest state, or if the chosen history may be that of a drill.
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
    let warning = named.and_then(|it| describe_newer_chains(catalog, it));
    match catalog.keys().filter(|id| is_named(id)).count() {
        count if count == 1 || prefix.is_empty() => catalog.retain(|id, _| is_named(id)),
        count => return Err(format!("{count} chains begin with {prefix:?}")),
    }
    let origins = describe_origins(catalog);
    keep_history_of(catalog, target, source).map_err(|it| describe_fork(catalog, it))?;
    let chosen = catalog.iter().find(|(_, chain)| !chain.bases.is_empty());
    Ok(warning.or_else(|| origins.get(&chosen?.0.cluster).cloned()))
}

/// A warning for each cluster that was restored from another one in the backup. Only the user knows whether that was a move
/// to other hosts or a drill.
fn describe_origins(catalog: &Catalog) -> BTreeMap<ClusterId, String> {
    let based = catalog.iter().filter(|(_, chain)| !chain.bases.is_empty());
    let mut chains = Vec::from_iter(based.map(|(id, _)| *id));
    chains.sort_by_key(|it| restorable_end(catalog, *it).time);
    let newest = BTreeMap::from_iter(chains.into_iter().map(|it| (it.cluster, it)));
    let mut warnings = BTreeMap::new();
    for (&origin, chain) in &newest {
        for heir in heirs_of(origin, catalog)
            .into_iter()
            .filter(|it| *it != origin)
        {
            let warning = format!(
                "this is the state of cluster {heir}, which was restored from cluster {origin}; if that was only a \
                 drill, name the chain {chain}"
            );
            warnings.insert(heir, warning);
        }
    }
    warnings
}

fn describe_fork(catalog: &Catalog, pair @ [one, other]: [ChainId; 2]) -> String {
    // Members that start with empty disks mark the real chains, whose names are then all that connects them.
    let is_named_alike = one.has_same_history_as(&other) == Some(true);
    let is_marked = |it: &ChainId| catalog.get(it).is_some_and(Chain::is_kept);
    match pair.into_iter().find(is_marked) {
        Some(marked) if is_named_alike => format!(
            "chains {one} and {other} may have different writes, says the file {} (if its chain has \
             the cluster's own past, delete only that file)",
            Marker::Keep.path(marked)
        ),
        _ => {
            // The user picks one of these, so no history may be missing, and no chain may lack writes of its own.
            let has_name = |it: &ChainId| it.has_same_history_as(it).is_some();
            let named = catalog.keys().copied().filter(has_name);
            let mut offers = Vec::from_iter(named.map(|it| longest_chain(catalog, it)));
            offers.retain(|it| !catalog[it].bases.is_empty());
            offers.extend(pair.iter().filter(|it| is_named_alike || !has_name(it)));
            offers.sort_by_key(|it| (restorable_end(catalog, *it).time, *it));
            offers.dedup();
            let describe = |it| format!("{it} (to {})", restorable_end(catalog, it));
            let offers = Vec::from_iter(offers.into_iter().map(describe)).join(" and ");
            format!("chains {offers} have different histories")
        }
    }
}

fn restorable_end(catalog: &Catalog, chain: ChainId) -> Position {
    catalog[&chain].tip().map(|it| it.end()).unwrap_or_default()
}

/// The longest chain in the history of `named`. That of a member that was down or replaced ends early.
fn longest_chain(catalog: &Catalog, named: ChainId) -> ChainId {
    let peers = (catalog.keys().copied()).filter(|it| it.has_same_history_as(&named) == Some(true));
    let longest = peers.max_by_key(|it| restorable_end(catalog, *it).revision);
    longest.unwrap_or(named)
}

fn describe_newer_chains(catalog: &Catalog, named: ChainId) -> Option<String> {
    let end = |it: &ChainId| restorable_end(catalog, *it);
    let longest = &longest_chain(catalog, named);
    let own = Some(longest).filter(|it| end(it).revision > end(&named).revision);
    // Either alone can mislead: an undone restore has higher revisions, and an empty cluster later times.
    let is_newer =
        |it: Position| it.revision > end(longest).revision && it.time > end(longest).time;
    let is_foreign = |it: &ChainId| it.has_same_history_as(&named) == Some(false);
    let foreign = (catalog.keys()).filter(|it| is_foreign(it) && is_newer(end(it)));
    let foreign = foreign.max_by_key(|it| end(it).revision);
    let describe = |it, whose| format!("chain {it} of {whose} history goes on to {}", end(it));
    let own = own.map(|it| describe(it, "its own"));
    let newer = own
        .into_iter()
        .chain(foreign.map(|it| describe(it, "another")));
    let newer = newer.reduce(|one, other| format!("{one}, and {other}"))?;
    Some(format!(
        "chain {named} lacks newer writes, which you get only if you name their chain: {newer}"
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
    let valid = (chain.uncontested_successions()).filter(move |it| end <= Some(it.end));
    (valid.map(|it| it.by)).filter(move |by| among.iter().any(|it| by.is_in_history_of(it)))
}
