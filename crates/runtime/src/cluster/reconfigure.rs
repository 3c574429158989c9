//! Validates and proposes membership changes.
//!
//! Source: etcd v3.7.1 `server/etcdserver/server.go` (`mayAddMember`, `mayRemoveMember`, `mayPromoteMember`,
//! `PromoteMember`), `server/etcdserver/cluster_util.go` and `util.go` (`isConnectedFullySince`,
//! `numConnectedSince`).

use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use kvorum_member::apply::{ApplyResponse, RequestError};
use kvorum_member::cluster::identity::added_member_id;
use kvorum_member::cluster::{self, ClusterMember, Membership, MembershipChange};
use kvorum_member::consensus::PeerProgress;
use kvorum_proto::etcdserverpb;
use kvorum_proto::ids::MemberId;
use tokio::sync::oneshot;
use tracing::{info, warn};

use crate::MemberHandle;
use crate::cluster::leader_calls::{call_leader, retry_until_timeout};
use crate::cluster::replicas::uncounted_replicas;
use crate::peer::rpc;
use kvorum_config::Url;

/// How long a peer must have been reachable to count as healthy.
/// Source: etcd v3.7.1 `server/etcdserver/server.go`, `HealthInterval`.
const HEALTH_INTERVAL: Duration = Duration::from_secs(5);

/// A learner is in sync once its match index reaches this percentage of the leader's.
/// Source: etcd v3.7.1 `server/etcdserver/server.go`, `readyPercentThreshold`.
const READY_PERCENT: u128 = 90;

/// The member list after a membership change.
pub(crate) type UpdatedMemberList = Vec<etcdserverpb::Member>;

/// Validates a request's peer URLs and normalizes them for the Raft log.
///
/// An undialable URL must never reach the log: an unreachable voter can cost the cluster its quorum, and etcd
/// members crash when they apply a URL that they cannot parse.
///
/// # Errors
/// `MemberBadUrls` if a URL is invalid or the list is empty.
pub fn validate_and_normalize_urls(urls: &[String]) -> Result<Vec<String>, RequestError> {
    let read = |url: &String| {
        let url = Url::parse_member(url).map_err(|error| {
            warn!(%error, "rejecting membership change: invalid peer URL");
            RequestError::MemberBadUrls
        })?;
        Ok(url.to_string())
    };
    if urls.is_empty() {
        return Err(RequestError::MemberBadUrls);
    }
    urls.iter().map(read).collect()
}

/// Adds a learner or voter. Returns the new member and the updated member list.
///
/// # Errors
/// The change was rejected, or the proposal failed.
pub async fn add_member(
    member: &MemberHandle,
    urls: Vec<String>,
    is_learner: bool,
) -> Result<(etcdserverpb::Member, UpdatedMemberList), RequestError> {
    let now = SystemTime::now().duration_since(UNIX_EPOCH);
    let seconds = i64::try_from(now.unwrap_or_default().as_secs()).unwrap_or(i64::MAX);
    let mut sorted = urls;
    sorted.sort();
    let view = member.read_view();
    let membership = &view.cluster.membership;
    let id = unused_member_id(membership, &sorted, seconds);
    let added = ClusterMember::new(id, sorted, is_learner);
    if is_learner {
        let replicas = uncounted_replicas(member).await;
        membership.check_learner_limit_without(&replicas, member.settings().learners_max)?;
    }
    check_add_keeps_quorum(member, membership, is_learner)?;
    match member
        .propose_membership_change(MembershipChange::Add(added))
        .await?
    {
        ApplyResponse::MemberAdd { member, members } => Ok((member, members)),
        other => Err(unexpected_response_error(&other)),
    }
}

/// Returns an ID that no removed member had. IDs are hashes of the URLs and the time in seconds, so a script that replaces a
/// member twice within a second would get the same ID again. etcd answers `member not found` then.
fn unused_member_id(membership: &Membership, urls: &[String], seconds: i64) -> MemberId {
    let ids = (seconds..).map(|seconds| added_member_id(urls, seconds));
    let mut unused = ids.filter(|id| membership.removed_ids().all(|removed| removed != *id));
    unused
        .next()
        .expect("an unused member ID must exist, as only finitely many were removed")
}

fn check_add_keeps_quorum(
    member: &MemberHandle,
    membership: &Membership,
    is_learner: bool,
) -> Result<(), RequestError> {
    if !member.settings().strict_reconfig_check {
        return Ok(());
    }
    if !is_learner && !cluster::ready_to_add_voter(membership) {
        warn!("rejecting member add request; not enough healthy members");
        return Err(RequestError::MemberNotEnoughStarted);
    }
    let with_new = membership.voters().count() + 1;
    if count_healthy_voters(member, membership) < with_new / 2 + 1 && with_new > 2 {
        warn!(
            "rejecting member add request; local member has not been connected to all peers, reconfigure breaks active quorum"
        );
        return Err(RequestError::Unhealthy);
    }
    Ok(())
}

