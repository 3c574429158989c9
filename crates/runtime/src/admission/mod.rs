//! Runs the applicant's side of [`kvorum_member::admission`]: before the member starts, once it serves, and after the
//! cluster has made it stop.

mod application;

use std::collections::BTreeSet;
use std::io;
use std::time::Duration;

use kvorum_config::Config;
use kvorum_logging::format_error_chain;
use kvorum_member::admission::{
    AdmissionFiles, AdmissionRecord, AdmissionStage, DataOrigin, JoinAnswer, JoinFlags,
    JoinRequest, JoinStep,
};
use kvorum_member::checkpoint::OpenError;
use kvorum_member::history::{HistoryFiles, HistoryStamp};
use kvorum_member::official;
use kvorum_member::repair::RepairError;
use kvorum_member::stop::StopCause;
use kvorum_metrics::Metrics;
use kvorum_proto::ids::{ClusterId, MemberId, RequestId};
use kvorum_storage::vfs::OsVfs;
use kvorum_storage::wal::WalError;
use tokio::time::sleep;
use tracing::{info, warn};

use crate::bootstrap::{
    self, BootstrappedMember, MemberStartError, NewMemberError, RepairFailure, StartContext,
};
use crate::disk::data_directory::DataDirectory;
use crate::disk::defects::DefectRecorder;
use crate::peer::admission::ask_leader;
use crate::wait_log::WaitLog;
use crate::{MemberHandle, MemberIdentity, StopReason};

const RETRY_DELAY: Duration = Duration::from_millis(500);
const WAITING: &str = "waiting to join the cluster";
const RESTART_HINT: &str = "at its next start, this member will ask to join under a new ID";

const REJOIN_HINT: &str = "this member has no data, and the cluster does not list it; to add it, start it with \
    --kvorum-join, or empty its data directory and use `etcdctl member add`";

/// This member's admission, if it needs one.
pub struct Admission<'a> {
    config: &'a Config,
    flags: JoinFlags,
    directories: HistoryFiles<OsVfs>,
    files: AdmissionFiles<OsVfs>,
    record: Option<AdmissionRecord>,
    origin: DataOrigin,
}

/// Why a member cannot start from its data directory.
struct Obstacle {
    /// The text for the operator, with the manual remedy.
    reason: String,
    is_empty: bool,
    /// The error to report if the cluster does not list this member.
    if_unlisted: MemberStartError,
}

impl<'a> Admission<'a> {
    /// Reads the progress of an earlier process.
    ///
    /// # Errors
    /// The files cannot be read.
    pub fn open(config: &'a Config, directory: &DataDirectory) -> Result<Self, MemberStartError> {
        let files = bootstrap::admission_files(directory.files());
        let failed = |source| file_error(config, source);
        let is_rescue = config.force_new_cluster;
        let flags = JoinFlags {
            joins: !config.kvorum_join.is_empty() && !is_rescue,
            replaces_lost: config.kvorum_replace_lost && !is_rescue,
            serves_as_learner: config.kvorum_serve_as_learner,
            has_new_key: files
                .is_new_key(&config.kvorum_rejoin_key)
                .map_err(failed)?,
        };
        let record = match files.load() {
            Ok(None) => None,
            loaded if flags.joins || flags.replaces_lost => loaded.map_err(failed)?,
            _ => {
                warn!("canceled an unfinished join, because the flags no longer ask for it");
                files.clear().map_err(failed)?;
                None
            }
        };
        let origin = DataOrigin::Cluster;
        Ok(Self {
            config,
            flags,
            directories: directory.files().clone(),
            files,
            record,
            origin,
        })
    }

    /// Whether the member has yet to finish joining.
    #[must_use]
    pub fn is_pending(&self) -> bool {
        self.record.is_some()
    }

