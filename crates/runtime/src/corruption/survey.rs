//! Collects every member's HashKV at one revision and determines the majority.

use std::collections::BTreeMap;
use std::time::Duration;

use kvorum_member::divergence::{Tally, tally};
use kvorum_mvcc::{HashKv, Interval, NEVER_COMPACTED, View};
use kvorum_proto::ids::MemberId;
use tokio::task::JoinSet;
use tokio::time::sleep;
use tracing::warn;

use super::alarm::WHOLE_CLUSTER;
use crate::Member;
use crate::peer::hashes::{self, HashError, PeerHash};

/// Delay before retrying a lagging peer, and before confirming a mismatch.
const RETRY_PAUSE: Duration = Duration::from_millis(200);

/// Retries for a peer that has not reached the revision.
const RETRIES_MAX: u32 = 3;

/// The hash that members compare.
#[derive(Clone, Copy, Debug)]
pub(super) enum Topic {
    /// The hash at this member's current revision.
    Current,
    /// Like `Current`, but peers must also not be ahead of a linearizable read on this member.
    Linearizable,
    /// The hash that one of this member's compactions has computed.
    Compaction(HashKv),
}

/// How a member's response counts in the majority vote.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Ballot {
    Hash(u32),
    /// The peer has a revision that this member lacks although it has applied the whole log.
    RevisionAhead,
    /// Like `RevisionAhead`, for the compact revision.
    CompactionAhead,
}

/// The hashes of all members.
#[derive(Debug)]
pub(super) struct Survey {
    pub(super) ours: HashKv,
    /// Peers whose hashes are comparable with `local_hash`.
    pub(super) ballots: BTreeMap<MemberId, (Ballot, PeerHash)>,
    /// Number of peers that could not be compared.
    pub(super) skipped: usize,
    pub(super) tally: Tally,
}

impl Survey {
    /// Compares hashes. A mismatch counts only if a second comparison blames the same members, so that
    /// neither a lost response nor a hash taken during an etcd member's compaction raises an alarm. Returns
    /// `None` if inconclusive.
    pub(super) async fn confirmed(member: &Member, target: Topic) -> Option<Self> {
        let first = Self::take(member, target).await?;
        if first.culprits().is_empty() {
            return Some(first);
        }
        sleep(RETRY_PAUSE).await;
        let second = Self::take(member, target).await?;
        let confirms = |id: &MemberId| first.tally == Tally::Split || first.culprits().contains(id);
        second.culprits().iter().all(confirms).then_some(second)
    }

    /// The members to raise an alarm for.
    pub(super) fn culprits(&self) -> &[MemberId] {
        match &self.tally {
            Tally::Majority { outvoted } => outvoted,
            Tally::Split => &[WHOLE_CLUSTER],
            Tally::TooFew => &[],
        }
    }

    /// The peers that differ from this member.
    pub(super) fn mismatches(&self) -> impl Iterator<Item = (MemberId, Ballot, PeerHash)> {
        let all = self
            .ballots
            .iter()
            .map(|(id, (ballot, hash))| (*id, *ballot, *hash));
        all.filter(|(_, ballot, _)| *ballot != Ballot::Hash(self.ours.hash))
    }

    async fn take(member: &Member, target: Topic) -> Option<Self> {
        let log_failure = |error: &_| warn!(%error, "failed to check hash KV");
        let keys = member.view();
        let ours = match target {
            Topic::Compaction(hash) => hash,
            _ => member
                .hash_kv(keys.clone(), 0)
                .await
                .inspect_err(log_failure)
                .ok()?,
        };
        let responses = ask_peers(member, ours).await;
        let mut newest = None;
        if let Topic::Linearizable = target {
            member.confirm_read().await.inspect_err(log_failure).ok()?;
            newest = Some(member.view());
        }
        let (mut ballots, mut skipped) = (BTreeMap::new(), 0);
        for (peer, response) in responses {
            let response = response.map_err(|error| error.to_string());
            match response.and_then(|it| Ok((ballot(ours, &keys, newest.as_ref(), it)?, it))) {
                Ok(counted) => _ = ballots.insert(peer, counted),
                Err(reason) => {
                    warn!(peer_id = %peer, revision = ours.revision, reason, "Skipped peer's hash");
                    skipped += 1;
                }
            }
        }
        let own = (member.identity().member, Ballot::Hash(ours.hash));
        let votes = ballots.iter().map(|(id, (ballot, _))| (*id, *ballot));
        let tally = tally(
            &member.read_view().cluster.roster,
            &votes.chain([own]).collect(),
        );
        Some(Self {
            ours,
            ballots,
            skipped,
            tally,
        })
    }
}

