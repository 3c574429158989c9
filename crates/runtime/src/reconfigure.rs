//! Validates and proposes membership changes.
//!
//! Source: etcd v3.7.1 `server/etcdserver/server.go` (`mayAddMember`, `mayRemoveMember`, `mayPromoteMember`,
//! `PromoteMember`), `server/etcdserver/cluster_util.go` and `util.go` (`isConnectedFullySince`,
//! `numConnectedSince`).

use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use kvorum_member::apply::{RequestError, Response};
use kvorum_member::cluster::identity::added_member_id;
use kvorum_member::cluster::{self, Change, Member as ClusterMember, Roster};
use kvorum_member::consensus::PeerProgress;
use kvorum_proto::etcdserverpb;
use kvorum_proto::ids::MemberId;
use tokio::sync::oneshot;
use tokio::time::{sleep, timeout};
use tracing::{info, warn};

use super::Member;
use crate::peer::ask;
use kvorum_config::Url;

/// How long a peer must have been reachable to count as healthy.
/// Source: etcd v3.7.1 `server/etcdserver/server.go`, `HealthInterval`.
const HEALTHY_FOR: Duration = Duration::from_secs(5);

/// A learner is in sync once its match index reaches this percentage of the leader's.
/// Source: etcd v3.7.1 `server/etcdserver/server.go`, `readyPercentThreshold`.
const READY_PERCENT: u128 = 90;

const LEADER_RETRY: Duration = Duration::from_millis(50);

const PASS_ON_TIMEOUT: Duration = Duration::from_secs(5);

/// The members after a change.
pub(crate) type Members = Vec<etcdserverpb::Member>;

