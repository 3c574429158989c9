//! Decides what the HashKV of its peers says about a member's own data.

use std::collections::BTreeMap;

use kvorum_mvcc::{HashKv, Interval, NEVER_COMPACTED, View};
use kvorum_proto::ids::MemberId;

use super::vote::{VoteResult, tally_votes};
use crate::cluster::Membership;

/// A peer's answer to a request for its hash.
#[derive(Clone, Copy, Debug)]
pub struct PeerHash {
    /// The hash, with the revisions that it covers.
    pub hash: HashKv,
    /// The peer's newest revision.
    pub current_revision: i64,
}

/// How a member's hash response counts in the majority vote.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum HashVote {
    /// The peer has this hash of the same revisions.
    Hash(u32),
    /// The peer has a revision that this member lacks although it has applied the whole log.
    RevisionAhead,
    /// The peer's compact revision is ahead of this member's.
    CompactionAhead,
}

/// What one comparison has shown about the member that made it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum HashVerdict {
    /// No peer has sent a hash that can be compared.
    Unknown,
    /// All hashes that can be compared equal this member's.
    Equal,
    /// Most voters have this member's hash, and these peers have another.
    Confirmed(Vec<MemberId>),
    /// These peers have another hash, and there is no clear majority.
    Disputed(Vec<MemberId>),
    /// These peers have another hash, and most voters agree on one that is not this member's.
    Outvoted(Vec<MemberId>),
}

impl HashVerdict {
    /// The peers whose hash is not this member's.
    pub fn differing_peers(&self) -> &[MemberId] {
        match self {
            Self::Unknown | Self::Equal => &[],
            Self::Confirmed(peers) | Self::Disputed(peers) | Self::Outvoted(peers) => peers,
        }
    }
}

/// Judges the member `local` by its peers' `answers`. It has computed `ours` from `keys`. `newest` and `membership` come
/// from a linearizable read that began after the last answer had arrived.
pub fn judge_own_hash(
    local: MemberId,
    (ours, keys): (HashKv, &View),
    (newest, membership): (&View, &Membership),
    answers: &BTreeMap<MemberId, PeerHash>,
) -> HashVerdict {
    let own_vote = HashVote::Hash(ours.hash);
    let classify = |(id, theirs): (&MemberId, &PeerHash)| {
        membership.member(*id)?;
        let vote = classify_peer_hash(ours, keys, Some(newest), *theirs);
        Some((*id, vote.ok()?))
    };
    let mut votes: BTreeMap<_, _> = answers.iter().filter_map(classify).collect();
    if votes.is_empty() {
        return HashVerdict::Unknown;
    }
    let differing = votes.iter().filter(|(_, vote)| **vote != own_vote);
    let differing = Vec::from_iter(differing.map(|(id, _)| *id));
    if differing.is_empty() {
        return HashVerdict::Equal;
    }
    // A later compaction hides whether there were live keys, without which healthy members may differ.
    if ours.revision < keys.compact_revision() {
        return HashVerdict::Unknown;
    }
    votes.insert(local, own_vote);
    match tally_votes(membership, &votes) {
        // An only voter is a majority, but against its learner that is one word against another.
        _ if membership.voters().count() < 2 => HashVerdict::Disputed(differing),
        VoteResult::Majority { outvoted } if outvoted.contains(&local) => {
            HashVerdict::Outvoted(differing)
        }
        VoteResult::Majority { .. } => HashVerdict::Confirmed(differing),
        VoteResult::Split | VoteResult::TooFew => HashVerdict::Disputed(differing),
    }
}

/// The revision at which to ask a peer for the hash of the keys at `revision`. For the compact revision, peers return the
/// hash from before the compaction, and only revision 0 hashes their current data.
pub fn revision_to_request(revision: i64, compact_revision: i64) -> i64 {
    if revision == compact_revision {
        0
    } else {
        revision
    }
}

/// Converts a peer's hash into a vote, or explains why it is not comparable. `newest` is a view at least as
/// recent as any healthy peer's.
///
/// # Errors
/// Two healthy members could have these hashes.
pub fn classify_peer_hash(
    ours: HashKv,
    keys: &View,
    newest: Option<&View>,
    peer: PeerHash,
) -> Result<HashVote, String> {
    let theirs = peer.hash;
    if newest.is_some_and(|newest| peer.current_revision > newest.current_revision()) {
        return Ok(HashVote::RevisionAhead);
    }
    if newest.is_some_and(|newest| theirs.compact_revision > newest.compact_revision()) {
        return Ok(HashVote::CompactionAhead);
    }
    if (theirs.compact_revision, theirs.revision) != (ours.compact_revision, ours.revision) {
        return Err(format!(
            "hashes are not comparable: the peer hashed revisions {} to {}, this member {} to {}",
            theirs.compact_revision, theirs.revision, ours.compact_revision, ours.revision
        ));
    }
    // Without a live key, etcd's hash includes compacted records until they are removed, so healthy members may differ.
    if theirs.hash != ours.hash
        && ours.compact_revision != NEVER_COMPACTED
        && matches!(keys.count(&Interval::all(), ours.revision), Ok(0))
    {
        return Err(
            "hash mismatch ignored: without live keys, healthy members' hashes can differ while \
             a compaction runs"
                .to_owned(),
        );
    }
    Ok(HashVote::Hash(theirs.hash))
}

#[cfg(test)]
mod tests {
    use kvorum_mvcc::Store;
    use kvorum_proto::ids::LeaseId;

    use super::*;

    fn peer_hash_at(store: &Store, revision: i64) -> PeerHash {
        PeerHash {
            hash: store.view().hash_kv(revision).unwrap(),
            current_revision: store.current_revision(),
        }
    }

    fn put_test_key(store: &mut Store) {
        let mut txn = store.begin();
        txn.put(b"k", b"v", LeaseId(0));
        txn.finish();
    }

    #[test]
    fn hash_check_flags_peer_ahead_of_linearizable_read() {
        let mut store = Store::new();
        put_test_key(&mut store);
        let (keys, ours) = (store.view(), peer_hash_at(&store, 0).hash);
        let check = |store: &Store, newest| {
            classify_peer_hash(ours, &keys, newest, peer_hash_at(store, 2)).ok()
        };
        assert_eq!(check(&store, Some(&keys)), Some(HashVote::Hash(ours.hash)));
        store.compact(1).unwrap();
        assert_eq!(check(&store, None), None);
        assert_eq!(check(&store, Some(&keys)), Some(HashVote::CompactionAhead));
        put_test_key(&mut store);
        assert_eq!(check(&store, Some(&keys)), Some(HashVote::RevisionAhead));
    }

    #[test]
    fn compacting_last_key_deletion_causes_no_hash_mismatch() {
        let mut store = Store::new();
        put_test_key(&mut store);
        store.compact(2).unwrap();
        let mut txn = store.begin();
        txn.delete_range(&Interval::all());
        txn.finish();
        let (keys, ours) = (store.view(), peer_hash_at(&store, 0).hash);
        store.compact(3).unwrap();
        let theirs = peer_hash_at(&store, 3);
        assert_eq!(theirs.hash.compact_revision, ours.compact_revision);
        assert_ne!(theirs.hash.hash, ours.hash);
        assert!(classify_peer_hash(ours, &keys, None, theirs).is_err());
    }
}