/// Converts a peer's hash into a vote, or explains why it is not comparable. `newest` is a view at least as
/// recent as any healthy peer's.
fn ballot(
    ours: HashKv,
    keys: &View,
    newest: Option<&View>,
    peer: PeerHash,
) -> Result<Ballot, String> {
    let theirs = peer.hash;
    if newest.is_some_and(|newest| peer.current_revision > newest.current_revision()) {
        return Ok(Ballot::RevisionAhead);
    }
    if newest.is_some_and(|newest| theirs.compact_revision > newest.compact_revision()) {
        return Ok(Ballot::CompactionAhead);
    }
    if (theirs.compact_revision, theirs.revision) != (ours.compact_revision, ours.revision) {
        return Err(format!(
            "the peer hashed revisions {} to {}, this member {} to {}",
            theirs.compact_revision, theirs.revision, ours.compact_revision, ours.revision
        ));
    }
    // Without a live key, etcd's hash includes compacted records until they are removed, so healthy members may differ.
    if theirs.hash != ours.hash
        && ours.compact_revision != NEVER_COMPACTED
        && matches!(keys.count(&Interval::all(), ours.revision), Ok(0))
    {
        return Err("the hash of an empty store depends on the progress of compactions".to_owned());
    }
    Ok(Ballot::Hash(theirs.hash))
}

async fn ask_peers(member: &Member, ours: HashKv) -> Vec<(MemberId, Result<PeerHash, HashError>)> {
    // For the compact revision, peers return the hash from before the compaction. Revision 0 hashes the
    // current data.
    let is_compacted = ours.revision == ours.compact_revision;
    let revision = if is_compacted { 0 } else { ours.revision };
    let mut requests = JoinSet::new();
    let cluster = member.read_view().cluster;
    for peer in cluster.roster.members() {
        let (member, id, urls) = (member.clone(), peer.id(), peer.peer_urls.clone());
        if id != member.identity().member {
            requests.spawn(async move { (id, ask_peer(&member, &urls, revision).await) });
        }
    }
    let mut responses = Vec::new();
    while let Some(response) = requests.join_next().await {
        // Tasks are canceled only when the process exits.
        responses.extend(response.ok());
    }
    responses
}

async fn ask_peer(member: &Member, urls: &[String], revision: i64) -> Result<PeerHash, HashError> {
    let (dialer, cluster) = (member.dialer(), member.identity().cluster);
    let timeout = member.settings().request_timeout;
    let mut retries = 0;
    loop {
        match hashes::ask(&dialer, urls, cluster, revision, timeout).await {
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

    fn answer(store: &Store, revision: i64) -> PeerHash {
        PeerHash {
            hash: store.view().hash_kv(revision).unwrap(),
            current_revision: store.current_revision(),
        }
    }

    fn put(store: &mut Store) {
        let mut txn = store.begin();
        txn.put(b"k", b"v", LeaseId(0));
        txn.finish();
    }

    #[test]
    fn peer_may_be_ahead_except_of_a_linearizable_read() {
        let mut store = Store::new();
        put(&mut store);
        let (keys, ours) = (store.view(), answer(&store, 0).hash);
        let check = |store: &Store, newest| ballot(ours, &keys, newest, answer(store, 2)).ok();
        assert_eq!(check(&store, Some(&keys)), Some(Ballot::Hash(ours.hash)));
        store.compact(1).unwrap();
        assert_eq!(check(&store, None), None);
        assert_eq!(check(&store, Some(&keys)), Some(Ballot::CompactionAhead));
        put(&mut store);
        assert_eq!(check(&store, Some(&keys)), Some(Ballot::RevisionAhead));
    }

    #[test]
    fn compaction_at_the_delete_of_the_last_key_is_no_mismatch() {
        let mut store = Store::new();
        put(&mut store);
        store.compact(2).unwrap();
        let mut txn = store.begin();
        txn.delete_range(&Interval::all());
        txn.finish();
        let (keys, ours) = (store.view(), answer(&store, 0).hash);
        store.compact(3).unwrap();
        let theirs = answer(&store, 3);
        assert_eq!(theirs.hash.compact_revision, ours.compact_revision);
        assert_ne!(theirs.hash.hash, ours.hash);
        assert!(ballot(ours, &keys, None, theirs).is_err());
    }
}
