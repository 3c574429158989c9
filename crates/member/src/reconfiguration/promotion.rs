//! Decides when a learner has caught up.

use std::collections::BTreeSet;

use kvorum_proto::ids::{LogIndex, MemberId};

use crate::consensus::PeerProgress;
use crate::request_error::RequestError;

/// For an operator, a learner is in sync once its match index reaches this percentage of the leader's.
/// Source: etcd v3.7.1 `server/etcdserver/server.go`, `readyPercentThreshold`.
const READY_PERCENT: u128 = 90;
/// The limit without an operator. A tenth of a long log would stall the cluster.
const ENTRIES_BEHIND_MAX: u64 = 1000;

pub(super) fn check_learner_in_sync(
    progress: &[PeerProgress],
    leader: MemberId,
    learner: MemberId,
) -> Result<(), RequestError> {
    let matched = |id: MemberId| {
        let found = progress.iter().find(|peer| peer.member == id);
        found.map(|peer| u128::from(peer.matched.0))
    };
    let learner_index = matched(learner).ok_or(RequestError::MemberNotFound)?;
    let leader_index = matched(leader).unwrap_or_default();
    // The quorum might need the new voter, and writes would then wait for it.
    let is_sick = (progress.iter()).any(|it| it.member == learner && it.is_sick);
    if is_sick || learner_index * 100 < leader_index * READY_PERCENT {
        return Err(RequestError::LearnerNotReady);
    }
    Ok(())
}

/// The learners that are active, not sick, and close enough to the end of the log to be promoted automatically.
pub(super) fn caught_up_learners(
    progress: &[PeerProgress],
    leader: MemberId,
) -> BTreeSet<MemberId> {
    let end = progress.iter().find(|peer| peer.member == leader);
    let end = end.map_or(LogIndex(0), |leader| leader.matched);
    let learners = progress.iter().filter(|peer| {
        peer.is_learner && peer.is_active && !peer.is_sick && peer.matched > LogIndex(0)
    });
    learners
        .filter(|learner| end.0.saturating_sub(learner.matched.0) <= ENTRIES_BEHIND_MAX)
        .map(|learner| learner.member)
        .collect()
}
