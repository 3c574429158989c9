//! Serves applicants: gathers the facts for [`LeaderView::decide`], and proposes the changes that it asks for.

use kvorum_config::Config;
use kvorum_member::admission::{
    AdmissionPolicy, JoinAnswer, JoinRequest, JoinStep, LeaderDecision, LeaderView,
};
use kvorum_member::apply::RequestError;
use kvorum_member::cluster::{ClusterMember, MembershipChange};
use kvorum_member::reconfiguration::SETTLE_TIME;
use kvorum_transport::{HttpBody, HttpRequest, HttpResponse, http_responses};
use tokio::sync::Mutex;
use tracing::{info, warn};

use super::access::PeerPortGuard;
use crate::MemberHandle;
use crate::cluster::reconfigure;
use crate::cluster::replicas::uncounted_replicas;
use crate::peer::admission::call_back;

/// Maximum size of a request to join. A larger one gets status 400.
const REQUEST_BYTES_MAX: usize = 16 << 10;

/// The handler of `/kvorum/join`.
#[derive(Debug)]
pub(super) struct JoinHandler {
    policy: AdmissionPolicy,
    /// Held from a decision until its change is applied, or two applicants could get the last learner slot.
    deciding: Mutex<()>,
}

impl JoinHandler {
    /// The handler for a member with these flags.
    pub(super) fn new(config: &Config) -> Self {
        let policy = AdmissionPolicy {
            is_enabled: config.kvorum_accept_joins || config.kvorum_replace_lost,
            token: config.initial_cluster_token.clone(),
            learners_max: usize::try_from(config.max_learners).unwrap_or(usize::MAX),
            settle_time: SETTLE_TIME,
        };
        Self {
            policy,
            deciding: Mutex::new(()),
        }
    }

    pub(super) async fn handle(
        &self,
        member: &MemberHandle,
        guard: PeerPortGuard,
        request: &HttpRequest,
        body: HttpBody,
    ) -> Result<HttpResponse, HttpResponse> {
        let body = body
            .read_to_end(REQUEST_BYTES_MAX)
            .await
            .unwrap_or_default();
        // Only an up-to-date member knows whether users are enabled. The others reveal no more than `/members` does.
        if !member.is_leader() || member.wait_for_read_index().await.is_err() {
            let view = member.read_view();
            let leader = view.cluster.membership.member(member.leader());
            let urls = leader.map(|it| it.peer_urls.clone()).unwrap_or_default();
            return Ok(json_response(&JoinAnswer::NotLeader(urls)));
        }
        guard.check_caller(member, request).await?;
        http_responses::require_method(request, "POST")?;
        // A web page can make a browser post text to this port, but not JSON.
        if request.header("content-type") != Some("application/json") {
            return Err(http_responses::error(
                415,
                "the content type must be application/json",
            ));
        }
        let join = parse_request(&body).map_err(|error| {
            http_responses::error(400, &format!("invalid join request: {error}"))
        })?;
        let answer = self.advance(member, &join).await;
        Ok(json_response(&answer.unwrap_or_else(|error| {
            JoinAnswer::Wait(error.to_string())
        })))
    }

    async fn advance(
        &self,
        member: &MemberHandle,
        join: &JoinRequest,
    ) -> Result<JoinAnswer, RequestError> {
        let mut callback_error = None;
        // The call back can take seconds, so it is made before the lock is taken. A member that
        // asks for its promotion already runs, and no longer answers as an applicant.
        if self.policy.is_enabled && join.step != JoinStep::Promote {
            callback_error = call_back(&member.dialer(), &join.member).await.err();
        }
        let replicas = uncounted_replicas(member).await;
        let _deciding = self.deciding.lock().await;
        // At most two changes: a removal and an addition.
        loop {
            member.wait_for_read_index().await?;
            let progress = reconfigure::replication_progress(member).await?;
            let cluster = member.read_view().cluster;
            let view = LeaderView {
                policy: &self.policy,
                cluster: member.identity().cluster,
                history: member.history(),
                leader: member.identity().member,
                membership: &cluster.membership,
                progress: &progress,
                replicas: &replicas,
                contacts: member.peer_links().ok_or(RequestError::Stopped)?.contacts(),
                callback_error: callback_error.clone(),
            };
            match view.decide(join) {
                LeaderDecision::Answer(answer) => return Ok(answer),
                LeaderDecision::Propose(change) => {
                    member.propose_membership_change(change.clone()).await?;
                    report_change(member, &change, &join.member);
                }
            }
        }
    }
}

fn parse_request(body: &[u8]) -> Result<JoinRequest, String> {
    let mut join: JoinRequest = serde_json::from_slice(body).map_err(|error| error.to_string())?;
    // etcd's Raft library reserves 0 and the highest IDs.
    if !(1..u64::MAX - 1).contains(&join.member.id().0) || join.member.name.is_empty() {
        return Err("the member needs an ID and a name".to_owned());
    }
    let urls = reconfigure::validate_and_normalize_urls(&join.member.peer_urls);
    join.member.peer_urls = urls.map_err(|error| error.to_string())?;
    Ok(join)
}

fn report_change(member: &MemberHandle, change: &MembershipChange, applicant: &ClusterMember) {
    let (id, name) = (change.member_id(), &applicant.name);
    let label = match change {
        MembershipChange::Remove(_) => {
            warn!("member-id" = %id, "member-name" = name, "removed a member that has lost its data");
            "remove"
        }
        MembershipChange::Promote(_) => {
            info!("member-id" = %id, "member-name" = name, "promoted a member that has joined");
            member.metrics().promote_successes.increment();
            "promote"
        }
        MembershipChange::Add(_) | MembershipChange::Update(_) => {
            info!("member-id" = %id, "member-name" = name, "added a learner at its own request");
            "add"
        }
    };
    member
        .metrics()
        .admission_changes
        .with_labels(&[label])
        .increment();
}

fn json_response(answer: &JoinAnswer) -> HttpResponse {
    let body = serde_json::to_vec(answer).expect("strings and numbers serialize to JSON");
    http_responses::ok("application/json", body)
}
