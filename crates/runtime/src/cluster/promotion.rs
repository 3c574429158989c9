//! Automatically promotes learners that have caught up (`--kvorum-promote-learners`).
//!
//! The leader checks its learners periodically. One that is active and close to the end of the log on two
//! consecutive checks is promoted, with the same validation as `member promote`. A rejected promotion is
//! retried on the next check. The lag limit is stricter than for manual promotion, because no operator is
//! watching and a lagging voter can stall the cluster. Read replicas are skipped.

use std::collections::BTreeSet;
use std::time::Duration;

use kvorum_member::admission::caught_up_learners;
use kvorum_member::core::Core;
use tokio::time::sleep;
use tracing::{info, warn};

use crate::MemberHandle;
use crate::cluster::reconfigure;

const CHECK_INTERVAL: Duration = Duration::from_secs(1);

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
        // Asked second, because the leader learns of a replica no later than of its progress.
        let Some(replicas) = member.query_core(Core::known_replicas).await else {
            return;
        };
        let before = std::mem::replace(
            &mut ready,
            &caught_up_learners(&progress, member.identity().member) - &replicas,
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
