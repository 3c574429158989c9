//! Automatically promotes learners that have caught up (`--kvorum-promote-learners`).
//!
//! The leader checks its learners periodically. One that is active and close to the end of the log on two
//! consecutive checks is promoted, with the same validation as `member promote`. A rejected promotion is
//! retried on the next check. The lag limit is stricter than for manual promotion, because no operator is
//! watching and a lagging voter can stall the cluster.

use std::collections::BTreeSet;
use std::time::Duration;

use kvorum_member::consensus::PeerProgress;
use kvorum_proto::ids::{LogIndex, MemberId};
use tokio::time::sleep;
use tracing::{info, warn};

use crate::MemberHandle;
use crate::cluster::reconfigure;

const CHECK_INTERVAL: Duration = Duration::from_secs(1);

const ENTRIES_BEHIND_MAX: u64 = 1000;

/// Promotes learners until the member stops.
pub async fn promote_caught_up_learners_periodically(member: MemberHandle) {
    let mut ready = BTreeSet::new();
    while !member.is_stopping() {
        sleep(CHECK_INTERVAL).await;
        let Ok(progress) = reconfigure::replication_progress(&member).await else {
            // Only the leader tracks progress. Start over if this member is elected later.
            ready.clear();
            continue;
        };
        let before = std::mem::replace(
            &mut ready,
            caught_up_learners(&progress, member.identity().member),
        );
        for &learner in ready.intersection(&before) {
            match reconfigure::promote_as_leader_with_metrics(&member, learner).await {
                Ok(_) => {
                    info!(
                        "promoted-member-id" = %learner,
                        "automatically promoted a learner that has caught up"
                    );
                }
                Err(error) => {
                    warn!(
                        "learner-member-id" = %learner, %error,
                        "failed to automatically promote a learner that has caught up"
                    );
                }
            }
        }
    }
}

fn caught_up_learners(progress: &[PeerProgress], leader: MemberId) -> BTreeSet<MemberId> {
    let end = progress.iter().find(|peer| peer.member == leader);
    let end = end.map_or(LogIndex(0), |leader| leader.matched);
    let learners = progress
        .iter()
        .filter(|peer| peer.is_learner && peer.is_active && peer.matched > LogIndex(0));
    learners
        .filter(|learner| end.0.saturating_sub(learner.matched.0) <= ENTRIES_BEHIND_MAX)
        .map(|learner| learner.member)
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn active_learner_with_small_lag_is_caught_up() {
        let peer = |id, is_learner, matched, is_active| PeerProgress {
            member: MemberId(id),
            is_learner,
            matched: LogIndex(matched),
            is_active,
        };
        let check = |learner: PeerProgress, expected: bool| {
            let progress = [
                peer(1, false, 5000, true),
                peer(3, false, 5000, true),
                learner,
            ];
            let found = caught_up_learners(&progress, MemberId(1));
            let wanted = expected.then_some(learner.member).into_iter().collect();
            assert_eq!(found, wanted, "{learner:?}");
        };
        check(peer(2, true, 4000, true), true);
        check(peer(2, true, 3999, true), false);
        check(peer(2, true, 5000, false), false);
        // A learner that has never responded does not count as caught up, even if the log is short.
        let progress = [peer(1, false, 9, true), peer(2, true, 0, true)];
        assert_eq!(caught_up_learners(&progress, MemberId(1)), BTreeSet::new());
    }
}
