//! Proposes membership changes, if [`kvorum_member::reconfiguration`] allows them.
//!
//! Source: etcd v3.7.1 `server/etcdserver/server.go` (`PromoteMember`) and `server/etcdserver/cluster_util.go`.

use std::time::Duration;

use kvorum_member::apply::{ApplyResponse, RequestError};
use kvorum_member::cluster::identity::added_member_id;
use kvorum_member::cluster::{ClusterMember, Membership, MembershipChange};
use kvorum_member::consensus::PeerProgress;
use kvorum_member::reconfiguration::{ChangeRules, Contact, SETTLE_TIME};
use kvorum_proto::etcdserverpb;
use kvorum_proto::ids::MemberId;
use tracing::{info, warn};

use crate::MemberHandle;
use crate::cluster::leader_calls::{call_leader, retry_until_timeout};
use crate::cluster::replicas::uncounted_replicas;
use crate::disk::defects::unix_seconds;
use crate::peer::{PeerLinks, rpc};
use kvorum_config::Url;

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
    let seconds = i64::try_from(unix_seconds()).unwrap_or(i64::MAX);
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
    ask_rules(member, |rules| rules.may_add(is_learner)).await?;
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

/// Puts a question to the rules, with what this member knows now.
pub(super) async fn ask_rules<T>(
    member: &MemberHandle,
    ask: impl FnOnce(ChangeRules<'_>) -> T,
) -> T {
    let contacts = member.peer_links().map(PeerLinks::contacts);
    let mut contacts = contacts.unwrap_or_default();
    // The quorum cannot rely on such a member, but it is not gone either.
    for peer in member.peers_aside().await {
        contacts.insert(peer, Contact::Silent(Duration::ZERO));
    }
    ask(ChangeRules {
        membership: &member.read_view().cluster.membership,
        local: member.identity().member,
        contacts: &contacts,
        settle_time: SETTLE_TIME,
        is_strict: member.settings().strict_reconfig_check,
    })
}

/// Removes a member.
///
/// # Errors
/// The change was rejected, or the proposal failed.
pub async fn remove_member(
    member: &MemberHandle,
    id: MemberId,
) -> Result<UpdatedMemberList, RequestError> {
    ask_rules(member, |rules| rules.may_remove(id)).await?;
    let removal = MembershipChange::Remove(id);
    match change_members(member, removal.clone()).await {
        // The peers can tell this member of its removal before it has applied that entry, and then it never does.
        Err(RequestError::Stopped) if id == member.identity().member && member.is_removed() => {
            let mut membership = member.read_view().cluster.membership.clone();
            membership.apply(removal);
            Ok(membership.to_wire())
        }
        result => result,
    }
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
    change_members(member, MembershipChange::Update(updated)).await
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
        // A leader that runs etcd or 0.4 would not look at that.
        Err(RequestError::NotLeader) if member.peers_aside().await.contains(&id) => {
            Err(RequestError::LearnerNotReady)
        }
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
    let progress = replication_progress(member).await?;
    ask_rules(member, |rules| rules.may_promote(id, &progress)).await?;
    let members = change_members(member, MembershipChange::Promote(id)).await?;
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
    let progress = member.query_core(|core| core.replication_progress()).await;
    let progress = progress.ok_or(RequestError::Stopped)?;
    if progress.is_empty() {
        return Err(RequestError::NotLeader);
    }
    Ok(progress)
}

async fn change_members(
    member: &MemberHandle,
    change: MembershipChange,
) -> Result<UpdatedMemberList, RequestError> {
    match member.propose_membership_change(change).await? {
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

    use super::{unused_member_id, validate_and_normalize_urls};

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
}
