//! Records which history has followed which.
//!
//! A restore or a recovery notes its [`Predecessors`] in the data directory. Before the new history's first base, the
//! member puts a [`Succession`] on each of their chains. The record names the chain's last object, so it is void as soon
//! as the chain goes on: then the restore was undone, or was only a copy. An idle chain does not go on, so its member
//! answers the record with [`Marker::Outlived`].

use std::collections::BTreeSet;

use kvorum_proto::ids::{ClusterId, LogIndex, MemberId};

use crate::catalog::{Catalog, Chain};
use crate::marker::{Marker, Succession};
use crate::name::ChainId;

/// The histories that a member's own has replaced: a chain of each, and the index that it had not passed by then.
pub type Predecessors = Vec<(ChainId, LogIndex)>;

/// The clusters whose past is in the chains of `cluster`: that one, and those that were restored from it, also in several
/// steps. A restore on other hosts changes the cluster's ID.
pub fn heirs_of(cluster: ClusterId, catalog: &Catalog) -> BTreeSet<ClusterId> {
    let mut clusters = BTreeSet::from([cluster]);
    loop {
        let reached = catalog.iter().filter(|it| clusters.contains(&it.0.cluster));
        let records = reached.flat_map(|it| it.1.successions());
        let next = BTreeSet::from_iter(records.map(|it| it.by.cluster));
        if next.is_subset(&clusters) {
            return clusters;
        }
        clusters.extend(next);
    }
}

/// The chains with data of clusters other than `own`, without those that have its past. Drills leave them, and clusters that
/// share a URL by mistake. So do the members that a restore has left out, if they go on as a cluster.
pub(crate) fn find_other_clusters_chains(own: ClusterId, catalog: &Catalog) -> BTreeSet<ChainId> {
    let mut clusters = BTreeSet::from_iter(catalog.keys().map(|it| it.cluster));
    clusters.retain(|it| !heirs_of(*it, catalog).contains(&own));
    let is_other = |(id, chain): &(&ChainId, &Chain)| {
        let has_outlived = chain.successions().next().is_some()
            && chain.uncontested_successions().next().is_none();
        !chain.bases.is_empty()
            && (clusters.contains(&id.cluster) || (id.cluster != own && has_outlived))
    };
    catalog.iter().filter(is_other).map(|it| *it.0).collect()
}

/// What tells a cluster's own chains from others, when its members have lost their data.
#[derive(Clone, Debug)]
pub struct Founders {
    /// The ID that they give the cluster.
    pub cluster: ClusterId,
    /// Their own IDs. The list of founders, and so the cluster's ID, changes when an operator adds those that have joined since.
    pub members: Vec<MemberId>,
}

impl Founders {
    /// Whether their cluster, or one of them, has written the chain.
    pub fn have_written(&self, id: &ChainId) -> bool {
        id.cluster == self.cluster || self.members.contains(&id.member)
    }

    /// Keeps the founders from restoring a drill in place of their own data. A cluster that is lost cannot contradict the
    /// drill's record, and nothing tells a drill from a move to other hosts.
    ///
    /// # Errors
    /// The reason why the user has to name a chain.
    pub fn check_no_drill_has_followed(&self, catalog: &Catalog) -> Result<(), String> {
        let based = catalog.iter().filter(|(_, chain)| !chain.bases.is_empty());
        let own = based.filter(|(id, _)| self.have_written(id));
        let Some((own, _)) = own.max_by_key(|(_, chain)| chain.end().map(|it| it.time)) else {
            return Ok(());
        };
        let heirs = heirs_of(own.cluster, catalog);
        let others = find_other_clusters_chains(own.cluster, catalog);
        let mut drills = others.iter().filter(|it| heirs.contains(&it.cluster));
        match drills.find(|it| !self.have_written(it)) {
            None => Ok(()),
            Some(other) => Err(format!(
                "chain {own} has this cluster's own data, and chain {other} is that of another cluster, perhaps a drill, \
                 that was restored from it"
            )),
        }
    }
}

impl Chain {
    /// The record that the chain `id` gets from the writer of `by`, if any.
    pub fn record_for(&self, id: ChainId, by: ChainId, former: &Predecessors) -> Option<Marker> {
        let end = self.end().map(|it| (it.index, it.time))?;
        let is_former = |(it, last): &(_, LogIndex)| id.is_in_history_of(it) && end.0 <= *last;
        // A second record would hide that the chain has gone on after the first.
        let is_new = !self.successions().any(|it| it.by.is_in_history_of(&by));
        let marker = Marker::Followed(Succession { end, by });
        (is_new && !by.is_in_history_of(&id) && former.iter().any(is_former)).then_some(marker)
    }

    /// The records that the chain's member has not contradicted.
    pub(crate) fn uncontested_successions(&self) -> impl Iterator<Item = Succession> {
        let is_contested = |it: &Succession| self.markers.contains(&Marker::Outlived(it.by));
        self.successions().filter(move |it| !is_contested(it))
    }

    /// All records, also those that are void.
    pub(crate) fn successions(&self) -> impl Iterator<Item = Succession> {
        self.markers.iter().filter_map(|marker| match marker {
            Marker::Followed(succession) => Some(*succession),
            _ => None,
        })
    }
}

#[cfg(test)]
mod tests {
    use kvorum_proto::ids::ClusterId;

    use super::{Catalog, Chain, ChainId, Marker, Succession, find_other_clusters_chains};
    use crate::tests::{at, chain};

    #[test]
    fn old_cluster_is_reported_if_it_keeps_running_after_a_restore() {
        let [old, restored] = [1, 2].map(|it| ChainId {
            cluster: ClusterId(it),
            ..chain(it)
        });
        let based = Chain {
            bases: [at(1)].into(),
            ..Chain::default()
        };
        let mut catalog = Catalog::from([(old, based.clone()), (restored, based)]);
        let mut mark = |marker| {
            catalog.get_mut(&old).unwrap().markers.insert(marker);
            [restored, old]
                .map(|it| Vec::from_iter(find_other_clusters_chains(it.cluster, &catalog)))
        };
        let record = Succession {
            end: (at(1).index, at(1).time),
            by: restored,
        };
        assert_eq!(mark(Marker::Followed(record)), [vec![], vec![restored]]);
        assert_eq!(
            mark(Marker::Outlived(restored)),
            [vec![old], vec![restored]]
        );
    }
}