    /// Like [`bootstrap::bootstrap_member`], but applies for admission if the member has no usable data and the flags
    /// allow it. Blocks for as long as that takes.
    ///
    /// # Errors
    /// See [`MemberStartError`].
    pub fn bootstrap_member(
        &mut self,
        directory: &DataDirectory,
        context: &StartContext<'_>,
        mut first_request: impl FnMut(MemberId) -> RequestId,
    ) -> Result<BootstrappedMember, MemberStartError> {
        let obstacle = match self.recorded_obstacle() {
            Some(obstacle) => {
                bootstrap::refuse_recovery_during_admission(self.config, &self.directories)?;
                obstacle
            }
            None => match bootstrap::bootstrap_member(
                self.config,
                directory,
                context,
                &mut first_request,
            ) {
                Ok(member) => return Ok(self.resume(member, context.metrics)),
                Err(error) => self.obstacle_from(error)?,
            },
        };
        let (member, mut record, kind) = context.wait_for(self.apply(obstacle, context))??;
        let failed = |source| file_error(self.config, source);
        let archives = self.files.enter(&mut record).map_err(failed)?;
        DefectRecorder::new(self.config, &self.directories).record_admission(kind);
        if !archives.is_empty() {
            warn!(directories = ?archives, "moved the old data aside; delete it once the cluster is healthy");
        }
        self.files
            .save_key(&self.config.kvorum_rejoin_key)
            .map_err(failed)?;
        self.flags.has_new_key = false;
        let identity = MemberIdentity {
            cluster: ClusterId(record.cluster),
            member,
        };
        let members = self.record.insert(record).members.clone();
        bootstrap::bootstrap_admitted_member(
            self.config,
            directory,
            identity,
            members,
            first_request,
        )
    }

    fn recorded_obstacle(&self) -> Option<Obstacle> {
        let reason = match &self.record.as_ref()?.stage {
            AdmissionStage::Stopped { reason } => reason.clone(),
            AdmissionStage::Accepted { .. } => "an earlier attempt was interrupted".to_owned(),
            AdmissionStage::Entered { .. } => return None,
        };
        let if_unlisted = NewMemberError::Removed.into();
        Some(Obstacle {
            reason,
            is_empty: official::is_unused_and_empty(&self.directories),
            if_unlisted,
        })
    }

    /// Returns the error itself unless an admission may cure it.
    fn obstacle_from(&self, error: MemberStartError) -> Result<Obstacle, MemberStartError> {
        use MemberStartError::NewMember;
        use NewMemberError::{
            AddedToExistingCluster, AlreadyBootstrapped, MembershipMismatch, MustJoin,
        };
        // An operator has put that data there, and it may be the only good copy.
        if official::is_state_just_restored(&self.directories) {
            return Err(error);
        }
        let may_replace = self.flags.replaces_lost || self.is_pending();
        let is_empty = match &error {
            NewMember(MustJoin) if self.flags.joins || self.is_pending() => true,
            // The member list of a member that was added long ago is probably outdated.
            NewMember(
                AlreadyBootstrapped { .. } | AddedToExistingCluster(_) | MembershipMismatch { .. },
            ) if may_replace => true,
            error if is_wal_lost(error) && may_replace => false,
            _ => return Err(error),
        };
        Ok(Obstacle {
            reason: format_error_chain(&error),
            is_empty,
            if_unlisted: error,
        })
    }

    fn resume(&mut self, mut member: BootstrappedMember, metrics: &Metrics) -> BootstrappedMember {
        if member.core.is_first_start() {
            self.origin = match member.core.applied_state().applied_index().0 {
                0 => DataOrigin::Founding,
                _ => DataOrigin::Restored,
            };
        }
        if let Some(record) = &self.record {
            metrics.admission_pending.set(1.0);
            // A learner that was interrupted early has no members in its log, or only former ones.
            let peers = record
                .members
                .iter()
                .map(|it| (it.id(), it.peer_urls.clone()));
            member.initial_peers.extend(peers);
        }
        member
    }

    /// Notes that the member has published its attributes, and so is a current member.
    pub fn confirm_membership(&mut self) {
        self.origin = DataOrigin::Cluster;
        self.flags.has_new_key = false;
        // A member has to start on a full disk.
        if let Err(error) = self.files.save_key(&self.config.kvorum_rejoin_key) {
            warn!(%error, "cannot save --kvorum-rejoin-key; if this member is removed, it may join again");
        }
    }

