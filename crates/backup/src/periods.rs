//! Lets members with different retention periods share a backup.
//!
//! A member deletes the ended chains of the others too. Its own period may be shorter than theirs, so each member notes
//! its period on its chain, and the others go by that.

use std::time::Duration;

use crate::catalog::{Catalog, Chain};
use crate::marker::Marker;
use crate::name::{ChainId, WallTime};

impl Chain {
    fn periods(&self) -> impl Iterator<Item = Duration> {
        self.markers.iter().filter_map(|marker| match marker {
            Marker::Period(keep) => Some(*keep),
            _ => None,
        })
    }

    /// The marker that the chain of a member with the period `keep` lacks or has beside others, and those others.
    pub(crate) fn period_update(&self, keep: Duration) -> Option<(Marker, Vec<Marker>)> {
        // Names have whole milliseconds.
        let keep = Duration::from_millis(keep.as_millis() as u64);
        // A member that keeps everything may lack the permission to delete, and its marker outweighs the others.
        let others = self.periods().filter(|it| *it != keep && !keep.is_zero());
        let outdated = Vec::from_iter(others.map(Marker::Period));
        let marker = Marker::Period(keep);
        (!self.markers.contains(&marker) || !outdated.is_empty()).then_some((marker, outdated))
    }
}

/// The period of the member that wrote the chain `id`, or zero if it has noted none. Its newest note counts, so that a
/// shorter setting frees its older chains too.
pub(crate) fn writers_period(id: ChainId, catalog: &Catalog) -> Duration {
    let chains = catalog.iter().filter(|it| it.0.member == id.member);
    let noted = chains.filter_map(|(id, chain)| {
        let lengths = chain
            .periods()
            .map(|it| if it.is_zero() { Duration::MAX } else { it });
        Some((id.started, lengths.max()?))
    });
    noted.max().unwrap_or((WallTime(0), Duration::ZERO)).1
}
