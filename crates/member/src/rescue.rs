//! Implements `--force-new-cluster`: turns a surviving member into a single-member cluster.
//!
//! # Overview
//!
//! A follower learns of commits late, so its last entries may have been acknowledged to clients without being
//! marked committed. Unlike etcd, we therefore treat the whole log as committed: applying an unacknowledged
//! write is allowed, losing an acknowledged one is not. If the others committed different entries, those are
//! lost either way. The one exception is an uncommitted removal of this member, which is dropped with all
//! later entries.
//!
//! A committed removal is then appended for every other member. The member and cluster IDs stay the same.
//!
//! The removals and their commit index are written as one WAL group, so a crash keeps all or none of them,
//! and restarting with the flag is safe.
//!
//! Source: etcd v3.7.1 `server/etcdserver/bootstrap.go` (`bootstrapWALFromSnapshot`), `server/storage/util.go`
//! (`CreateConfigChangeEnts`).

use kvorum_proto::ids::MemberId;
use kvorum_proto::raftpb::{ConfChange, Entry, EntryType};
use kvorum_storage::wal::RecoveredRaftState;
use prost::Message as _;

use crate::cluster::{ClusterMember, Membership, MembershipChange};

/// Reasons a member cannot force a new cluster. Nothing is changed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ForceNewClusterError {
    /// The member is a learner, so a new cluster forced from its data would have no voter.
    #[error(
        "member {0} is a learner and cannot form a single-member cluster; force a new cluster \
         with the data of a voter, or run this member with --kvorum-recover=plan"
    )]
    Learner(MemberId),
    /// The member is missing from the membership in its own data directory, so it cannot force a new cluster.
    #[error(
        "member {0} is not in the member list stored in its data directory; force a new cluster \
         with the data of another member, or restore a snapshot of this member"
    )]
    NotAMember(MemberId),
    /// A membership change in the log cannot be decoded.
    #[error(
        "cannot force a new cluster: the membership change at log index {0} cannot be read: {1}"
    )]
    Change(u64, String),
}

/// The log changes that turn a member into a single-member cluster.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct ForceNewClusterPlan {
    /// The log entries that remove all other members, to append atomically; empty if there are none.
    pub changes: Vec<Entry>,
    /// Number of entries dropped, starting at an uncommitted removal of this member.
    pub discarded: usize,
    /// The number of log entries that the forced cluster keeps although they were not known to be committed.
    pub adopted: usize,
    /// The other members, which forcing a new cluster removes, by ascending ID.
    pub removed: Vec<MemberId>,
}

/// Marks the recovered log as committed and plans the removal of all other members. `membership` is the state
/// at the log's snapshot record.
///
/// # Errors
/// See [`ForceNewClusterError`].
pub fn plan_force_new_cluster(
    local_id: MemberId,
    membership: &Membership,
    recovered: &mut RecoveredRaftState,
) -> Result<ForceNewClusterPlan, ForceNewClusterError> {
    plan_single_member(local_id, membership, recovered, Learners::Refuse)
}

/// What becomes of a survivor that is a learner.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Learners {
    Refuse,
    /// For a recovery, whose plan has told the operator what a learner may lack.
    Promote,
}

