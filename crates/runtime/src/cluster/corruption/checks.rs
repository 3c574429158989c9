//! etcd's three corruption checks: initial, periodic and compaction hash.
//!
//! In all three the majority decides which member is wrong. etcd does so only for compactions; see docs/compatibility.md.
//!
//! Source: etcd v3.7.1 `server/etcdserver/corrupt.go`.

use std::time::Duration;

use kvorum_config::GoDuration;
use kvorum_member::divergence::{HashVote, VoteResult};
use kvorum_mvcc::HashKv;
use kvorum_proto::ids::MemberId;
use tokio::time::sleep;
use tracing::{error, info, warn};

use super::alarm;
use super::hash_comparison::{HashComparison, HashTarget};
use crate::MemberHandle;

/// Delay before retrying an inconclusive initial corruption check.
const RETRY_PAUSE: Duration = Duration::from_millis(100);

/// This member's data differs from a peer's, and no majority confirms it.
#[derive(Debug, thiserror::Error)]
#[error("{0} found data inconsistency with peers")]
pub struct DataInconsistencyError(MemberId);

/// Compares data with all reachable peers after WAL replay (`InitialCorruptCheck`).
///
/// # Errors
/// This member's data is inconsistent with its peers', so it must not serve clients.
pub async fn run_initial_corruption_check(
    member: &MemberHandle,
) -> Result<(), DataInconsistencyError> {
    let local = member.identity().member;
    let timeout = GoDuration::from(member.settings().request_timeout);
    info!(local_member_id = %local, %timeout, "starting initial corruption check");
    member.wait_for_replay().await;
    let comparison = loop {
        match compare_hashes_and_record_result(member, "initial", HashTarget::Current).await {
            Some(comparison) => break comparison,
            None if member.is_stopping() => return Ok(()),
            None => sleep(RETRY_PAUSE).await,
        }
    };
    for (peer, _, theirs) in comparison.peers_with_other_hash_or_revision() {
        warn!(
            local_member_id = %local,
            local_member_revision = comparison.local_hash.revision,
            local_member_compact_revision = comparison.local_hash.compact_revision,
            local_member_hash = comparison.local_hash.hash,
            remote_peer_id = %peer,
            remote_peer_revision = theirs.current_revision,
            remote_peer_hash = theirs.hash.hash,
            "found different hash values from remote peer"
        );
    }
    // Without a majority, this member may be the wrong one, so it must not serve. Peers that the
    // majority has outvoted do not keep it from starting.
    if comparison.tally == VoteResult::Split || comparison.corrupt_members().contains(&local) {
        let error = DataInconsistencyError(local);
        error!(%error, "checkInitialHashKV failed");
        return Err(error);
    }
    info!(local_member_id = %local, "initial corruption checking passed; no corruption");
    Ok(())
}

/// Compares the current data of all members at this interval, while this member leads (`--corrupt-check-time`).
pub async fn run_periodic_corruption_checks(member: MemberHandle, interval: Duration) {
    let local = member.identity().member;
    info!(local_member_id = %local, interval = %GoDuration::from(interval), "enabled corruption checking");
    while member.wait_for_interval_as_leader(interval).await {
        let Some(comparison) =
            compare_hashes_and_record_result(&member, "periodic", HashTarget::Linearizable).await
        else {
            continue;
        };
        for (peer, vote, theirs) in comparison.peers_with_other_hash_or_revision() {
            let rule = match vote {
                HashVote::Hash(_) => "same compact revision then hashes must match",
                HashVote::RevisionAhead => {
                    "revision from follower must be less than or equal to leader's"
                }
                HashVote::CompactionAhead => {
                    "compact revision from follower must be less than or equal to leader's"
                }
            };
            warn!(
                leader_revision = comparison.local_hash.revision,
                leader_compact_revision = comparison.local_hash.compact_revision,
                leader_hash = comparison.local_hash.hash,
                follower_revision = theirs.current_revision,
                follower_compact_revision = theirs.hash.compact_revision,
                follower_hash = theirs.hash.hash,
                follower_peer_id = %peer,
                "{rule}"
            );
        }
        raise_alarms(&member, &comparison).await;
        info!(
            number_of_peers_checked = comparison.votes.len(),
            "finished peer corruption check"
        );
    }
}

/// Compares the hashes of new compactions at this interval, while this member leads (`CompactHashCheck`).
pub async fn check_compaction_hashes_periodically(member: MemberHandle, interval: Duration) {
    // The newest compaction whose hash all members agreed on.
    let mut agreed = 0;
    while member.wait_for_interval_as_leader(interval).await {
        info!(local_member_id = %member.identity().member, "starting compact hash check");
        let mut hashes = member.keys_view().compaction_hashes();
        hashes.retain(|hash| hash.revision > agreed);
        let mut checked = 0;
        // The newest hash that settles the question ends the check. An older one is tried only if
        // some member could not be compared.
        for hash in hashes.into_iter().rev() {
            checked += 1;
            match check_compaction_hash_and_raise_alarms(&member, hash).await {
                Some(true) => agreed = hash.revision,
                Some(false) => {}
                None => continue,
            }
            break;
        }
        info!(
            number_of_hashes_checked = checked,
            "finished compaction hash check"
        );
    }
}

/// Compares the hash of one compaction, and raises alarms. Returns `None` if some members could not be compared.
async fn check_compaction_hash_and_raise_alarms(
    member: &MemberHandle,
    hash: HashKv,
) -> Option<bool> {
    let comparison =
        compare_hashes_and_record_result(member, "compaction", HashTarget::Compaction(hash))
            .await?;
    for (peer, _, theirs) in comparison.peers_with_other_hash_or_revision() {
        error!(
            leader_id = %member.identity().member,
            leader_revision = hash.revision,
            leader_compact_revision = hash.compact_revision,
            leader_hash = hash.hash,
            peer_hash = theirs.hash.hash,
            peer_ids = %peer,
            quorum_exist = comparison.tally != VoteResult::Split,
            "Detected compaction hash mismatch"
        );
    }
    if !comparison.corrupt_members().is_empty() {
        raise_alarms(member, &comparison).await;
        return Some(false);
    }
    let (revision, number_of_peers_checked) = (hash.revision, comparison.votes.len());
    if comparison.skipped > 0 {
        warn!(
            revision,
            number_of_peers_checked,
            "skipped revision in compaction hash check; was not able to check all peers"
        );
        return None;
    }
    info!(
        revision,
        number_of_peers_checked, "successfully checked hash on whole cluster"
    );
    Some(true)
}

/// Compares the members' hashes and counts the result in the metric labeled `check`.
async fn compare_hashes_and_record_result(
    member: &MemberHandle,
    check: &str,
    target: HashTarget,
) -> Option<HashComparison> {
    let comparison = HashComparison::compare_hashes_and_recheck_mismatch(member, target).await;
    let result = match &comparison {
        Some(comparison) if !comparison.corrupt_members().is_empty() => "mismatch",
        Some(comparison) if comparison.skipped == 0 => "match",
        _ => "incomplete",
    };
    let counters = &member.metrics().corruption_checks;
    counters.with_labels(&[check, result]).increment();
    comparison
}

/// A CORRUPT alarm that cannot be raised now is raised by the next corruption check.
async fn raise_alarms(member: &MemberHandle, comparison: &HashComparison) {
    for &culprit in comparison.corrupt_members() {
        alarm::raise_corrupt_alarm(member, culprit).await;
    }
}
