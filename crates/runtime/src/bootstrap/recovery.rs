//! `--kvorum-recover`: asks the peers, and prints a plan or carries it out; see [`kvorum_member::recovery`].

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, UNIX_EPOCH};

use kvorum_config::Config;
use kvorum_member::history::HistoryFiles;
use kvorum_member::official::read_history;
use kvorum_member::recovery::{PeerAnswer, RecoveryError, RecoveryToken, Survivor};
use kvorum_proto::ids::MemberId;
use kvorum_storage::vfs::OsVfs;
use kvorum_storage::wal::{self, RecoveredRaftState};
use tokio::runtime::Handle;
use tokio::task::JoinSet;
use tracing::{info, warn};

use super::member_lists::fetch_member_lists;
use super::wal_lock::open_wal_waiting_for_lock;
use super::{MemberStartError, is_initialized};
use crate::disk::data_directory::{DataDirectory, has_official_backend, unlocked_files};
use crate::disk::defects::DefectRecorder;
use crate::peer::{Dialer, position};

const MEMBER_LIST_TIMEOUT: Duration = Duration::from_secs(5);

/// Reasons `--kvorum-recover` fails.
#[derive(Debug, thiserror::Error)]
pub enum RecoveryFailure {
    /// Without this check, a wrong path would found an empty cluster.
    #[error(
        "{0} has no write-ahead log; check --data-dir and --wal-dir and that their volumes are mounted, or remove --kvorum-recover from a new member"
    )]
    NoData(String),
    /// The directory has not been taken over yet.
    #[error(
        "the data directory is in etcd's format; start Kvorum on it once, which needs no quorum, and stop it again"
    )]
    EtcdFormat,
    /// The member has given up its ID, and its data may be outdated.
    #[error(
        "this member is waiting to join under a new ID, so its data may be outdated; recover from \
         another member, or accept this data by starting with the token but without --kvorum-join \
         and --kvorum-replace-lost"
    )]
    AdmissionPending,
    /// The member's data or its peers speak against it.
    #[error(transparent)]
    Refused(#[from] RecoveryError),
}

/// The result of `--kvorum-recover=plan`.
#[derive(Debug)]
pub struct RecoveryReport {
    /// The plan, for the operator.
    pub text: String,
    /// Whether the plan ends with a token.
    pub has_token: bool,
}

/// Checks that there is something to recover from, if `--kvorum-recover` is set.
///
/// # Errors
/// The member has no WAL, or a plan is wanted for a directory in etcd's format.
pub fn check_data_for_recovery(config: &Config) -> Result<(), MemberStartError> {
    let files = &unlocked_files(config);
    if config.kvorum_recover.is_empty() {
        Ok(())
    } else if !is_initialized(files)? {
        Err(RecoveryFailure::NoData(config.wal_directory().display().to_string()).into())
    } else if config.plans_recovery() && has_official_backend(files) {
        // A token that was left set must not keep a member down after a downgrade or a migration.
        Err(RecoveryFailure::EtcdFormat.into())
    } else {
        Ok(())
    }
}

/// Works out what a recovery from this member would keep. A long log needs temporary files; no other file changes.
///
/// # Errors
/// The member's data cannot be read, or is unfit for a recovery.
pub async fn plan_recovery(
    directory: &DataDirectory,
    dialer: &Dialer,
) -> Result<RecoveryReport, MemberStartError> {
    let files = directory.files();
    let log = wal::read(&files.vfs, &files.wal)?;
    let mut survivor = Survivor::inspect(files, log, None).map_err(RecoveryFailure::Refused)?;
    let answers = ask_peers(&mut survivor, dialer).await;
    let plan = survivor.plan(&answers);
    Ok(RecoveryReport {
        text: plan.to_string(),
        has_token: plan.token().is_ok(),
    })
}

