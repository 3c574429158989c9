//! The names that `--kvorum-check=json` and `--kvorum-recover=plan-json` give to steps and refusals.
//!
//! Programs decide by them, and `etcdutl deploy` is one, so a name never changes. They are spelled out instead of derived,
//! so that renaming a variant cannot change one. No match here has a wildcard, so a new variant needs a name to compile.

use kvorum_member::recovery::RecoveryObstacle;
use kvorum_member::start::{Harm, Launch, Preparation, Refusal, Step};
use kvorum_runtime::bootstrap::MemberStartError;

pub(crate) fn name_of_step(step: &Step) -> &'static str {
    match step {
        Step::ReadData => "read_data",
        Step::AskPeers(_) => "ask_peers",
        Step::AskNeighbours(_) => "ask_neighbours",
        Step::AskBackup(_) => "ask_backup",
        Step::Prepare(Preparation::InstallRestore) => "install_restore",
        Step::Prepare(Preparation::CancelRestore) => "cancel_restore",
        Step::Prepare(Preparation::IgnoreRestore) => "ignore_restore",
        Step::Prepare(Preparation::CancelAdmission) => "cancel_admission",
        Step::Prepare(Preparation::BeginAdmission) => "begin_admission",
        Step::Prepare(Preparation::ArmForce) => "arm_force",
        Step::Prepare(Preparation::InstallRepair) => "install_repair",
        Step::Prepare(Preparation::SetStateAside) => "set_state_aside",
        Step::Prepare(Preparation::SetDataAside) => "set_data_aside",
        Step::Prepare(Preparation::TakeOver) => "take_over",
        Step::Restore => "restore",
        Step::Repair => "repair",
        Step::Recover => "recover",
        Step::Apply { .. } => "ask_for_admission",
        Step::Launch(Launch::Found(_)) => "found",
        Step::Launch(Launch::Join(_)) => "join",
        Step::Launch(Launch::Restart) => "restart",
        Step::Launch(Launch::Force) => "force",
        Step::Refuse(_) => "refuse",
    }
}

/// Names the refusal that `error` is. Any other failure, such as an unreadable snapshot, is `other`.
#[must_use]
pub fn name_of_failure(error: &anyhow::Error) -> &'static str {
    match (error.downcast_ref(), error.downcast_ref()) {
        (Some(refusal), _) | (_, Some(MemberStartError::Refused(refusal))) => {
            name_of_refusal(refusal)
        }
        _ => "other",
    }
}

fn name_of_refusal(refusal: &Refusal) -> &'static str {
    match refusal {
        Refusal::Files(..) => "files",
        Refusal::Log(..) => "log",
        Refusal::Takeover(..) => "takeover",
        Refusal::DatabaseWithoutLog { .. } => "database_without_log",
        Refusal::MarkerWithoutLog { .. } => "marker_without_log",
        Refusal::StateWithoutLog { .. } => "state_without_log",
        Refusal::RestoredLogWithoutState => "restored_log_without_state",
        Refusal::Copy => "copy",
        Refusal::Removed => "removed",
        Refusal::MissingVolume(..) => "missing_volume",
        Refusal::Harm(Harm::Incompatible) => "incompatible_version",
        Refusal::Harm(Harm::OldRelease(..)) => "old_etcd",
        Refusal::Harm(Harm::TrialVotes) => "trial_votes",
        Refusal::Harm(Harm::TooManyLearners(_)) => "too_many_learners",
        Refusal::Harm(Harm::QuotaBelowStore { .. }) => "quota_below_store",
        Refusal::Damaged(..) => "damaged",
        Refusal::Unrepaired(..) => "unrepaired",
        Refusal::Repair(..) => "repair",
        Refusal::RestoreRecord(..) => "restore_record",
        Refusal::RestoreAgreed => "restore_agreed",
        Refusal::NothingToRecover(..) => "nothing_to_recover",
        Refusal::RecoveryDuringAdmission => "recovery_during_admission",
        Refusal::Recovery(..) => "recovery",
        Refusal::Force(..) => "force",
        Refusal::Settings(..) => "settings",
        Refusal::AdmissionPending(..) => "admission_pending",
        Refusal::MustJoin => "must_join",
        Refusal::LearnerAlone => "learner_alone",
        Refusal::EarlierData(..) => "earlier_data",
        Refusal::DataInBackup(..) => "data_in_backup",
        Refusal::UnfinishedRestore(..) => "unfinished_restore",
        Refusal::OtherFirstStart => "other_first_start",
        Refusal::FounderRunsAlone(..) => "founder_runs_alone",
        Refusal::FounderRestores(..) => "founder_restores",
        Refusal::AlreadyBootstrapped(..) => "already_bootstrapped",
        Refusal::AddedToExistingCluster(..) => "added_to_existing_cluster",
        Refusal::NoResponse => "no_response",
        Refusal::MembershipMismatch { .. } => "membership_mismatch",
    }
}

/// Names the reason why a recovery plan has no token.
#[must_use]
pub fn name_of_obstacle(obstacle: &RecoveryObstacle) -> &'static str {
    match obstacle {
        RecoveryObstacle::Leader(_) => "has_leader",
        RecoveryObstacle::OtherHistory(_) => "other_history",
        RecoveryObstacle::TlsFailure(_) => "tls_failure",
        RecoveryObstacle::Quorum => "has_quorum",
        RecoveryObstacle::Ahead(_) => "peer_is_ahead",
        RecoveryObstacle::Running(_) => "peer_runs",
    }
}