/// Counts this member and the voters that have been reachable for at least `HEALTH_INTERVAL`.
fn count_healthy_voters(member: &MemberHandle, membership: &Membership) -> usize {
    let local = member.identity().member;
    let since = Instant::now().checked_sub(HEALTH_INTERVAL);
    let is_healthy = |id: MemberId| {
        let active = member.peer_links().and_then(|links| links.active_since(id));
        active.is_some_and(|active| since.is_some_and(|since| active <= since))
    };
    let voters = membership.voters().map(ClusterMember::id);
    voters.filter(|id| *id == local || is_healthy(*id)).count()
}

/// Removes a member.
///
/// # Errors
/// The change was rejected, or the proposal failed.
pub async fn remove_member(
    member: &MemberHandle,
    id: MemberId,
) -> Result<UpdatedMemberList, RequestError> {
    let view = member.read_view();
    check_removal_keeps_quorum(member, &view.cluster.membership, id)?;
    let removal = MembershipChange::Remove(id);
    match member.propose_membership_change(removal.clone()).await {
        // The peers can tell this member of its removal before it has applied that entry, and then it never does.
        Err(RequestError::Stopped) if id == member.identity().member && member.is_removed() => {
            let mut membership = member.read_view().cluster.membership.clone();
            membership.apply(removal);
            Ok(membership.to_wire())
        }
        result => extract_member_list(result?),
    }
}

fn check_removal_keeps_quorum(
    member: &MemberHandle,
    membership: &Membership,
    id: MemberId,
) -> Result<(), RequestError> {
    let is_voter = membership.member(id).is_some_and(|found| !found.is_learner);
    if !member.settings().strict_reconfig_check || !is_voter {
        return Ok(());
    }
    if !cluster::ready_to_remove_voter(membership, id) {
        warn!("requested-member-remove-id" = %id, "rejecting member remove request; not enough healthy members");
        return Err(RequestError::MemberNotEnoughStarted);
    }
    let local = member.identity().member;
    let active_since = member.peer_links().and_then(|links| links.active_since(id));
    if active_since.is_none() && id != local {
        // Removing a member that is already down cannot hurt the quorum.
        return Ok(());
    }
    let voters = membership.voters().count();
    let active = count_healthy_voters(member, membership);
    if active.saturating_sub(1) < 1 + voters.saturating_sub(1) / 2 && voters > 1 {
        warn!("requested-member-remove" = %id, "rejecting member remove request; local member has not been connected to all peers, reconfigure breaks active quorum");
        return Err(RequestError::Unhealthy);
    }
    Ok(())
}

/// Changes a member's peer URLs.
///
/// # Errors
/// The change was rejected, or the proposal failed.
pub async fn update_peer_urls(
    member: &MemberHandle,
    id: MemberId,
    urls: Vec<String>,
) -> Result<UpdatedMemberList, RequestError> {
    let updated = ClusterMember::new(id, urls, false);
    extract_member_list(
        member
            .propose_membership_change(MembershipChange::Update(updated))
            .await?,
    )
}

/// Promotes a learner to voter. Followers forward the request, because only the leader knows whether it is in
/// sync.
///
/// # Errors
/// The change was rejected, or the proposal failed.
pub async fn promote_learner(
    member: &MemberHandle,
    id: MemberId,
    token: Option<&[u8]>,
) -> Result<UpdatedMemberList, RequestError> {
    let outcome = match promote_as_leader(member, id).await {
        // Forward the promotion only if the leader can authenticate the caller: a token can be forwarded, a
        // client certificate cannot.
        Err(RequestError::NotLeader) if token.is_some() || !member.is_auth_enabled() => {
            forward_promotion_to_leader(member, id, token).await
        }
        outcome => outcome,
    };
    record_promotion_metrics(member, &outcome);
    outcome
}

fn record_promotion_metrics(
    member: &MemberHandle,
    outcome: &Result<UpdatedMemberList, RequestError>,
) {
    match outcome {
        Ok(_) => member.metrics().promote_successes.increment(),
        Err(error) => {
            let reason = crate::errors::error_message(*error);
            let failures = &member.metrics().promote_failures;
            failures.with_labels(&[reason]).increment();
        }
    }
}

/// Promotes a learner if this member is the leader, and records the outcome in the metrics.
///
/// # Errors
/// As for [`promote_as_leader`].
pub(crate) async fn promote_as_leader_with_metrics(
    member: &MemberHandle,
    id: MemberId,
) -> Result<UpdatedMemberList, RequestError> {
    let outcome = promote_as_leader(member, id).await;
    record_promotion_metrics(member, &outcome);
    outcome
}

