//! Recovers the true membership from data written by etcd before 3.6.
//!
//! Those releases read the membership from the v2 store, so the copy in their database can be wrong
//! unnoticed: `snapshot restore` of 3.4 leaves the old cluster's members in it, and some 3.5 releases miss
//! learner promotions. Trusting it would make us wait for votes from members that no longer exist.
//!
//! Source: etcd v3.5.36, `server/etcdserver/api/membership/cluster.go`
//! (`CleanupZombieMembersIfNeeded`, `SyncLearnerPromotionIfNeeded`).

use kvorum_proto::raftpb::{ConfChange, Entry, EntryType, Snapshot, SnapshotMetadata};
use prost::Message as _;

use crate::backend::{V2StoreError, v2_store};
use crate::cluster::{Membership, MembershipChange};

pub(super) fn apply_conf_changes(mut store: Membership, entries: &[Entry]) -> Membership {
    let changes = entries
        .iter()
        .filter(|entry| entry.r#type() == EntryType::EntryConfChange)
        .filter_map(|entry| ConfChange::decode(entry.data()).ok())
        .filter_map(|change| MembershipChange::from_wire(&change).ok());
    for change in changes {
        // Every member rejects an invalid membership change.
        if store.check_change(&change).is_ok() {
            store.apply(change);
        }
    }
    store
}

/// The v2 store decides who is a member or learner; the database has the newer attributes.
pub(super) fn reconcile_with_v2_store(database: &Membership, store: &Membership) -> Membership {
    let mut corrected = Membership::new();
    for member in store.members() {
        let known = database.member(member.id()).unwrap_or(member);
        let mut known = known.clone();
        known.is_learner = member.is_learner;
        corrected.apply(MembershipChange::Add(known));
    }
    let removed = store.removed_ids().chain(database.removed_ids());
    for id in removed {
        if corrected.member(id).is_none() {
            corrected.apply(MembershipChange::Remove(id));
        }
    }
    corrected
}

/// Corrects the membership of a snapshot from an etcd leader. Returns `None` if it is already right.
///
/// # Errors
///
/// [`V2StoreError`] if a correction is needed and the snapshot's v2 store is corrupt.
pub fn correct_membership_from_snapshot(
    database: &Membership,
    snapshot: &Snapshot,
) -> Result<Option<Membership>, V2StoreError> {
    let metadata = snapshot.metadata.clone().unwrap_or_default();
    let store = snapshot.data.as_deref().unwrap_or_default();
    if store.is_empty() || matches_conf_state(database, &metadata) {
        return Ok(None);
    }
    let store = v2_store::decode_membership(store)?;
    Ok(Some(reconcile_with_v2_store(database, &store)))
}

fn matches_conf_state(database: &Membership, metadata: &SnapshotMetadata) -> bool {
    let state = metadata.conf_state.clone().unwrap_or_default();
    let same = |mut ids: Vec<u64>, is_learner: bool| {
        ids.sort_unstable();
        let members = database.members();
        let members = members.filter(|member| member.is_learner == is_learner);
        members.map(|member| member.id().0).eq(ids)
    };
    same(state.voters, false) && same(state.learners, true)
}

#[cfg(test)]
mod tests {
    use kvorum_proto::ids::MemberId;
    use kvorum_proto::raftpb::ConfState;

    use super::*;
    use crate::cluster::ClusterMember;

    fn membership_with(members: &[(u64, bool)]) -> Membership {
        let mut membership = Membership::new();
        for (id, is_learner) in members {
            let urls = vec![format!("http://p:{id}")];
            membership.apply(MembershipChange::Add(ClusterMember::new(
                MemberId(*id),
                urls,
                *is_learner,
            )));
        }
        membership
    }

    fn snapshot_with_members(store: &Membership) -> Snapshot {
        let ids = |is_learner: bool| {
            let members = store.members();
            let members = members.filter(|member| member.is_learner == is_learner);
            members.map(|member| member.id().0).collect()
        };
        let conf_state = ConfState {
            voters: ids(false),
            learners: ids(true),
            ..ConfState::default()
        };
        Snapshot {
            data: Some(v2_store::encode_membership(store, None).to_string().into()),
            metadata: Some(SnapshotMetadata {
                conf_state: Some(conf_state),
                index: Some(1),
                term: Some(1),
            }),
        }
    }

    #[test]
    fn stale_database_membership_is_corrected_from_v2_store() {
        let mut database = membership_with(&[(1, false), (2, true), (3, false)]);
        database.set_attributes(MemberId(2), "two".to_owned(), Vec::new());
        let store = membership_with(&[(1, false), (2, false)]);
        let right =
            correct_membership_from_snapshot(&database, &snapshot_with_members(&store)).unwrap();
        let mut expected = store.clone();
        expected.set_attributes(MemberId(2), "two".to_owned(), Vec::new());
        assert_eq!(right, Some(expected));
        assert_eq!(
            correct_membership_from_snapshot(&store, &snapshot_with_members(&store)).unwrap(),
            None
        );
    }

    #[test]
    fn conf_changes_after_the_snapshot_update_its_membership() {
        let store = membership_with(&[(1, false)]);
        let learner = ClusterMember::new(MemberId(2), vec!["http://p:2".to_owned()], true);
        let same_url = ClusterMember::new(MemberId(3), vec!["http://p:2".to_owned()], false);
        let changes = [
            MembershipChange::Add(learner),
            MembershipChange::Add(same_url),
            MembershipChange::Promote(MemberId(2)),
        ];
        let entry = |change: &MembershipChange| Entry {
            r#type: Some(EntryType::EntryConfChange as i32),
            data: Some(change.to_wire(1, &store).encode_to_vec().into()),
            ..Entry::default()
        };
        let entries: Vec<Entry> = changes.iter().map(entry).collect();
        assert_eq!(
            apply_conf_changes(store, &entries),
            membership_with(&[(1, false), (2, false)])
        );
    }
}
