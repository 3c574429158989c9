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
use kvorum_storage::wal::Recovered;
use prost::Message as _;

use crate::cluster::{Change, Member, Roster};

/// Reasons a member cannot force a new cluster. Nothing is changed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum RescueError {
    /// The member is a learner, so it could not become the leader.
    #[error(
        "member {0} is a learner and cannot form a single-member cluster; force a new cluster with the data of a voter, \
         or restore a snapshot of this one"
    )]
    Learner(MemberId),
    /// The member is not in its own membership list.
    #[error(
        "member {0} is not in the member list stored in its data directory; force a new cluster with the data \
         of another member, or restore a snapshot of this one"
    )]
    Stranger(MemberId),
    /// An entry cannot be read.
    #[error("the membership change at index {0} cannot be read: {1}")]
    Change(u64, String),
}

/// The log changes that turn a member into a single-member cluster.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Rescue {
    /// The removals to append atomically; empty if there are no other members.
    pub changes: Vec<Entry>,
    /// Number of entries dropped, starting at an uncommitted removal of this member.
    pub discarded: usize,
    /// How many entries were kept that were not known to be committed.
    pub adopted: usize,
    /// The removed members, by ascending ID.
    pub removed: Vec<MemberId>,
}

/// Marks the recovered log as committed and plans the removal of all other members. `membership` is the state
/// at the log's snapshot record.
///
/// # Errors
/// See [`RescueError`].
pub fn go_alone(
    local_id: MemberId,
    membership: &Roster,
    recovered: &mut Recovered,
) -> Result<Rescue, RescueError> {
    let mut membership = membership.clone();
    let known_commit = recovered.hard_state.commit();
    let mut kept = 0;
    for entry in &recovered.entries {
        let change = change_in(entry, &membership)?;
        if entry.index() > known_commit && change == Some(Change::Remove(local_id)) {
            break;
        }
        if let Some(change) = change {
            membership.apply(change);
        }
        kept += 1;
    }
    match membership.member(local_id) {
        Some(member) if !member.is_learner => {}
        Some(_) => return Err(RescueError::Learner(local_id)),
        None => return Err(RescueError::Stranger(local_id)),
    }
    let discarded = recovered.entries.len() - kept;
    recovered.entries.truncate(kept);
    let commit = recovered.snapshot.index() + kept as u64;
    recovered.hard_state.commit = Some(commit);
    let others = membership.members().map(Member::id).filter(|id| *id != local_id);
    let removed: Vec<MemberId> = others.collect();
    let term = recovered.hard_state.term();
    let changes = (commit + 1..).zip(&removed).map(|(index, id)| Entry {
        r#type: Some(EntryType::EntryConfChange as i32),
        term: Some(term),
        index: Some(index),
        data: Some(
            Change::Remove(*id)
                .to_wire(0, &membership)
                .encode_to_vec()
                .into(),
        ),
    });
    Ok(Rescue {
        changes: changes.collect(),
        discarded,
        adopted: usize::try_from(commit.saturating_sub(known_commit)).unwrap_or(usize::MAX),
        removed,
    })
}

