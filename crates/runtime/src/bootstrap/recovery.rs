//! `--kvorum-recover`: asks the peers, and prints a plan or carries it out; see [`kvorum_member::recovery`].

use std::collections::BTreeMap;

use kvorum_config::Config;
use kvorum_member::recovery::{PeerAnswer, RecoveryError, RecoveryToken, Survivor};
use kvorum_proto::ids::MemberId;
use kvorum_storage::wal::{self, RecoveredRaftState};
use tokio::runtime::Handle;
use tokio::task::JoinSet;
use tracing::{info, warn};

use super::settings::configured_vfs;
use super::wal_lock::open_wal_waiting_for_lock;
use super::{MemberStartError, is_initialized};
use crate::disk::data_directory::{DataDirectory, has_official_backend};
use crate::disk::defects::DefectRecorder;
use crate::peer::{Dialer, position};

/// Reasons `--kvorum-recover` fails.
#[derive(Debug, thiserror::Error)]
pub enum RecoveryFailure {
    /// Without this check, a wrong path would found an empty cluster.
    #[error(
        "{0} has no write-ahead log; check --data-dir and --wal-dir, or remove --kvorum-recover from a new member"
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
/// The member has no WAL, or etcd has run on its directory last.
pub fn check_data_for_recovery(config: &Config) -> Result<(), MemberStartError> {
    if config.kvorum_recover.is_empty() {
        Ok(())
    } else if !is_initialized(config)? {
        Err(RecoveryFailure::NoData(config.wal_directory().display().to_string()).into())
    } else if has_official_backend(&config.member_directory()) {
        Err(RecoveryFailure::EtcdFormat.into())
    } else {
        Ok(())
    }
}

/// Works out what a recovery from this member would keep. Changes no file.
///
/// # Errors
/// The member's data cannot be read, or is unfit for a recovery.
pub async fn plan_recovery(
    config: &Config,
    directory: &DataDirectory,
    dialer: &Dialer,
) -> Result<RecoveryReport, MemberStartError> {
    let vfs = configured_vfs(config);
    let log = wal::read(&vfs, &config.wal_directory())?;
    let survivor =
        Survivor::load(&vfs, &directory.state_path(), log).map_err(RecoveryFailure::Refused)?;
    let plan = survivor.plan(&ask_peers(&survivor, dialer).await);
    Ok(RecoveryReport {
        text: plan.to_string(),
        has_token: plan.token().is_ok(),
    })
}

/// Recovers the cluster if `--kvorum-recover` is the valid token.
pub(super) fn recover_if_confirmed(
    config: &Config,
    directory: &DataDirectory,
    runtime: &Handle,
    dialer: &Dialer,
) -> Result<(), MemberStartError> {
    if config.kvorum_recover.is_empty() {
        return Ok(());
    }
    let wal = open_wal_waiting_for_lock(config)?;
    if !is_token_valid(config, &wal.recovered) {
        warn_of_stale_token();
        return Ok(());
    }
    info!("recovering the cluster from this member");
    let (vfs, state) = (configured_vfs(config), directory.state_path());
    let survivor =
        Survivor::load(&vfs, &state, wal.recovered.clone()).map_err(RecoveryFailure::Refused)?;
    let answers = runtime.block_on(ask_peers(&survivor, dialer));
    let (kept_revision, removed) = (survivor.plan(&answers).revision, survivor.peers().to_vec());
    let revision = survivor
        .recover(&vfs, &state, wal, &answers)
        .map_err(RecoveryFailure::Refused)?;
    DefectRecorder::new(config).record_recovery();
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
pub(crate) fn refuse_recovery_during_admission(config: &Config) -> Result<(), MemberStartError> {
    if config.kvorum_recover.is_empty() {
        return Ok(());
    }
    // A corrupt WAL may be the reason for the admission.
    let log = wal::read(&configured_vfs(config), &config.wal_directory());
    if log.is_ok_and(|log| is_token_valid(config, &log)) {
        return Err(RecoveryFailure::AdmissionPending.into());
    }
    warn_of_stale_token();
    Ok(())
}

fn is_token_valid(config: &Config, log: &RecoveredRaftState) -> bool {
    RecoveryToken::of(log)
        .to_string()
        .eq_ignore_ascii_case(&config.kvorum_recover)
}

fn warn_of_stale_token() {
    warn!(
        "ignoring --kvorum-recover: the token has been used, is for another member, or the log \
         has grown since the plan; remove the flag or make a new plan"
    );
}

async fn ask_peers(survivor: &Survivor, dialer: &Dialer) -> BTreeMap<MemberId, PeerAnswer> {
    let mut requests = JoinSet::new();
    for peer in survivor.peers() {
        let (id, urls, dialer) = (peer.id(), peer.peer_urls.clone(), dialer.clone());
        requests.spawn(async move { (id, position::fetch_position(&dialer, &urls).await) });
    }
    requests.join_all().await.into_iter().collect()
}