pub(crate) fn plan_single_member(
    local_id: MemberId,
    membership: &Membership,
    recovered: &mut RecoveredRaftState,
    learners: Learners,
) -> Result<ForceNewClusterPlan, ForceNewClusterError> {
    let mut membership = membership.clone();
    let known_commit = recovered.hard_state.commit();
    let mut kept = 0;
    for entry in &recovered.entries {
        let change = accepted_membership_change(entry, &membership)?;
        // Adopting this entry would leave the survivor outside its own cluster.
        if entry.index() > known_commit && change == Some(MembershipChange::Remove(local_id)) {
            break;
        }
        if let Some(change) = change {
            membership.apply(change);
        }
        kept += 1;
    }
    let promotion = match membership.member(local_id) {
        Some(member) if !member.is_learner => None,
        Some(_) if learners == Learners::Promote => Some(MembershipChange::Promote(local_id)),
        Some(_) => return Err(ForceNewClusterError::Learner(local_id)),
        None => return Err(ForceNewClusterError::NotAMember(local_id)),
    };
    let discarded = recovered.entries.len() - kept;
    recovered.entries.truncate(kept);
    let commit = recovered.snapshot.index() + kept as u64;
    recovered.hard_state.commit = Some(commit);
    let others = membership
        .members()
        .map(ClusterMember::id)
        .filter(|id| *id != local_id);
    let removed: Vec<MemberId> = others.collect();
    let term = recovered.hard_state.term();
    // The promotion comes first, so that there is always a voter.
    let removals = removed.iter().map(|id| MembershipChange::Remove(*id));
    let changes = (commit + 1..).zip(promotion.into_iter().chain(removals));
    let changes = changes.map(|(index, change)| Entry {
        r#type: Some(EntryType::EntryConfChange as i32),
        term: Some(term),
        index: Some(index),
        data: Some(change.to_wire(0, &membership).encode_to_vec().into()),
    });
    Ok(ForceNewClusterPlan {
        changes: changes.collect(),
        discarded,
        adopted: usize::try_from(commit.saturating_sub(known_commit)).unwrap_or(usize::MAX),
        removed,
    })
}

