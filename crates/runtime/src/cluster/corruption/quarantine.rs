//! Takes a member out of service once its digest or its hash has shown that it has diverged.

use std::time::Duration;

use kvorum_member::divergence::{HANDOVER_TIMEOUT, successors};
use tokio::task::spawn_blocking;
use tokio::time::{sleep, timeout};

use super::alarm;
use super::digest::compare_digests_until_outvoted;
use super::own_hash::compare_hashes_until_outvoted;
use crate::MemberHandle;
use crate::cluster::leader_transfer;
use crate::disk::defects::DefectRecorder;

const RETRY_INTERVAL: Duration = Duration::from_millis(500);

/// Makes the default comparisons with the peers until the member stops. If the member has diverged, stops it for a repair,
/// or else takes it out of service.
pub async fn watch_for_divergence(member: MemberHandle, defects: DefectRecorder) {
    // An alarm would let the outcome of a trial stop the cluster.
    if member.trial_mismatch().is_some() {
        return;
    }
    if member.has_diverged() {
        let is_hash_verdict = spawn_blocking(move || defects.has_hash_verdict()).await;
        return quarantine(&member, is_hash_verdict.unwrap_or(false)).await;
    }
    let settings = member.settings();
    let (index, is_hash_verdict, has_sender) = tokio::select! {
        Some(index) = compare_digests_until_outvoted(&member), if settings.compares_digests => (index, false, true),
        Some(found) = compare_hashes_until_outvoted(&member), if settings.compares_hashes => {
            (found.applied, true, found.has_kvorum_voter)
        }
        else => return,
    };
    member.mark_diverged(index);
    let recorded = spawn_blocking(move || defects.record_divergence(index, is_hash_verdict));
    // Stopping helps only if the next start will repair the member. Otherwise it keeps running,
    // but serves no data.
    if recorded.await.unwrap_or(false) && has_sender {
        if is_hash_verdict {
            // This spares the cluster an election.
            hand_over_leadership(&member).await;
        }
        let reason = "this member has diverged; start it again to repair it from a peer";
        return member.stop_on_disk_failure(reason.to_owned());
    }
    quarantine(&member, is_hash_verdict).await;
}

/// Keeps a diverged member from leading. After a verdict of the digest it also raises the alarm, once per start, so that an
/// operator can disarm it to let the healthy majority write again. The default comparison of hashes never stops a cluster.
async fn quarantine(member: &MemberHandle, is_hash_verdict: bool) {
    let mut needs_alarm = !is_hash_verdict;
    while !member.is_stopping() {
        let local = member.identity().member;
        needs_alarm = needs_alarm && !alarm::raise_corrupt_alarm(member, local).await;
        hand_over_leadership(member).await;
        // The alarm needs a quorum, and this member may be elected again, so both are repeated.
        sleep(RETRY_INTERVAL).await;
    }
}

async fn hand_over_leadership(member: &MemberHandle) {
    let cluster = member.read_view().cluster;
    for successor in successors(&cluster.membership, member.identity().member) {
        // This is checked before each successor, because the previous transfer may have
        // succeeded.
        if member.is_leader() {
            let transfer = leader_transfer::transfer_leadership(member, successor);
            let _ = timeout(HANDOVER_TIMEOUT, transfer).await;
        }
    }
}
