//! Recovers the true membership from data written by etcd before 3.6.
//!
//! Those releases read the membership from the v2 store, which they rebuild from the newest `.snap` file and the
//! log after it. The copy in their database can be wrong unnoticed: `snapshot restore` of 3.4 leaves the old
//! cluster's members in it, and 3.5.1 never updates a member once it is added, so peer URLs, client URLs and
//! promotions are missing.
//!
//! Source: etcd v3.5.1, `server/etcdserver/api/membership/cluster.go` (`Recover`,
//! `ValidateConfigurationChange`), `store.go` (`unsafeSaveMemberToBackend`).

use kvorum_mvcc::Store;
use kvorum_proto::ids::MemberId;
use kvorum_proto::raftpb::{Entry, Snapshot};

use super::OFFLINE_IDENTITY;
use crate::apply::{Apply, ApplyEffect, ApplyInput};
use crate::backend::import::BackendMetadata;
use crate::backend::{V2StoreError, v2_store};
use crate::cluster::{Membership, MembershipChange};
use crate::legacy_v2::V2Effect;
use crate::stop::FatalError;

pub(super) fn apply_conf_change(store: &mut Membership, entry: &Entry) {
    // Every member rejects an invalid membership change.
    let change = MembershipChange::from_entry(entry);
    if let Some(change) = change.filter(|it| store.check_change(it).is_ok()) {
        store.apply(change);
    }
}

/// Returns the positions of the entries that add a learner beyond etcd's limit. etcd logs such a request and rejects it when it is
/// applied, while we check the limit before. Late 3.5 releases let the limit be raised, which shows in `database`.
pub(super) fn find_rejected_learners(
    entries: &[Entry],
    start: &Membership,
    database: &Membership,
) -> Vec<usize> {
    let (mut store, mut rejected) = (start.clone(), Vec::new());
    for (position, entry) in entries.iter().enumerate() {
        if let Some(MembershipChange::Add(added)) = MembershipChange::from_entry(entry)
            && added.is_learner
            && store.check_learner_limit(1).is_err()
            && database.member(added.id()).is_none()
            && !database.is_removed(added.id())
        {
            rejected.push(position);
        } else {
            apply_conf_change(&mut store, entry);
        }
    }
    rejected
}

/// Applies the membership changes and published attributes among `entries`. Fails with the reason why one cannot be
/// applied.
pub(super) fn replay_membership(
    start: Membership,
    entries: &[Entry],
) -> Result<Membership, String> {
    let mut metadata = BackendMetadata::default();
    metadata.cluster.membership = start;
    let mut apply = Apply::restore(OFFLINE_IDENTITY, metadata, Store::new(), Vec::new());
    for entry in entries {
        // These are the entries that change etcd's own records in the v2 store.
        let effect = V2Effect::from_entry(entry, &apply.cluster().membership);
        if !matches!(effect, Some(V2Effect::Skip(_))) {
            continue;
        }
        // Apply accepts no gap in the log, and the other entries have been left out.
        let index = Some(apply.applied_index().0 + 1);
        let renumbered = Entry {
            index,
            ..entry.clone()
        };
        apply.input(ApplyInput::Committed(vec![renumbered]));
        while let Some(effect) = apply.take_effect() {
            if let ApplyEffect::Stop(FatalError { reason, .. }) = effect {
                return Err(reason);
            }
        }
    }
    Ok(apply.cluster().membership.clone())
}

/// Returns the members in the v2 store of a Raft snapshot.
///
/// When a learner's peer URLs are updated, etcd 3.4 and early 3.5 list it as a voter from then on, but their Raft still
/// gives it no vote. Our voters follow from the list, so it has to agree with Raft, or our quorum would not be theirs.
pub(super) fn members_of_snapshot(snapshot: &Snapshot) -> Result<Membership, V2StoreError> {
    let mut store = v2_store::decode_membership(snapshot.data())?;
    let voting = snapshot
        .metadata
        .as_ref()
        .and_then(|it| it.conf_state.as_ref());
    for id in voting.iter().flat_map(|it| &it.learners) {
        if let Some(mut member) = store.member(MemberId(*id)).cloned() {
            member.is_learner = true;
            store.apply(MembershipChange::Add(member));
        }
    }
    Ok(store)
}

