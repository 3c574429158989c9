//! Finds the leader and asks it until this member is a learner.

use std::collections::BTreeSet;
use std::hash::{BuildHasher as _, RandomState};
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use kvorum_config::Config;
use kvorum_logging::format_error_chain;
use kvorum_member::admission::{
    AdmissionRecord, Applicant, ApplicantAction, DEFAULT_TOKEN, JoinAnswer, JoinStep,
};
use kvorum_member::cluster::{ClusterMember, PeerMemberList};
use kvorum_member::history::HistoryFiles;
use kvorum_member::start::{Launch, NewMember, Refusal, Start, StartSettings};
use kvorum_proto::ids::{ClusterId, MemberId};
use kvorum_storage::vfs::OsVfs;
use tokio::time::sleep;
use tracing::{info, warn};

use super::{REJOIN_HINT, RETRY_DELAY, WAITING};
use crate::bootstrap::{self, MemberStartError, StartContext};
use crate::disk::defects::{DefectRecorder, JOIN_RECORD, REPLACEMENT_RECORD};
use crate::peer::Dialer;
use crate::peer::admission::{ApplicantPort, ask_leader};
use crate::wait_log::WaitLog;

const PEER_TIMEOUT: Duration = Duration::from_secs(2);

/// Carries out [`Step::Apply`](kvorum_member::start::Step::Apply), for as long as that takes.
///
/// # Errors
/// The cluster does not take the member, or the disk has failed.
pub fn apply(
    start: &mut Start<OsVfs>,
    context: &StartContext<'_>,
    reason: Refusal,
    is_empty: bool,
) -> Result<Launch, MemberStartError> {
    let config = &context.wait_for(bootstrap::with_srv_members(context.config))??;
    let own_urls = bootstrap::url_texts(&context.wait_for(bootstrap::own_peer_urls(config))?);
    let own = ClusterMember::new(random_member_id(), own_urls, true).with_name(&config.name);
    let mut urls = bootstrap::configured_peer_urls(config);
    if let Some(record) = start.disk.admission() {
        urls.extend(record.members.iter().flat_map(|it| it.peer_urls.clone()));
    }
    urls.retain(|url| !own.peer_urls.contains(url));
    info!(
        reason = format_error_chain(&reason),
        "asking to join the cluster under a new member ID"
    );
    context.metrics.admission_pending.set(1.0);
    context.answer_peers(Some(Arc::new(ApplicantPort(own.id()))));
    let mut applicant = start.applicant(own, stated_token(config), is_empty)?;
    let files = start.files.clone();
    let asking = ask_until_added(
        &mut applicant,
        urls,
        (&reason, &files, &start.settings),
        context,
    );
    let Some(record) = context.wait_for(asking)?? else {
        if is_empty {
            warn!("{REJOIN_HINT}");
        }
        return Err(match reason {
            Refusal::AdmissionPending(_) => MemberStartError::Removed,
            reason => reason.into(),
        });
    };
    let request = applicant.request();
    let kind = match request.step {
        JoinStep::Enter { replaces: Some(_) } => REPLACEMENT_RECORD,
        _ => JOIN_RECORD,
    };
    info!("local-member-id" = %request.member.id(), kind, "the cluster has added this member");
    let launch = start.enter(record, request.member.id())?;
    DefectRecorder::new(config, &start.files).record_event(kind);
    let saved = files.save_key(&config.kvorum_rejoin_key);
    saved.map_err(|error| Refusal::admission_files(&files.member, error))?;
    start.settings.join.has_new_key = false;
    Ok(launch)
}

/// Returns the record to enter with, or `None` if the cluster does not list this member.
async fn ask_until_added(
    applicant: &mut Applicant,
    mut urls: BTreeSet<String>,
    (reason, files, settings): (&Refusal, &HistoryFiles<OsVfs>, &StartSettings),
    &StartContext { config, dialer, .. }: &StartContext<'_>,
) -> Result<Option<AdmissionRecord>, MemberStartError> {
    let own = applicant.request().member.clone();
    let mut log = WaitLog::new(WAITING);
    let mut founders = bootstrap::founder_urls(config);
    let mut joined = config.kvorum_join.iter();
    if !joined.any(|url| founders.contains(&url.to_string())) {
        founders.clear();
    }
    loop {
        let lists = bootstrap::fetch_member_lists(dialer, &urls, PEER_TIMEOUT).await;
        let known = urls.len();
        let listed = lists.iter().flat_map(|list| &list.members);
        let listed = listed.flat_map(|it| it.peer_urls.clone());
        urls.extend(listed.filter(|url| !own.peer_urls.contains(url)));
        // The lists have named further peers. Ask those too before choosing a cluster.
        if urls.len() > known {
            continue;
        }
        let answer = match applicant.choose_cluster(&lists, &founders) {
            Ok(chosen) => {
                if let Some(record) = applicant.adopt(&chosen) {
                    let new = NewMember::admitted(&record, applicant.request().member.id());
                    bootstrap::check_applicant(config, dialer, settings, &new).await?;
                    return Ok(Some(record));
                }
                ask_chosen_cluster(dialer, &urls, &chosen, applicant).await
            }
            Err(reason) => JoinAnswer::Wait(reason),
        };
        match applicant.on_answer(answer) {
            ApplicantAction::Wait(reason) => {
                log.report(reason);
                // The leader cannot notify an applicant, so the applicant polls.
                sleep(RETRY_DELAY).await;
            }
            ApplicantAction::Accept(record) => {
                let new = NewMember::admitted(&record, own.id());
                bootstrap::check_applicant(config, dialer, settings, &new).await?;
                let saved = files.save_admission(&record);
                saved.map_err(|error| Refusal::admission_files(&files.member, error))?;
                info!(cluster_id = %ClusterId(record.cluster), "the leader is ready to add this member");
            }
            ApplicantAction::Enter(record) => return Ok(Some(record)),
            ApplicantAction::StayOut => return Ok(None),
            ApplicantAction::GiveUp(refusal) => {
                let reason = format_error_chain(reason);
                return Err(MemberStartError::NotReplaced { refusal, reason });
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
