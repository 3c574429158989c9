//! Takes a member out of service once its digest or its hash has shown that it has diverged.

use std::time::Duration;

use tokio::task::spawn_blocking;
use tokio::time::{sleep, timeout};

use super::alarm;
use super::digest::compare_digests_until_outvoted;
use super::own_hash::compare_hashes_until_outvoted;
use crate::MemberHandle;
use crate::disk::defects::DefectRecorder;

const RETRY_INTERVAL: Duration = Duration::from_millis(500);

/// Makes the default comparisons with the peers until the member stops. If the member has diverged, stops it for a repair,
/// or else takes it out of service.
pub async fn watch_for_divergence(member: MemberHandle, defects: DefectRecorder) {
    // An alarm would let the outcome of a trial stop the cluster.
    if member.trial_mismatch().is_some() {
        return;
    }
    if member.condition().has_diverged() {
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
            // A diverged leader hands over by itself. Waiting for that spares the cluster an election.
            let handed_over = member.wait_for_leader(|it| it != member.identity().member);
            let _ = timeout(2 * settings.election_timeout, handed_over).await;
        }
        let reason = "this member has diverged; start it again to repair it from a peer";
        return member.stop_on_disk_failure(reason.to_owned());
    }
    quarantine(&member, is_hash_verdict).await;
}

/// After a verdict of the digest, raises the alarm. It does so once per start, so that an operator can disarm it to let the
/// healthy majority write again. The default comparison of hashes never stops a cluster.
async fn quarantine(member: &MemberHandle, is_hash_verdict: bool) {
    let raise = || alarm::raise_corrupt_alarm(member, member.identity().member);
    // The alarm needs a quorum, so it is repeated.
    while !is_hash_verdict && !member.is_stopping() && !raise().await {
        sleep(RETRY_INTERVAL).await;
    }
}