/// Recovers the cluster if `--kvorum-recover` is the valid token, and the peers' answers allow it.
pub(super) fn recover_if_confirmed(
    config: &Config,
    files: &HistoryFiles<OsVfs>,
    runtime: &Handle,
    dialer: &Dialer,
) -> Result<(), MemberStartError> {
    if config.kvorum_recover.is_empty() {
        return Ok(());
    }
    let wal = open_wal_waiting_for_lock(config, files)?;
    if has_official_backend(files) || !is_token_valid(config, files, &wal.recovered) {
        warn_of_stale_token();
        return Ok(());
    }
    info!("recovering the cluster from this member");
    let mut survivor =
        Survivor::load(files, wal.recovered.clone()).map_err(RecoveryFailure::Refused)?;
    let answers = runtime.block_on(ask_peers(&mut survivor, dialer));
    let (kept_revision, removed) = (survivor.plan(&answers).revision, survivor.peers().to_vec());
    let now = UNIX_EPOCH.elapsed().unwrap_or_default();
    let revision = match survivor.recover(files, wal, &answers, now) {
        Err(RecoveryError::Obstacle(obstacle)) => {
            warn!(
                reason = %obstacle,
                "refused to recover the cluster, and starting as usual; the token is void for good, so \
                 remove --kvorum-recover or make a new plan"
            );
            return Ok(());
        }
        recovered => recovered.map_err(RecoveryFailure::Refused)?,
    };
    DefectRecorder::new(config, files).record_recovery();
    warn!(
        kept_revision,
        revision, "recovered the cluster from a lost quorum; this is its only member"
    );
    for member in removed {
        info!(
            command = member.add_as_learner_command(),
            "removed a member; to replace it, run this command and start it with an empty data directory"
        );
    }
    Ok(())
}

/// Fails if `--kvorum-recover` is the valid token. The admission would wait for a quorum that the operator knows to be
/// lost. A stale token must not disturb it.
pub(crate) fn refuse_recovery_during_admission(
    config: &Config,
    files: &HistoryFiles<OsVfs>,
) -> Result<(), MemberStartError> {
    if config.kvorum_recover.is_empty() {
        return Ok(());
    }
    // A corrupt WAL may be the reason for the admission.
    let log = wal::read(&files.vfs, &files.wal);
    if log.is_ok_and(|log| is_token_valid(config, files, &log)) {
        return Err(RecoveryFailure::AdmissionPending.into());
    }
    warn_of_stale_token();
    Ok(())
}

fn is_token_valid(config: &Config, files: &HistoryFiles<OsVfs>, log: &RecoveredRaftState) -> bool {
    // The start reports an unreadable history.
    read_history(files, log).is_ok_and(|history| {
        let token = RecoveryToken::of(log, &history).to_string();
        token.eq_ignore_ascii_case(&config.kvorum_recover)
    })
}

fn warn_of_stale_token() {
    warn!(
        "ignoring --kvorum-recover: the token has been used or refused, is for another member, or the log \
         has grown since the plan; remove the flag or make a new plan"
    );
}

/// Asks the survivor's peers, and then the members that only those know of.
async fn ask_peers(survivor: &mut Survivor, dialer: &Dialer) -> BTreeMap<MemberId, PeerAnswer> {
    let mut answers = BTreeMap::new();
    while answers.len() < survivor.peers().len() {
        let mut requests = JoinSet::new();
        for peer in survivor
            .peers()
            .iter()
            .filter(|it| !answers.contains_key(&it.id()))
        {
            let (peer, dialer) = (peer.clone(), dialer.clone());
            requests.spawn(async move {
                let answer = position::fetch_position(&dialer, &peer.peer_urls).await;
                let urls = match answer {
                    PeerAnswer::Silent(_) | PeerAnswer::TlsFailure(_) => BTreeSet::new(),
                    _ => peer.peer_urls.iter().cloned().collect(),
                };
                let lists = fetch_member_lists(&dialer, &urls, MEMBER_LIST_TIMEOUT).await;
                (peer.id(), answer, lists)
            });
        }
        for (id, answer, lists) in requests.join_all().await {
            answers.insert(id, answer);
            lists.iter().for_each(|list| survivor.learn_members(list));
        }
    }
    answers
}