/// Promotes a learner if this member is the leader.
///
/// # Errors
/// This member is not the leader, the change was rejected, or the proposal failed.
pub(crate) async fn promote_as_leader(
    member: &MemberHandle,
    id: MemberId,
) -> Result<UpdatedMemberList, RequestError> {
    check_learner_in_sync(
        &replication_progress(member).await?,
        member.identity().member,
        id,
    )?;
    let view = member.read_view();
    let membership = &view.cluster.membership;
    if member.settings().strict_reconfig_check && !cluster::ready_to_promote(membership, id) {
        warn!("requested-member-promote-id" = %id, "rejecting member promote request; not enough healthy members");
        return Err(RequestError::MemberNotEnoughStarted);
    }
    let members = extract_member_list(
        member
            .propose_membership_change(MembershipChange::Promote(id))
            .await?,
    )?;
    info!("promoted-member-id" = %id, "promoted a learner member");
    Ok(members)
}

async fn forward_promotion_to_leader(
    member: &MemberHandle,
    id: MemberId,
    token: Option<&[u8]>,
) -> Result<UpdatedMemberList, RequestError> {
    let attempt = || {
        call_leader(
            member,
            rpc::promotion_request(id, token),
            rpc::parse_promotion,
        )
    };
    let members = retry_until_timeout(member, attempt).await?;
    Ok(members.iter().map(ClusterMember::to_wire).collect())
}

/// Returns each member's replication progress.
///
/// # Errors
/// `NotLeader` unless this member is the leader.
pub(crate) async fn replication_progress(
    member: &MemberHandle,
) -> Result<Vec<PeerProgress>, RequestError> {
    let (sender, receiver) = oneshot::channel();
    member.inspect_core(move |core, _| _ = sender.send(core.replication_progress()));
    let progress = receiver.await.map_err(|_| RequestError::Stopped)?;
    if progress.is_empty() {
        return Err(RequestError::NotLeader);
    }
    Ok(progress)
}

pub(crate) fn check_learner_in_sync(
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
    if learner_index * 100 < leader_index * READY_PERCENT {
        return Err(RequestError::LearnerNotReady);
    }
    Ok(())
}

fn extract_member_list(response: ApplyResponse) -> Result<UpdatedMemberList, RequestError> {
    match response {
        ApplyResponse::Members(members) | ApplyResponse::MemberAdd { members, .. } => Ok(members),
        other => Err(unexpected_response_error(&other)),
    }
}

/// Any response to a membership change other than a member list indicates a bug.
fn unexpected_response_error(response: &ApplyResponse) -> RequestError {
    warn!(
        ?response,
        "unexpected response type for a membership change"
    );
    RequestError::UnexpectedResponse
}

#[cfg(test)]
mod tests {
    use kvorum_member::apply::RequestError;
    use kvorum_member::cluster::identity::added_member_id;
    use kvorum_member::cluster::{Membership, MembershipChange};
    use kvorum_member::consensus::PeerProgress;
    use kvorum_proto::ids::{LogIndex, MemberId};

    use super::{check_learner_in_sync, unused_member_id, validate_and_normalize_urls};

    #[test]
    fn member_readded_within_a_second_gets_new_id() {
        let urls = ["http://a:1".to_owned()];
        let mut membership = Membership::new();
        let first = unused_member_id(&membership, &urls, 7);
        membership.apply(MembershipChange::Remove(first));
        let second = unused_member_id(&membership, &urls, 7);
        assert_ne!(first, second);
        assert_eq!(second, added_member_id(&urls, 8));
    }

    #[test]
    fn peer_urls_are_validated_and_normalized() {
        let check = |urls: &[&str]| {
            let urls: Vec<String> = urls.iter().map(|url| (*url).to_owned()).collect();
            validate_and_normalize_urls(&urls)
        };
        let normalized = check(&["HTTP://b:1/", " https://[::1]:2"]);
        assert_eq!(
            normalized,
            Ok(vec!["http://b:1".to_owned(), "https://[::1]:2".to_owned()])
        );
        for urls in [
            &[][..],
            &[""],
            &["http://a:1", "http://10.0.0. 2:2380"],
            &["http://:2380"],
            &["http://a:"],
            &["http://a:1,http://b:1"],
        ] {
            assert_eq!(check(urls), Err(RequestError::MemberBadUrls), "{urls:?}");
        }
    }

    #[test]
    fn learner_is_ready_at_90_percent_of_log() {
        let peer = |id, matched| PeerProgress {
            priority: 1,
            member: MemberId(id),
            is_learner: id != 1,
            matched: LogIndex(matched),
            is_active: true,
        };
        let check = |matched| {
            let progress = [peer(1, 1000), peer(2, matched)];
            check_learner_in_sync(&progress, MemberId(1), MemberId(2))
        };
        assert_eq!(check(899), Err(RequestError::LearnerNotReady));
        assert_eq!(check(900), Ok(()));
        let unknown = check_learner_in_sync(&[peer(1, 10)], MemberId(1), MemberId(2));
        assert_eq!(unknown, Err(RequestError::MemberNotFound));
    }
}
