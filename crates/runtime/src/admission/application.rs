//! Finds the leader and asks it until this member is a learner.

use std::collections::{BTreeMap, BTreeSet};
use std::hash::{BuildHasher as _, RandomState};
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use kvorum_config::Config;
use kvorum_member::admission::{
    AdmissionRecord, Applicant, ApplicantAction, DEFAULT_TOKEN, JoinStep, find_prepared_member,
};
use kvorum_member::cluster::ClusterMember;
use kvorum_proto::ids::{ClusterId, MemberId};
use tokio::task::JoinSet;
use tokio::time::sleep;
use tracing::info;

use super::wait_log::WaitLog;
use super::{Admission, Obstacle, RETRY_DELAY, StartContext, file_error};
use crate::bootstrap::{self, MemberStartError, NewMemberError};
use crate::disk::defects::{JOIN_RECORD, REPLACEMENT_RECORD};
use crate::peer::admission::{ApplicantPort, ask_leader};
use crate::peer::{Dialer, rpc};

const PEER_TIMEOUT: Duration = Duration::from_secs(2);

/// The cluster ID and the members, by the peer URL that reported them.
type MemberLists = BTreeMap<String, (ClusterId, Vec<ClusterMember>)>;

impl Admission<'_> {
    /// Returns the new member ID, the record to enter with, and the kind of admission for the metric.
    pub(super) async fn apply(
        &self,
        obstacle: Obstacle,
        context: &StartContext<'_>,
    ) -> Result<(MemberId, AdmissionRecord, &'static str), MemberStartError> {
        let config = &bootstrap::with_srv_members(self.config).await?;
        let mut own =
            ClusterMember::new(random_member_id(), bootstrap::own_peer_urls(config), true);
        own.name.clone_from(&config.name);
        let mut urls = bootstrap::configured_peer_urls(config);
        let recorded = self.record.iter().flat_map(|record| &record.members);
        urls.extend(recorded.flat_map(|it| it.peer_urls.clone()));
        urls.retain(|url| !own.peer_urls.contains(url));
        if urls.is_empty() && !obstacle.is_empty {
            return Err(obstacle.if_unlisted);
        }
        info!(
            reason = obstacle.reason,
            "asking to join the cluster under a new member ID"
        );
        context.metrics.admission_pending.set(1.0);
        let port = (context.serve_peer_ports)(Arc::new(ApplicantPort(own.id())));
        let (token, record) = (stated_token(config), self.record.as_ref());
        let mut applicant = Applicant::new(self.flags, own, token, record, obstacle.is_empty);
        let record = self
            .ask_until_added(&mut applicant, urls, obstacle, context.dialer)
            .await?;
        port.shutdown().await;

        let request = applicant.request();
        let kind = match request.step {
            JoinStep::Enter { replaces: Some(_) } => REPLACEMENT_RECORD,
            _ => JOIN_RECORD,
        };
        info!("local-member-id" = %request.member.id(), kind, "the cluster has added this member");
        Ok((request.member.id(), record, kind))
    }

    async fn ask_until_added(
        &self,
        applicant: &mut Applicant,
        mut urls: BTreeSet<String>,
        obstacle: Obstacle,
        dialer: &Dialer,
    ) -> Result<AdmissionRecord, MemberStartError> {
        let own = applicant.request().member.clone();
        let mut log = WaitLog::default();
        loop {
            let lists = fetch_member_lists(dialer, &urls).await;
            let known = urls.len();
            let listed = lists.values().flat_map(|(_, members)| members);
            urls.extend(
                listed
                    .flat_map(|it| it.peer_urls.clone())
                    .filter(|url| !own.peer_urls.contains(url)),
            );
            if urls.len() > known {
                continue;
            }
            if let Some(record) = adopt_prepared_member(applicant, &lists) {
                return Ok(record);
            }
            let answer = ask_leader(dialer, &urls, applicant.request()).await;
            match applicant.on_answer(answer) {
                ApplicantAction::Wait(reason) => {
                    log.report(reason);
                    sleep(RETRY_DELAY).await;
                }
                ApplicantAction::Accept(record) => {
                    bootstrap::check_version_compatibility(
                        dialer,
                        &record.members,
                        own.id(),
                        PEER_TIMEOUT,
                    )
                    .await?;
                    self.files
                        .save(&record)
                        .map_err(|source| file_error(self.config, source))?;
                    info!(cluster_id = %ClusterId(record.cluster), "the leader is ready to add this member");
                }
                ApplicantAction::Enter(record) => return Ok(record),
                ApplicantAction::StayOut => return Err(obstacle.if_unlisted),
                ApplicantAction::GiveUp(refusal) => {
                    let reason = obstacle.reason;
                    return Err(NewMemberError::NotReplaced { refusal, reason }.into());
                }
            }
        }
    }
}

/// The standard library seeds each process's hashers from the operating system.
fn random_member_id() -> MemberId {
    MemberId(
        RandomState::new()
            .hash_one(SystemTime::now())
            .clamp(1, u64::MAX - 2),
    )
}

/// Founders need the token. Other members may have left it out.
fn stated_token(config: &Config) -> Option<String> {
    let is_founder = config.kvorum_join.is_empty() && config.initial_cluster_state == "new";
    let token = &config.initial_cluster_token;
    (is_founder || token != DEFAULT_TOKEN).then(|| token.clone())
}

/// Leaves out peers that fail, which the request to the leader reports, and those that know no members yet.
async fn fetch_member_lists(dialer: &Dialer, urls: &BTreeSet<String>) -> MemberLists {
    let mut pending = JoinSet::new();
    for url in urls.clone() {
        let dialer = dialer.clone();
        pending.spawn(async move {
            let list = rpc::fetch_members(&dialer, &url, PEER_TIMEOUT).await.ok()?;
            (!list.members.is_empty()).then_some((url, (list.cluster, list.members)))
        });
    }
    pending.join_all().await.into_iter().flatten().collect()
}

fn adopt_prepared_member(
    applicant: &mut Applicant,
    lists: &MemberLists,
) -> Option<AdmissionRecord> {
    let members: Vec<_> = lists
        .iter()
        .map(|(url, (_, members))| (url, &members[..]))
        .collect();
    let prepared = find_prepared_member(applicant.request(), &members)?;
    applicant.adopt(prepared, lists.values().next()?)
}
