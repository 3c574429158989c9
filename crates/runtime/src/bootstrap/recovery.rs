//! `--kvorum-recover`: asks the peers, and prints a plan or carries it out; see [`kvorum_member::recovery`].

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::{Duration, UNIX_EPOCH};

use futures_util::future::join_all;
use kvorum_config::Config;
use kvorum_member::history::HistoryFiles;
use kvorum_member::official::has_etcd_database;
use kvorum_member::recovery::{
    PeerAnswer, Purpose, RecoveryError, RecoveryObstacle, RecoveryToken, Survivor,
};
use kvorum_member::start::{Refusal, Start};
use kvorum_proto::ids::MemberId;
use kvorum_storage::checkpoint::CheckpointDir;
use kvorum_storage::vfs::{OsVfs, ScratchVfs};
use kvorum_storage::wal;
use tracing::{info, warn};

use super::StartContext;
use super::member_lists::fetch_member_lists;
use crate::disk::data_directory::unlocked_files;
use crate::disk::defects::{DefectRecorder, RECOVERY_RECORD};
use crate::peer::{Dialer, position};

const MEMBER_LIST_TIMEOUT: Duration = Duration::from_secs(5);

/// The result of `--kvorum-recover=plan`.
#[derive(Debug)]
pub struct RecoveryReport {
    /// The plan, for the operator.
    pub text: String,
    /// The same without the steps of a recovery by hand.
    pub assessment: String,
    /// The token that confirms the plan, or why there is none.
    pub token: Result<RecoveryToken, RecoveryObstacle>,
    /// The last revision that is kept.
    pub revision: i64,
    /// The newest revision in the continuous backup, if that is known.
    pub backup_revision: Option<i64>,
    /// Why [`recover`] would refuse, given the same answers of the peers.
    pub obstacle: Option<RecoveryObstacle>,
}

/// Checks that there is something to make a plan for, before a wrong path is created.
///
/// # Errors
/// The member has no WAL, or its directory is in etcd's format.
pub fn check_data_for_plan(config: &Config) -> Result<(), Refusal> {
    let files = unlocked_files(config);
    if !wal::exists(&files.vfs, &files.wal)? {
        Err(Refusal::NothingToRecover(files.wal))
    } else if has_etcd_database(&files.vfs, &files.member)? {
        Err(refusal(RecoveryError::EtcdFormat))
    } else {
        Ok(())
    }
}

fn refusal(error: RecoveryError) -> Refusal {
    Refusal::Recovery(Arc::new(error))
}

/// Works out what a recovery from this member would keep. A long log needs temporary files; no other file changes.
/// They go into the empty directory `scratch`. Without one, the caller must have locked the data directory.
///
/// # Errors
/// The member's data cannot be read, or is unfit for a recovery.
pub async fn plan_recovery(
    files: &HistoryFiles<OsVfs>,
    scratch: Option<CheckpointDir<ScratchVfs>>,
    dialer: &Dialer,
    backup_revision: Result<i64, String>,
) -> Result<RecoveryReport, Refusal> {
    let log = wal::read(&files.vfs, &files.wal)?;
    let mut survivor = Survivor::load(files, log, Purpose::Inspect(scratch)).map_err(refusal)?;
    let answers = ask_peers(&mut survivor, dialer).await;
    let mut plan = survivor.plan(&answers);
    plan.backup_revision = backup_revision;
    Ok(RecoveryReport {
        text: plan.to_string(),
        assessment: format!("{plan:#}"),
        token: plan.token(),
        revision: plan.revision,
        backup_revision: plan.backup_revision.clone().ok().filter(|it| *it > 0),
        obstacle: plan.check_ready().err(),
    })
}

/// Carries out [`Step::Recover`](kvorum_member::start::Step::Recover).
///
/// # Errors
/// The member's data is unfit for a recovery, or the disk has failed.
pub fn recover(start: &mut Start<OsVfs>, context: &StartContext<'_>) -> Result<(), Refusal> {
    info!("recovering the cluster from this member");
    start.settings.recovery_token = None;
    let former = start.member().map(|it| it.history);
    let (wal, files) = (start.take_wal(), &start.files);
    let log = wal.recovered.clone();
    let mut survivor = Survivor::load(files, log, Purpose::Recover).map_err(refusal)?;
    let answers = context
        .runtime
        .block_on(ask_peers(&mut survivor, context.dialer));
    let (kept_revision, removed) = (survivor.plan(&answers).revision, survivor.peers().to_vec());
    let now = UNIX_EPOCH.elapsed().unwrap_or_default();
    let revision = match survivor.recover(files, wal, &answers, now) {
        Err(RecoveryError::Obstacle(obstacle)) => {
            warn!(
                reason = %obstacle,
                "refused to recover the cluster, and starting as usual; the token is void for good, so \
                 remove --kvorum-recover or make a new plan"
            );
            return start.reread();
        }
        recovered => recovered.map_err(refusal)?,
    };
    DefectRecorder::new(context.config, files).record_event(RECOVERY_RECORD);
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
    start.recovered_from = former;
    start.reread()
}

/// Asks the survivor's peers, and then the members that only those know of.
async fn ask_peers(survivor: &mut Survivor, dialer: &Dialer) -> BTreeMap<MemberId, PeerAnswer> {
    let mut answers = BTreeMap::new();
    while answers.len() < survivor.peers().len() {
        let peers = survivor.peers().iter();
        let unasked = peers.filter(|it| !answers.contains_key(&it.id()));
        let requests = unasked.map(async |peer| {
            let answer = position::fetch_position(dialer, &peer.peer_urls).await;
            // A peer that could not be reached is not asked for its member list, which would only
            // cost another timeout.
            let urls = match answer {
                PeerAnswer::Silent(_) | PeerAnswer::TlsFailure(_) => BTreeSet::new(),
                _ => peer.peer_urls.iter().cloned().collect(),
            };
            let lists = fetch_member_lists(dialer, &urls, MEMBER_LIST_TIMEOUT).await;
            (peer.id(), answer, lists)
        });
        for (id, answer, lists) in join_all(requests).await {
            answers.insert(id, answer);
            lists.iter().for_each(|list| survivor.learn_members(list));
        }
    }
    answers
}
