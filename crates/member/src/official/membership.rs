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

use crate::backend::{StoreError, v2_store};
use crate::cluster::{Change, Roster};

pub(super) fn after(mut store: Roster, entries: &[Entry]) -> Roster {
    let changes = entries
        .iter()
        .filter(|entry| entry.r#type() == EntryType::EntryConfChange)
        .filter_map(|entry| ConfChange::decode(entry.data()).ok())
        .filter_map(|change| Change::from_wire(&change).ok());
    for change in changes {
        // Every member rejects an invalid change.
        if store.check(&change).is_ok() {
            store.apply(change);
        }
    }
    store
}

/// The v2 store decides who is a member or learner; the database has the newer attributes.
pub(super) fn corrected(database: &Roster, store: &Roster) -> Roster {
    let mut corrected = Roster::new();
    for member in store.members() {
        let known = database.member(member.id()).unwrap_or(member);
        let mut known = known.clone();
        known.is_learner = member.is_learner;
        corrected.apply(Change::Add(known));
    }
    let removed = store.removed().chain(database.removed());
    for id in removed {
        if corrected.member(id).is_none() {
            corrected.apply(Change::Remove(id));
        }
    }
    corrected
}

/// Corrects the membership of a snapshot from an etcd leader. Returns `None` if it is already right.
///
/// # Errors
///
/// [`StoreError`] if a correction is needed and the snapshot's v2 store is corrupt.
pub fn corrected_members(
    database: &Roster,
    snapshot: &Snapshot,
) -> Result<Option<Roster>, StoreError> {
    let metadata = snapshot.metadata.clone().unwrap_or_default();
    let store = snapshot.data.as_deref().unwrap_or_default();
    if store.is_empty() || has_members(database, &metadata) {
        return Ok(None);
    }
    let store = v2_store::decode(store)?;
    Ok(Some(corrected(database, &store)))
}

fn has_members(database: &Roster, metadata: &SnapshotMetadata) -> bool {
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
    use crate::cluster::Member;

    fn roster(members: &[(u64, bool)]) -> Roster {
        let mut membership = Roster::new();
        for (id, is_learner) in members {
            let urls = vec![format!("http://p:{id}")];
            membership.apply(Change::Add(Member::new(MemberId(*id), urls, *is_learner)));
        }
        membership
    }

    fn snapshot(store: &Roster) -> Snapshot {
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
            data: Some(v2_store::encode(store, None).to_string().into()),
            metadata: Some(SnapshotMetadata {
                conf_state: Some(conf_state),
                index: Some(1),
                term: Some(1),
            }),
        }
    }

    #[test]
    fn members_of_an_old_cluster_go_and_promotions_count() {
        let mut database = roster(&[(1, false), (2, true), (3, false)]);
        database.publish(MemberId(2), "two".to_owned(), Vec::new());
        let store = roster(&[(1, false), (2, false)]);
        let right = corrected_members(&database, &snapshot(&store)).unwrap();
        let mut expected = store.clone();
        expected.publish(MemberId(2), "two".to_owned(), Vec::new());
        assert_eq!(right, Some(expected));
        assert_eq!(corrected_members(&store, &snapshot(&store)).unwrap(), None);
    }

    #[test]
    fn changes_behind_the_snapshot_are_applied_to_its_members() {
        let store = roster(&[(1, false)]);
        let learner = Member::new(MemberId(2), vec!["http://p:2".to_owned()], true);
        let same_url = Member::new(MemberId(3), vec!["http://p:2".to_owned()], false);
        let changes = [
            Change::Add(learner),
            Change::Add(same_url),
            Change::Promote(MemberId(2)),
        ];
        let entry = |change: &Change| Entry {
            r#type: Some(EntryType::EntryConfChange as i32),
            data: Some(change.to_wire(1, &store).encode_to_vec().into()),
            ..Entry::default()
        };
        let entries: Vec<Entry> = changes.iter().map(entry).collect();
        assert_eq!(after(store, &entries), roster(&[(1, false), (2, false)]));
    }
}
