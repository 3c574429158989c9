//! Automatically promotes learners that have caught up (`--kvorum-promote-learners`).
//!
//! The rule is that of a join, but the leader applies it unasked, because the learner may run etcd or lack the flag.
//! A rejected promotion is retried on the next check.

use kvorum_member::core::Core;
use kvorum_member::reconfiguration::PROMOTION_INTERVAL;
use kvorum_proto::ids::MemberId;
use tokio::time::sleep;
use tracing::{info, warn};

use crate::MemberHandle;
use crate::cluster::reconfigure;
use crate::peer::hashes::{HashError, PROMOTION_PROBE, Urgency, fetch_hash_kv};

/// Promotes learners until the member stops.
pub async fn promote_caught_up_learners_periodically(member: MemberHandle) {
    while !member.is_stopping() {
        sleep(PROMOTION_INTERVAL).await;
        let facts = |core: &Core| (core.replication_progress(), core.known_replicas());
        let Some((progress, replicas)) = member.query_core(facts).await else {
            return;
        };
        let due =
            reconfigure::ask_rules(&member, |it| it.learners_to_promote(&progress, &replicas));
        for learner in due.await {
            if !accepts_promotion(&member, learner).await {
                continue;
            }
            match reconfigure::promote_as_leader_with_metrics(&member, learner).await {
                Ok(_) => {
                    info!("promoted-member-id" = %learner, "automatically promoted a learner that has caught up");
                }
                Err(error) => {
                    warn!("learner-member-id" = %learner, %error, "failed to automatically promote a learner that has caught up");
                }
            }
        }
    }
}

/// The leader's own facts may be about an earlier process: a learner that has just restarted as a replica has yet to
/// announce that.
async fn accepts_promotion(member: &MemberHandle, learner: MemberId) -> bool {
    let (cluster, id) = (member.read_view().cluster, member.identity().cluster);
    let urls = (cluster.membership.member(learner)).map_or(&[][..], |it| &it.peer_urls);
    let timeout = member.settings().request_timeout;
    let answer = fetch_hash_kv(
        &member.dialer(),
        urls,
        id,
        PROMOTION_PROBE,
        Urgency::Now,
        timeout,
    )
    .await;
    matches!(answer, Err(HashError::Behind))
}
