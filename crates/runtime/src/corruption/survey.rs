//! Collects the HashKV of all members at one revision, and lets them vote.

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

/// Pause before a peer that has not reached the revision is asked again, and before a mismatch is confirmed.
const RETRY_PAUSE: Duration = Duration::from_millis(200);

/// How often a peer that has not reached the revision is asked again.
const RETRIES_MAX: u32 = 3;

/// The hash that members compare.
#[derive(Clone, Copy, Debug)]
pub(super) enum Topic {
    /// The hash at this member's current revision.
    Current,
    /// The same, and peers must not be ahead of a linearizable read on this member.
    Linearizable,
    /// The hash that one of this member's compactions has computed.
    Compaction(HashKv),
}

/// What a member's answer counts as.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Ballot {
    Hash(u32),
    /// The peer has a revision that this member lacks although it has applied the whole log.
    RevisionAhead,
    /// The same for the compacted revision.
    CompactionAhead,
}

/// The hashes of all members.
#[derive(Debug)]
pub(super) struct Survey {
    pub(super) ours: HashKv,
    /// The peers whose answers can be compared with `ours`.
    pub(super) ballots: BTreeMap<MemberId, (Ballot, PeerHash)>,
    /// The number of other peers.
    pub(super) skipped: usize,
    pub(super) tally: Tally,
}

impl Survey {
    /// Takes a survey. A mismatch counts only if a second survey blames the same members, so that neither one lost answer nor
    /// a hash taken during an official member's compaction raises an alarm. Returns `None` if there is no result this time.
    pub(super) async fn confirmed(member: &Member, topic: Topic) -> Option<Self> {
        let first = Self::take(member, topic).await?;
        if first.culprits().is_empty() {
            return Some(first);
        }
        sleep(RETRY_PAUSE).await;
        let second = Self::take(member, topic).await?;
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

    async fn take(member: &Member, topic: Topic) -> Option<Self> {
        let failed = |error: &_| warn!(%error, "failed to check hash KV");
        let keys = member.view();
        let ours = match topic {
            Topic::Compaction(hash) => hash,
            _ => member
                .hash_kv(keys.clone(), 0)
                .await
                .inspect_err(failed)
                .ok()?,
        };
        let answers = ask_peers(member, ours).await;
        let mut newest = None;
        if let Topic::Linearizable = topic {
            member.confirm_read().await.inspect_err(failed).ok()?;
            newest = Some(member.view());
        }
        let (mut ballots, mut skipped) = (BTreeMap::new(), 0);
        for (peer, answer) in answers {
            let answer = answer.map_err(|error| error.to_string());
            match answer.and_then(|it| Ok((ballot(ours, &keys, newest.as_ref(), it)?, it))) {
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

/// Judges a peer's answer, or says why it cannot be compared. `newest` is a view that has everything the peer can have.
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
    // Asked for the compacted revision, peers return the hash from before the compaction. 0 gets that of the present data.
    let is_compacted = ours.revision == ours.compact_revision;
    let revision = if is_compacted { 0 } else { ours.revision };
    let mut asking = JoinSet::new();
    let cluster = member.read_view().cluster;
    for peer in cluster.roster.members() {
        let (member, id, urls) = (member.clone(), peer.id(), peer.peer_urls.clone());
        if id != member.identity().member {
            asking.spawn(async move { (id, ask_peer(&member, &urls, revision).await) });
        }
    }
    let mut answers = Vec::new();
    while let Some(answer) = asking.join_next().await {
        // Tasks are canceled only when the process exits.
        answers.extend(answer.ok());
    }
    answers
}

async fn ask_peer(member: &Member, urls: &[String], revision: i64) -> Result<PeerHash, HashError> {
    let (dialer, cluster) = (member.dialer(), member.identity().cluster);
    let limit = member.settings().request_timeout;
    let mut retries = 0;
    loop {
        match hashes::ask(&dialer, urls, cluster, revision, limit).await {
            Err(HashError::Behind) if retries < RETRIES_MAX => retries += 1,
            answer => return answer,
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