/// Validates a request's peer URLs and normalizes them for the log.
///
/// An undialable URL must never reach the log: an unreachable voter can cost the cluster its quorum, and etcd
/// members crash when they apply a URL that they cannot parse.
///
/// # Errors
/// `MemberBadUrls` if a URL is invalid or the list is empty.
pub fn check_urls(urls: &[String]) -> Result<Vec<String>, RequestError> {
    let read = |url: &String| {
        let url = Url::parse_member(url).map_err(|error| {
            warn!(%error, "rejecting peer URL of a member");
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
pub async fn add(
    member: &Member,
    urls: Vec<String>,
    is_learner: bool,
) -> Result<(etcdserverpb::Member, Members), RequestError> {
    let now = SystemTime::now().duration_since(UNIX_EPOCH);
    let seconds = i64::try_from(now.unwrap_or_default().as_secs()).unwrap_or(i64::MAX);
    let mut sorted = urls;
    sorted.sort();
    let view = member.read_view();
    let membership = &view.cluster.roster;
    let id = unused_id(membership, &sorted, seconds);
    let added = ClusterMember::new(id, sorted, is_learner);
    if is_learner {
        membership.check_learners(member.settings().learners_max)?;
    }
    may_add(member, membership, is_learner)?;
    match member.propose_change(Change::Add(added)).await? {
        Response::MemberAdd { member, members } => Ok((member, members)),
        other => Err(unexpected(&other)),
    }
}

/// Returns an ID that no removed member had. IDs are hashes of the URLs and the time in seconds, so a script that replaces a
/// member twice within a second would get the same ID again. etcd answers `member not found` then.
fn unused_id(membership: &Roster, urls: &[String], seconds: i64) -> MemberId {
    let ids = (seconds..).map(|seconds| added_member_id(urls, seconds));
    let mut unused = ids.filter(|id| membership.removed().all(|removed| removed != *id));
    unused
        .next()
        .expect("the set of removed ids is finite")
}

fn may_add(member: &Member, membership: &Roster, is_learner: bool) -> Result<(), RequestError> {
    if !member.settings().strict_reconfig_check {
        return Ok(());
    }
    if !is_learner && !cluster::ready_to_add_voter(membership) {
        warn!("rejecting member add request; not enough healthy members");
        return Err(RequestError::MemberNotEnoughStarted);
    }
    let with_new = membership.voters().count() + 1;
    if connected(member, membership) < with_new / 2 + 1 && with_new > 2 {
        warn!(
            "rejecting member add request; local member has not been connected to all peers, reconfigure breaks active quorum"
        );
        return Err(RequestError::Unhealthy);
    }
    Ok(())
}

/// Counts this member and the voters that have been reachable for at least `HEALTH_INTERVAL`.
fn connected(member: &Member, membership: &Roster) -> usize {
    let local = member.identity().member;
    let since = Instant::now().checked_sub(HEALTHY_FOR);
    let is_healthy = |id: MemberId| {
        let active = member.links().and_then(|links| links.active_since(id));
        active.is_some_and(|active| since.is_some_and(|since| active <= since))
    };
    let voters = membership.voters().map(ClusterMember::id);
    voters.filter(|id| *id == local || is_healthy(*id)).count()
}

/// Removes a member.
///
/// # Errors
/// The change was rejected, or the proposal failed.
pub async fn remove(member: &Member, id: MemberId) -> Result<Members, RequestError> {
    let view = member.read_view();
    may_remove(member, &view.cluster.roster, id)?;
    members(member.propose_change(Change::Remove(id)).await?)
}

fn may_remove(member: &Member, membership: &Roster, id: MemberId) -> Result<(), RequestError> {
    let is_voter = membership.member(id).is_some_and(|found| !found.is_learner);
    if !member.settings().strict_reconfig_check || !is_voter {
        return Ok(());
    }
    if !cluster::ready_to_remove_voter(membership, id) {
        warn!("requested-member-remove-id" = %id, "rejecting member remove request; not enough healthy members");
        return Err(RequestError::MemberNotEnoughStarted);
    }
    let local = member.identity().member;
    let active_since = member.links().and_then(|links| links.active_since(id));
    if active_since.is_none() && id != local {
        // Removing a member that is already down cannot hurt the quorum.
        return Ok(());
    }
    let voters = membership.voters().count();
    let active = connected(member, membership);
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
pub async fn update(
    member: &Member,
    id: MemberId,
    urls: Vec<String>,
) -> Result<Members, RequestError> {
    let updated = ClusterMember::new(id, urls, false);
    members(member.propose_change(Change::Update(updated)).await?)
}

/// Promotes a learner to voter. Followers forward the request, because only the leader knows whether it is in
/// sync.
///
/// # Errors
/// The change was rejected, or the proposal failed.
pub async fn promote(
    member: &Member,
    id: MemberId,
    token: Option<&[u8]>,
) -> Result<Members, RequestError> {
    let outcome = match promote_here(member, id).await {
        // The leader checks the caller's token. A certificate cannot be forwarded.
        Err(RequestError::NotLeader) if token.is_some() || !member.is_auth_enabled() => {
            promote_there(member, id, token).await
        }
        outcome => outcome,
    };
    count_promotion(member, &outcome);
    outcome
}

fn count_promotion(member: &Member, outcome: &Result<Members, RequestError>) {
    match outcome {
        Ok(_) => member.metrics().promote_successes.increment(),
        Err(error) => {
            let reason = crate::errors::text(*error);
            let failures = &member.metrics().promote_failures;
            failures.with(&[reason]).increment();
        }
    }
}

/// Promotes a learner if this member is the leader, and records the outcome.
///
/// # Errors
/// As for [`promote_here`].
pub(crate) async fn promote_counted(
    member: &Member,
    id: MemberId,
) -> Result<Members, RequestError> {
    let outcome = promote_here(member, id).await;
    count_promotion(member, &outcome);
    outcome
}

/// Promotes a learner if this member is the leader.
///
/// # Errors
/// This member is not the leader, the change was rejected, or the proposal failed.
pub(crate) async fn promote_here(member: &Member, id: MemberId) -> Result<Members, RequestError> {
    check_in_sync(&progress(member).await?, member.identity().member, id)?;
    let view = member.read_view();
    let membership = &view.cluster.roster;
    if member.settings().strict_reconfig_check && !cluster::ready_to_promote(membership, id) {
        warn!("requested-member-promote-id" = %id, "rejecting member promote request; not enough healthy members");
        return Err(RequestError::MemberNotEnoughStarted);
    }
    let members = members(member.propose_change(Change::Promote(id)).await?)?;
    info!("promoted-member-id" = %id, "promoted a learner member");
    Ok(members)
}

async fn promote_there(
    member: &Member,
    id: MemberId,
    token: Option<&[u8]>,
) -> Result<Members, RequestError> {
    let dialer = member.dialer();
    let attempts = async {
        loop {
            for url in leader_urls(member) {
                if let Some(outcome) = ask::promote(&dialer, &url, id, token, PASS_ON_TIMEOUT).await
                {
                    let members = outcome?;
                    return Ok(members.iter().map(ClusterMember::to_wire).collect());
                }
            }
            // The leader may have changed.
            sleep(LEADER_RETRY).await;
        }
    };
    timeout(member.settings().request_timeout, attempts)
        .await
        .unwrap_or(Err(RequestError::Timeout))
}

/// Returns the leader's peer URLs, or an empty list if there is no leader.
pub(crate) fn leader_urls(member: &Member) -> Vec<String> {
    let view = member.read_view();
    let leader = view.cluster.roster.member(member.leader());
    leader
        .map(|leader| leader.peer_urls.clone())
        .unwrap_or_default()
}

/// Returns each member's replication progress.
///
/// # Errors
/// `NotLeader` unless this member is the leader.
pub(crate) async fn progress(member: &Member) -> Result<Vec<PeerProgress>, RequestError> {
    let (sender, receiver) = oneshot::channel();
    member.inspect(move |core, _| _ = sender.send(core.progress()));
    let progress = receiver.await.map_err(|_| RequestError::Stopped)?;
    if progress.is_empty() {
        return Err(RequestError::NotLeader);
    }
    Ok(progress)
}

pub(crate) fn check_in_sync(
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

fn members(response: Response) -> Result<Members, RequestError> {
    match response {
        Response::Members(members) | Response::MemberAdd { members, .. } => Ok(members),
        other => Err(unexpected(&other)),
    }
}

/// Any response other than a member list indicates a bug.
fn unexpected(response: &Response) -> RequestError {
    warn!(
        ?response,
        "unexpected response type for a membership change"
    );
    RequestError::UnknownMethod
}

#[cfg(test)]
mod tests {
    use kvorum_member::apply::RequestError;
    use kvorum_member::cluster::identity::added_member_id;
    use kvorum_member::cluster::{Change, Roster};
    use kvorum_member::consensus::PeerProgress;
    use kvorum_proto::ids::{LogIndex, MemberId};

    use super::{check_in_sync, check_urls, unused_id};

    #[test]
    fn member_that_is_replaced_twice_in_a_second_gets_another_id() {
        let urls = ["http://a:1".to_owned()];
        let mut membership = Roster::new();
        let first = unused_id(&membership, &urls, 7);
        membership.apply(Change::Remove(first));
        let second = unused_id(&membership, &urls, 7);
        assert_ne!(first, second);
        assert_eq!(second, added_member_id(&urls, 8));
    }

    #[test]
    fn peer_urls_are_checked_before_they_reach_the_log() {
        let check = |urls: &[&str]| {
            let urls: Vec<String> = urls.iter().map(|url| (*url).to_owned()).collect();
            check_urls(&urls)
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
    fn a_learner_is_ready_at_nine_tenths() {
        let peer = |id, matched| PeerProgress {
            member: MemberId(id),
            is_learner: id != 1,
            matched: LogIndex(matched),
            is_active: true,
        };
        let check = |matched| {
            let progress = [peer(1, 1000), peer(2, matched)];
            check_in_sync(&progress, MemberId(1), MemberId(2))
        };
        assert_eq!(check(899), Err(RequestError::LearnerNotReady));
        assert_eq!(check(900), Ok(()));
        let unknown = check_in_sync(&[peer(1, 10)], MemberId(1), MemberId(2));
        assert_eq!(unknown, Err(RequestError::MemberNotFound));
    }
}
