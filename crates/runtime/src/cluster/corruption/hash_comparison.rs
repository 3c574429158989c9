//! Collects every member's HashKV at one revision and determines the majority.

use std::collections::BTreeMap;
use std::time::Duration;

use kvorum_member::divergence::{
    HashVote, PeerHash, VoteResult, classify_peer_hash, revision_to_request, tally_votes,
};
use kvorum_mvcc::HashKv;
use kvorum_proto::ids::MemberId;
use tokio::task::JoinSet;
use tokio::time::sleep;
use tracing::warn;

use super::alarm::WHOLE_CLUSTER;
use crate::MemberHandle;
use crate::peer::hashes::{self, HashError, Urgency};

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
    let revision = revision_to_request(ours.revision, ours.compact_revision);
    fetch_hash_once_reached(member, urls, revision, (Urgency::Now, timeout)).await
}

/// Gives a peer that lags a moment to reach `revision`.
pub(super) async fn fetch_hash_once_reached(
    member: &MemberHandle,
    urls: &[String],
    revision: i64,
    (urgency, timeout): (Urgency, Duration),
) -> Result<PeerHash, HashError> {
    let (dialer, cluster) = (member.dialer(), member.identity().cluster);
    let mut retries = 0;
    loop {
        match hashes::fetch_hash_kv(&dialer, urls, cluster, revision, urgency, timeout).await {
            Err(HashError::Behind) if retries < RETRIES_MAX => retries += 1,
            result => return result,
        }
        sleep(RETRY_PAUSE).await;
    }
}
