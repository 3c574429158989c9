//! Collects every member's HashKV at one revision and determines the majority.

use std::collections::BTreeMap;
use std::time::Duration;

use kvorum_member::divergence::{VoteResult, tally_votes};
use kvorum_mvcc::{HashKv, Interval, NEVER_COMPACTED, View};
use kvorum_proto::ids::MemberId;
use tokio::task::JoinSet;
use tokio::time::sleep;
use tracing::warn;

use super::alarm::WHOLE_CLUSTER;
use crate::MemberHandle;
use crate::peer::hashes::{self, HashError, PeerHash};

/// Delay before asking a lagging peer for its hash again, and before confirming a hash mismatch.
const RETRY_PAUSE: Duration = Duration::from_millis(200);

/// Maximum retries of a hash request to a peer that has not reached the revision.
const RETRIES_MAX: u32 = 3;

/// The hash that members compare.
#[derive(Clone, Copy, Debug)]
pub(super) enum HashTarget {
    /// The hash at this member's current revision.
    Current,
    /// Like `Current`, but peers must also not be ahead of a linearizable read on this member.
    Linearizable,
    /// The hash that one of this member's compactions has computed.
    Compaction(HashKv),
}

/// How a member's hash response counts in the majority vote.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum HashVote {
    Hash(u32),
    /// The peer has a revision that this member lacks although it has applied the whole log.
    RevisionAhead,
    /// The peer's compact revision is ahead of this member's.
    CompactionAhead,
}

/// The result of comparing all members' key-value hashes.
#[derive(Debug)]
pub(super) struct HashComparison {
    pub(super) local_hash: HashKv,
    /// Peers whose hashes are comparable with `local_hash`.
    pub(super) votes: BTreeMap<MemberId, (HashVote, PeerHash)>,
    /// Number of peers whose hash could not be compared.
    pub(super) skipped: usize,
    pub(super) tally: VoteResult,
}

impl HashComparison {
    /// Compares hashes. A mismatch counts only if a second comparison blames the same members, so that
    /// neither a lost response nor a hash taken during an etcd member's compaction raises an alarm. Returns
    /// `None` if inconclusive.
    pub(super) async fn compare_hashes_and_recheck_mismatch(
        member: &MemberHandle,
        target: HashTarget,
    ) -> Option<Self> {
        let first = Self::compare_once(member, target).await?;
        if first.corrupt_members().is_empty() {
            return Some(first);
        }
        sleep(RETRY_PAUSE).await;
        let second = Self::compare_once(member, target).await?;
        // A split blames no particular member, so it contradicts no result of the second
        // comparison.
        let confirms = |id: &MemberId| {
            first.tally == VoteResult::Split || first.corrupt_members().contains(id)
        };
        second
            .corrupt_members()
            .iter()
            .all(confirms)
            .then_some(second)
    }

    /// The members to raise a CORRUPT alarm for.
    pub(super) fn corrupt_members(&self) -> &[MemberId] {
        match &self.tally {
            VoteResult::Majority { outvoted } => outvoted,
            VoteResult::Split => &[WHOLE_CLUSTER],
            VoteResult::TooFew => &[],
        }
    }

    /// The peers whose hash or revision disagrees with this member's.
    pub(super) fn peers_with_other_hash_or_revision(
        &self,
    ) -> impl Iterator<Item = (MemberId, HashVote, PeerHash)> {
        let all = self
            .votes
            .iter()
            .map(|(id, (ballot, hash))| (*id, *ballot, *hash));
        all.filter(|(_, ballot, _)| *ballot != HashVote::Hash(self.local_hash.hash))
    }

    async fn compare_once(member: &MemberHandle, target: HashTarget) -> Option<Self> {
        let log_failure = |error: &_| warn!(%error, "failed to check hash KV");
        let keys = member.keys_view();
        let ours = match target {
            HashTarget::Compaction(hash) => hash,
            _ => member
                .hash_kv(keys.clone(), 0)
                .await
                .inspect_err(log_failure)
                .ok()?,
        };
        let responses = fetch_peer_hashes(member, ours).await;
        let mut newest = None;
        // The read index is requested after the peers have answered. The view then includes all
        // that a healthy peer can have applied.
        if let HashTarget::Linearizable = target {
            member
                .wait_for_read_index()
                .await
                .inspect_err(log_failure)
                .ok()?;
            newest = Some(member.keys_view());
        }
        let (mut ballots, mut skipped) = (BTreeMap::new(), 0);
        for (peer, response) in responses {
            let response = response.map_err(|error| error.to_string());
            match response
                .and_then(|it| Ok((classify_peer_hash(ours, &keys, newest.as_ref(), it)?, it)))
            {
                Ok(counted) => _ = ballots.insert(peer, counted),
                Err(reason) => {
                    warn!(peer_id = %peer, revision = ours.revision, reason, "Skipped peer's hash");
                    skipped += 1;
                }
            }
        }
        let own = (member.identity().member, HashVote::Hash(ours.hash));
        let votes = ballots.iter().map(|(id, (ballot, _))| (*id, *ballot));
        let tally = tally_votes(
            &member.read_view().cluster.membership,
            &votes.chain([own]).collect(),
        );
        Some(Self {
            local_hash: ours,
            votes: ballots,
            skipped,
            tally,
        })
    }
}

/// Converts a peer's hash into a vote, or explains why it is not comparable. `newest` is a view at least as
/// recent as any healthy peer's.
pub(super) fn classify_peer_hash(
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

async fn fetch_peer_hashes(
    member: &MemberHandle,
    ours: HashKv,
) -> Vec<(MemberId, Result<PeerHash, HashError>)> {
    let timeout = member.settings().request_timeout;
    let mut requests = JoinSet::new();
    let cluster = member.read_view().cluster;
    for peer in cluster.membership.members() {
        let (member, id, urls) = (member.clone(), peer.id(), peer.peer_urls.clone());
        if id != member.identity().member {
            requests
                .spawn(async move { (id, fetch_peer_hash(&member, &urls, ours, timeout).await) });
        }
    }
    let mut responses = Vec::new();
    while let Some(response) = requests.join_next().await {
        // Tasks are canceled only when the process exits.
        responses.extend(response.ok());
    }
    responses
}

pub(super) async fn fetch_peer_hash(
    member: &MemberHandle,
    urls: &[String],
    ours: HashKv,
    timeout: Duration,
) -> Result<PeerHash, HashError> {
    let (dialer, cluster) = (member.dialer(), member.identity().cluster);
    // For the compact revision, peers return the hash from before the compaction. Revision 0 hashes the
    // current data.
    let is_compacted = ours.revision == ours.compact_revision;
    let revision = if is_compacted { 0 } else { ours.revision };
    let mut retries = 0;
    loop {
        match hashes::fetch_hash_kv(&dialer, urls, cluster, revision, timeout).await {
            Err(HashError::Behind) if retries < RETRIES_MAX => retries += 1,
            result => return result,
        }
        sleep(RETRY_PAUSE).await;
    }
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