/// Returns `None` unless the entry is a membership change that apply would accept.
fn accepted_membership_change(
    entry: &Entry,
    membership: &Membership,
) -> Result<Option<MembershipChange>, ForceNewClusterError> {
    if entry.r#type() != EntryType::EntryConfChange {
        return Ok(None);
    }
    let unreadable = |reason: String| ForceNewClusterError::Change(entry.index(), reason);
    let change = ConfChange::decode(entry.data()).map_err(|error| unreadable(error.to_string()))?;
    let change =
        MembershipChange::from_wire(&change).map_err(|error| unreadable(error.to_string()))?;
    Ok(membership.check_change(&change).is_ok().then_some(change))
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use kvorum_proto::ids::ClusterId;
    use kvorum_proto::raftpb::HardState;
    use kvorum_proto::walpb::Snapshot;
    use kvorum_storage::wal::WalMetadata;

    use super::*;

    const SURVIVOR: MemberId = MemberId(2);

    fn member(id: u64, is_learner: bool) -> ClusterMember {
        ClusterMember::new(MemberId(id), vec![format!("http://m{id}")], is_learner)
    }

    fn membership_with(voters: &[u64], learners: &[u64]) -> Membership {
        let mut membership = Membership::new();
        let voters = voters.iter().map(|id| member(*id, false));
        for member in voters.chain(learners.iter().map(|id| member(*id, true))) {
            membership.apply(MembershipChange::Add(member));
        }
        membership
    }

    /// A log after a snapshot at index 10. `None` stands for a normal entry.
    fn recovered_log(entries: &[Option<MembershipChange>], commit: u64) -> RecoveredRaftState {
        let entry = |(index, change): (u64, &Option<MembershipChange>)| {
            let change = change.as_ref();
            let data = change.map(|change| change.to_wire(9, &Membership::new()).encode_to_vec());
            let kind = match data {
                Some(_) => EntryType::EntryConfChange,
                None => EntryType::EntryNormal,
            };
            Entry {
                r#type: Some(kind as i32),
                term: Some(3),
                index: Some(index),
                data: data.map(Bytes::from),
            }
        };
        RecoveredRaftState {
            metadata: WalMetadata {
                node: SURVIVOR,
                cluster: ClusterId(1),
            },
            hard_state: HardState {
                term: Some(4),
                vote: Some(1),
                commit: Some(commit),
            },
            snapshot: Snapshot {
                index: Some(10),
                term: Some(3),
                conf_state: None,
            },
            entries: (11..).zip(entries).map(entry).collect(),
        }
    }

    fn assert_plan(
        membership: &Membership,
        entries: &[Option<MembershipChange>],
        commit: u64,
        (kept, adopted, discarded, removed): (usize, usize, usize, &[u64]),
    ) {
        let mut log = recovered_log(entries, commit);
        let plan = plan_force_new_cluster(SURVIVOR, membership, &mut log).expect("a voter");
        assert_eq!((log.entries.len(), plan.discarded), (kept, discarded));
        assert_eq!(plan.adopted, adopted);
        let ids: Vec<u64> = plan.removed.iter().map(|id| id.0).collect();
        assert_eq!(ids, removed);
        let end = 10 + kept as u64;
        assert_eq!(log.hard_state.commit(), end);
        for (position, change) in plan.changes.iter().enumerate() {
            assert_eq!(
                (change.index(), change.term()),
                (end + 1 + position as u64, 4)
            );
            let wire = ConfChange::decode(change.data()).expect("a change");
            let decoded = MembershipChange::from_wire(&wire).expect("a change");
            assert_eq!(decoded, MembershipChange::Remove(plan.removed[position]));
        }
        assert_eq!(plan.changes.len(), removed.len());
    }

    #[test]
    fn force_new_cluster_keeps_log_and_removes_other_members() {
        let three = membership_with(&[1, 2, 3], &[]);
        assert_plan(&three, &[], 10, (0, 0, 0, &[1, 3]));
        assert_plan(&three, &[None, None, None], 12, (3, 1, 0, &[1, 3]));
        assert_plan(&three, &[None, None, None], 10, (3, 3, 0, &[1, 3]));
        // Membership changes take effect even if uncommitted.
        let remove = Some(MembershipChange::Remove(MemberId(1)));
        let add = Some(MembershipChange::Add(member(4, true)));
        let both = [remove, add, None];
        assert_plan(&three, &both, 11, (3, 2, 0, &[3, 4]));
        // An invalid membership change has no effect.
        let again = Some(MembershipChange::Add(member(3, true)));
        assert_plan(&three, &[again], 11, (1, 0, 0, &[1, 3]));
    }

    #[test]
    fn force_new_cluster_on_single_voter_keeps_all_entries() {
        assert_plan(
            &membership_with(&[2], &[]),
            &[None, None],
            10,
            (2, 2, 0, &[]),
        );
        assert_plan(
            &membership_with(&[2], &[7]),
            &[None, None],
            10,
            (2, 2, 0, &[7]),
        );
        let second = Some(MembershipChange::Add(member(5, false)));
        let entries = [None, second, None];
        assert_plan(&membership_with(&[2], &[]), &entries, 10, (3, 3, 0, &[5]));
    }

    #[test]
    fn force_new_cluster_drops_uncommitted_removal_of_itself() {
        let three = membership_with(&[1, 2, 3], &[]);
        let removal = [None, Some(MembershipChange::Remove(SURVIVOR)), None];
        assert_plan(&three, &removal, 10, (1, 1, 2, &[1, 3]));
        let mut log = recovered_log(&removal, 12);
        let refused =
            plan_force_new_cluster(SURVIVOR, &three, &mut log).expect_err("it was removed");
        assert_eq!(refused, ForceNewClusterError::NotAMember(SURVIVOR));
    }

    #[test]
    fn force_new_cluster_honors_own_uncommitted_promotion() {
        let learns = membership_with(&[1], &[2]);
        let promotion = [Some(MembershipChange::Promote(SURVIVOR))];
        assert_plan(&learns, &promotion, 10, (1, 1, 0, &[1]));
    }

    #[test]
    fn learner_or_non_member_cannot_force_new_cluster() {
        let refused = |membership: &Membership| {
            let mut log = recovered_log(&[], 10);
            plan_force_new_cluster(SURVIVOR, membership, &mut log).expect_err("no vote")
        };
        assert_eq!(
            refused(&membership_with(&[1], &[2])),
            ForceNewClusterError::Learner(SURVIVOR)
        );
        assert_eq!(
            refused(&membership_with(&[1], &[])),
            ForceNewClusterError::NotAMember(SURVIVOR)
        );
    }
}
