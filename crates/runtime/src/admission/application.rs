//! Finds the leader and asks it until this member is a learner.

use std::collections::BTreeSet;
use std::hash::{BuildHasher as _, RandomState};
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use kvorum_config::Config;
use kvorum_member::admission::{
    AdmissionRecord, Applicant, ApplicantAction, DEFAULT_TOKEN, JoinAnswer, JoinStep, OldData,
    find_prepared_member,
};
use kvorum_member::cluster::{ClusterMember, PeerMemberList};
use kvorum_proto::ids::{ClusterId, MemberId};
use tokio::time::sleep;
use tracing::{info, warn};

use super::{Admission, Obstacle, REJOIN_HINT, RETRY_DELAY, WAITING, file_error};
use crate::bootstrap::{self, MemberStartError, NewMemberError, StartContext};
use crate::disk::defects::{JOIN_RECORD, REPLACEMENT_RECORD};
use crate::peer::Dialer;
use crate::peer::admission::{ApplicantPort, ask_leader};
use crate::wait_log::WaitLog;

const PEER_TIMEOUT: Duration = Duration::from_secs(2);

impl Admission<'_> {
    /// Returns the new member ID, the record to enter with, and the kind of admission for the metric.
    pub(super) async fn apply(
        &self,
        obstacle: Obstacle,
        context: &StartContext<'_>,
    ) -> Result<(MemberId, AdmissionRecord, &'static str), MemberStartError> {
        let config = &bootstrap::with_srv_members(self.config).await?;
        let own_urls = bootstrap::own_peer_urls(config).await;
        let own_urls = own_urls.iter().map(ToString::to_string).collect();
        let mut own = ClusterMember::new(random_member_id(), own_urls, true);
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
        let data = match obstacle.is_empty {
            true => OldData::Empty,
            false => OldData::Present(self.directories.load()?.best()),
        };
        let mut applicant = Applicant::new(self.flags, own, token, record, data);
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
        let mut log = WaitLog::new(WAITING);
        let mut founders = bootstrap::founder_urls(self.config);
        let mut joined = self.config.kvorum_join.iter();
        if !joined.any(|url| founders.contains(&url.to_string())) {
            founders.clear();
        }
        loop {
            let lists = bootstrap::fetch_member_lists(dialer, &urls, PEER_TIMEOUT).await;
            let known = urls.len();
            let listed = lists.iter().flat_map(|list| &list.members);
            urls.extend(
                listed
                    .flat_map(|it| it.peer_urls.clone())
                    .filter(|url| !own.peer_urls.contains(url)),
            );
            if urls.len() > known {
                continue;
            }
            let answer = match applicant.choose_cluster(&lists, &founders) {
                Ok(chosen) => {
                    if let Some(record) = adopt_prepared_member(applicant, &chosen) {
                        return Ok(record);
                    }
                    ask_chosen_cluster(dialer, &urls, &chosen, applicant).await
                }
                Err(reason) => JoinAnswer::Wait(reason),
            };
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
                ApplicantAction::StayOut => {
                    if obstacle.is_empty {
                        warn!("{REJOIN_HINT}");
                    }
                    return Err(obstacle.if_unlisted);
                }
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

/// Asks the members that have sent the `chosen` lists. If there are none, the answer of all `urls` explains why.
async fn ask_chosen_cluster(
    dialer: &Dialer,
    urls: &BTreeSet<String>,
    chosen: &[&PeerMemberList],
    applicant: &Applicant,
) -> JoinAnswer {
    if !chosen.is_empty() {
        let urls = chosen.iter().map(|list| list.url.clone()).collect();
        return ask_leader(dialer, &urls, applicant.request()).await;
    }
    match ask_leader(dialer, urls, applicant.request()).await {
        // A leader has come up just now, and may be that of another cluster.
        JoinAnswer::Offer { .. } => JoinAnswer::NotLeader(Vec::new()),
        answer => answer,
    }
}

fn adopt_prepared_member(
    applicant: &mut Applicant,
    lists: &[&PeerMemberList],
) -> Option<AdmissionRecord> {
    let prepared = find_prepared_member(applicant.request(), lists)?;
    applicant.adopt(prepared, lists.first()?)
}