    /// Asks for the promotion, if one is due, and ends the admission.
    pub async fn finish(&mut self, member: &MemberHandle) {
        let Some(record) = &self.record else {
            return;
        };
        let votes = record.stage == AdmissionStage::Entered { votes: true };
        let mut log = WaitLog::new(WAITING);
        while votes && member.is_learner() {
            match request_promotion(member).await {
                JoinAnswer::Wait(reason) | JoinAnswer::Refused(reason) => log.report(reason),
                JoinAnswer::NotLeader(_) => log.report("no leader responds".to_owned()),
                _ => {}
            }
            sleep(RETRY_DELAY).await;
        }
        if let Err(error) = self.files.clear() {
            warn!(%error, "cannot remove member/admission; the next start will try again");
        }
        self.record = None;
        member.metrics().admission_pending.set(0.0);
        info!("local-member-id" = %member.identity().member, "is-learner" = member.is_learner(), "finished joining the cluster");
    }

    /// Prepares the next start to apply for admission, if that cures the reason for the stop. The returned reason is
    /// then a failure, so that a supervisor restarts the member.
    #[must_use]
    pub fn after_stop(&self, member: &MemberHandle, stop: StopReason) -> StopReason {
        let (cause, reason) = match (&stop, member.stop_cause()) {
            (StopReason::Removed, _) => (StopCause::Removed, NewMemberError::Removed.to_string()),
            (StopReason::Fatal(reason), Some(cause)) => (cause, reason.clone()),
            _ => return stop,
        };
        if !self.flags.applies_after(cause, self.origin) {
            if (cause, self.origin) == (StopCause::Removed, DataOrigin::Founding) {
                warn!("{REJOIN_HINT}");
            }
            return stop;
        }
        let record = AdmissionRecord {
            cluster: member.identity().cluster.0,
            members: member
                .read_view()
                .cluster
                .membership
                .members()
                .cloned()
                .collect(),
            stage: AdmissionStage::Stopped {
                reason: reason.clone(),
            },
        };
        StopReason::Fatal(match (self.files.save(&record), cause) {
            (Err(error), _) => format!("{reason}; cannot write member/admission: {error}"),
            (Ok(()), StopCause::Mismatch(mismatch)) => format!("{mismatch}; {RESTART_HINT}"),
            (Ok(()), _) => format!("{reason}; {RESTART_HINT}"),
        })
    }
}

/// Whether the WAL is damaged, missing, or ends before the checkpoint.
fn is_wal_lost(error: &MemberStartError) -> bool {
    match error {
        MemberStartError::Log(WalError::Damaged { .. } | WalError::SequenceGap { .. })
        | MemberStartError::StateWithoutLog { .. }
        | MemberStartError::MarkerWithoutLog { .. }
        | MemberStartError::State(OpenError::WalMismatch { .. }) => true,
        MemberStartError::Unrepaired { source, .. } => matches!(
            **source,
            RepairFailure::Local(RepairError::Wal(OpenError::WalMismatch { .. }))
        ),
        _ => false,
    }
}

async fn request_promotion(member: &MemberHandle) -> JoinAnswer {
    let cluster = member.read_view().cluster;
    let find = |id| cluster.membership.member(id);
    let (Some(own), Some(leader)) = (find(member.identity().member), find(member.leader())) else {
        return JoinAnswer::NotLeader(Vec::new());
    };
    let request = JoinRequest {
        member: own.clone(),
        cluster: Some(member.identity().cluster.0),
        token: None,
        history: HistoryStamp::Unsupported,
        former_id: None,
        step: JoinStep::Promote,
    };
    let urls = BTreeSet::from_iter(leader.peer_urls.clone());
    ask_leader(&member.dialer(), &urls, &request).await
}

fn file_error(config: &Config, source: io::Error) -> MemberStartError {
    let directory = config.member_directory().display().to_string();
    MemberStartError::AdmissionFiles { directory, source }
}