/// Returns `None` unless the entry is a membership change that apply would accept.
fn change_in(entry: &Entry, membership: &Roster) -> Result<Option<Change>, RescueError> {
    if entry.r#type() != EntryType::EntryConfChange {
        return Ok(None);
    }
    let unreadable = |reason: String| RescueError::Change(entry.index(), reason);
    let change = ConfChange::decode(entry.data()).map_err(|error| unreadable(error.to_string()))?;
    let change = Change::from_wire(&change).map_err(|error| unreadable(error.to_string()))?;
    Ok(membership.check(&change).is_ok().then_some(change))
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use kvorum_proto::ids::ClusterId;
    use kvorum_proto::raftpb::HardState;
    use kvorum_proto::walpb::Snapshot;
    use kvorum_storage::wal::Metadata;

    use super::*;

    const THIS: MemberId = MemberId(2);

    fn member(id: u64, is_learner: bool) -> Member {
        Member::new(MemberId(id), vec![format!("http://m{id}")], is_learner)
    }

    fn roster(voters: &[u64], learners: &[u64]) -> Roster {
        let mut membership = Roster::new();
        let voters = voters.iter().map(|id| member(*id, false));
        for member in voters.chain(learners.iter().map(|id| member(*id, true))) {
            membership.apply(Change::Add(member));
        }
        membership
    }

    /// A log after a snapshot at index 10. `None` stands for a normal entry.
    fn recovered(entries: &[Option<Change>], commit: u64) -> Recovered {
        let entry = |(index, change): (u64, &Option<Change>)| {
            let change = change.as_ref();
            let data = change.map(|change| change.to_wire(9, &Roster::new()).encode_to_vec());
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
        Recovered {
            metadata: Metadata {
                node: THIS,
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

    fn check(
        membership: &Roster,
        entries: &[Option<Change>],
        commit: u64,
        (kept, adopted, discarded, removed): (usize, usize, usize, &[u64]),
    ) {
        let mut log = recovered(entries, commit);
        let plan = go_alone(THIS, membership, &mut log).expect("a voter");
        assert_eq!((log.entries.len(), plan.discarded), (kept, discarded));
        assert_eq!(plan.adopted, adopted);
        let ids: Vec<u64> = plan.removed.iter().map(|id| id.0).collect();
        assert_eq!(ids, removed);
        let end = 10 + kept as u64;
        assert_eq!(log.hard_state.commit(), end);
        for (position, change) in plan.changes.iter().enumerate() {
            assert_eq!((change.index(), change.term()), (end + 1 + position as u64, 4));
            let wire = ConfChange::decode(change.data()).expect("a change");
            let decoded = Change::from_wire(&wire).expect("a change");
            assert_eq!(decoded, Change::Remove(plan.removed[position]));
        }
        assert_eq!(plan.changes.len(), removed.len());
    }

    #[test]
    fn survivor_keeps_its_whole_log_and_the_others_leave() {
        let three = roster(&[1, 2, 3], &[]);
        check(&three, &[], 10, (0, 0, 0, &[1, 3]));
        check(&three, &[None, None, None], 12, (3, 1, 0, &[1, 3]));
        check(&three, &[None, None, None], 10, (3, 3, 0, &[1, 3]));
        // Membership changes take effect even if uncommitted.
        let remove = Some(Change::Remove(MemberId(1)));
        let add = Some(Change::Add(member(4, true)));
        let both = [remove, add, None];
        check(&three, &both, 11, (3, 2, 0, &[3, 4]));
        // An invalid change has no effect.
        let again = Some(Change::Add(member(3, true)));
        check(&three, &[again], 11, (1, 0, 0, &[1, 3]));
    }

    #[test]
    fn the_only_voter_keeps_all_it_has() {
        check(&roster(&[2], &[]), &[None, None], 10, (2, 2, 0, &[]));
        check(&roster(&[2], &[7]), &[None, None], 10, (2, 2, 0, &[7]));
        let second = Some(Change::Add(member(5, false)));
        let entries = [None, second, None];
        check(&roster(&[2], &[]), &entries, 10, (3, 3, 0, &[5]));
    }

    #[test]
    fn uncommitted_removal_of_the_survivor_is_dropped() {
        let three = roster(&[1, 2, 3], &[]);
        let removal = [None, Some(Change::Remove(THIS)), None];
        check(&three, &removal, 10, (1, 1, 2, &[1, 3]));
        let mut log = recovered(&removal, 12);
        let refused = go_alone(THIS, &three, &mut log).expect_err("it was removed");
        assert_eq!(refused, RescueError::Stranger(THIS));
    }

    #[test]
    fn promotion_in_the_uncommitted_log_counts() {
        let learns = roster(&[1], &[2]);
        let promotion = [Some(Change::Promote(THIS))];
        check(&learns, &promotion, 10, (1, 1, 0, &[1]));
    }

    #[test]
    fn who_has_no_vote_is_refused() {
        let refused = |membership: &Roster| {
            let mut log = recovered(&[], 10);
            go_alone(THIS, membership, &mut log).expect_err("no vote")
        };
        assert_eq!(refused(&roster(&[1], &[2])), RescueError::Learner(THIS));
        assert_eq!(refused(&roster(&[1], &[])), RescueError::Stranger(THIS));
    }
}