/// Corrects the membership of a snapshot from an etcd leader. Returns `None` if it is already right. Later releases
/// derive the v2 store that they send from their database, so it is right for all of them.
///
/// # Errors
///
/// [`V2StoreError`] if the snapshot's v2 store is corrupt.
pub fn correct_membership_from_snapshot(
    database: &Membership,
    snapshot: &Snapshot,
) -> Result<Option<Membership>, V2StoreError> {
    // Kvorum 0.1 and older sent no v2 store, so there is nothing to compare with.
    if snapshot.data().is_empty() {
        return Ok(None);
    }
    let mut store = members_of_snapshot(snapshot)?;
    for id in database.removed_ids() {
        if store.member(id).is_none() {
            store.apply(MembershipChange::Remove(id));
        }
    }
    let has_members = store.members().next().is_some();
    Ok((has_members && store != *database).then_some(store))
}

#[cfg(test)]
mod tests {
    use kvorum_proto::etcdserverpb::Request;
    use kvorum_proto::raftpb::{ConfState, EntryType, SnapshotMetadata};
    use prost::Message as _;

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
        Snapshot {
            data: Some(v2_store::encode_membership(store, None).to_string().into()),
            metadata: None,
        }
    }

    fn learner(id: u64, url: &str) -> ClusterMember {
        ClusterMember::new(MemberId(id), vec![url.to_owned()], true)
    }

    fn conf_change_entry(change: &MembershipChange) -> Entry {
        let wire = change.to_wire(1, &Membership::new());
        Entry {
            r#type: Some(EntryType::EntryConfChange as i32),
            data: Some(wire.encode_to_vec().into()),
            ..Entry::default()
        }
    }

    #[test]
    fn stale_database_membership_is_corrected_from_v2_store() {
        let mut store = membership_with(&[(1, false), (2, false)]);
        store.set_attributes(MemberId(2), "two".to_owned(), vec!["http://c".to_owned()]);
        let snapshot = snapshot_with_members(&store);
        let mut moved = store.clone();
        moved.apply(MembershipChange::Update(learner(1, "http://old")));
        for database in [
            membership_with(&[(1, false), (2, true), (3, false)]),
            membership_with(&[(1, false), (2, false)]),
            moved,
        ] {
            let corrected = correct_membership_from_snapshot(&database, &snapshot).unwrap();
            assert_eq!(corrected.as_ref(), Some(&store));
        }
        assert_eq!(
            correct_membership_from_snapshot(&store, &snapshot).unwrap(),
            None
        );
    }

    #[test]
    fn learner_that_etcd_lists_as_a_voter_gets_no_vote() {
        let listed = membership_with(&[(1, false), (2, false)]);
        let mut snapshot = snapshot_with_members(&listed);
        snapshot.metadata = Some(SnapshotMetadata {
            conf_state: Some(ConfState {
                voters: vec![1],
                learners: vec![2],
                ..ConfState::default()
            }),
            ..SnapshotMetadata::default()
        });
        let corrected = correct_membership_from_snapshot(&listed, &snapshot).unwrap();
        assert_eq!(corrected, Some(membership_with(&[(1, false), (2, true)])));
    }

    #[test]
    fn conf_changes_after_the_snapshot_update_its_membership() {
        let changes = [
            MembershipChange::Add(learner(2, "http://old")),
            MembershipChange::Add(learner(3, "http://old")),
            MembershipChange::Update(learner(2, "http://p:2")),
            MembershipChange::Promote(MemberId(2)),
        ];
        let mut entries: Vec<Entry> = changes.iter().map(conf_change_entry).collect();
        let publish = Request {
            method: "PUT".to_owned(),
            path: "/0/members/2/attributes".to_owned(),
            val: r#"{"name":"two","clientURLs":["http://c"]}"#.to_owned(),
            id: 7,
            ..Request::default()
        };
        entries.push(Entry {
            data: Some(publish.encode_to_vec().into()),
            ..Entry::default()
        });
        let mut expected = membership_with(&[(1, false), (2, false)]);
        expected.set_attributes(MemberId(2), "two".to_owned(), vec!["http://c".to_owned()]);
        let replayed = replay_membership(membership_with(&[(1, false)]), &entries);
        assert_eq!(replayed, Ok(expected));
    }

    #[test]
    fn second_learner_counts_only_if_etcd_accepted_it() {
        let start = membership_with(&[(1, false), (2, true)]);
        let with_third = membership_with(&[(1, false), (2, true), (3, true)]);
        for database in [&start, &with_third] {
            let add = MembershipChange::Add(learner(3, "http://p:3"));
            let mut entries = vec![conf_change_entry(&add)];
            for position in find_rejected_learners(&entries, &start, database) {
                entries.remove(position);
            }
            let replayed = replay_membership(start.clone(), &entries);
            assert_eq!(replayed.as_ref(), Ok(database));
        }
    }
}
