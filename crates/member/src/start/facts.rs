//! The inputs of the [planner](super::next_step).

use std::collections::BTreeSet;
use std::path::PathBuf;
use std::sync::Arc;

use kvorum_storage::checkpoint::CheckpointDir;
use kvorum_storage::vfs::Vfs;
use kvorum_storage::wal::{self, WalMetadata};

use super::force_once::ForceRecord;
use super::neighbours::Neighbour;
use super::peers::PeerAnswers;
use super::refusal::Refusal;
use super::store_size::StoreSize;
use super::volumes::MissingVolume;
use crate::admission::{ARCHIVE_PREFIX, AdmissionRecord, DataOrigin, JoinFlags, RESTORE_RECORD};
use crate::cluster::{ConfiguredMember, Membership};
use crate::history::{self, HistoryFiles, HistoryRecord};
use crate::official::{
    BACKUP_PREFIX, ConversionError, STATE, UNFINISHED_RESTORE, V2DataPolicy, exists,
    list_if_present,
};
use crate::quota::Quota;
use crate::recovery::RecoveryToken;
use crate::repair::{
    COPY_MARKER, Defect, KEPT_STATE, RepairError, RepairRecords, STAGED_STATE, UNREPAIRED_MARKER,
};
use crate::rescue::ForceNewClusterError;
use crate::restore::{RestoreIdentity, RestoreRecord};
use crate::start_marker::StartMarker;

/// The settings that steer a start.
#[derive(Clone, Debug)]
pub struct StartSettings {
    /// The member and its founders.
    pub member: ConfiguredMember,
    /// The URLs of other members in `--initial-cluster` and `--kvorum-join`.
    pub peer_urls: BTreeSet<String>,
    /// Whether `--discovery-srv` may name further ones.
    pub discovers_peers: bool,
    /// `--initial-cluster-state=existing`.
    pub is_cluster_existing: bool,
    /// The flags of an admission; see [`Self::join_flags`].
    pub join: JoinFlags,
    /// `--force-new-cluster`; see [`Self::forces`].
    pub forces_new_cluster: bool,
    /// `--kvorum-repair`.
    pub repairs: bool,
    /// `--quota-backend-bytes`.
    pub quota: Quota,
    /// `--max-learners`.
    pub learners_max: usize,
    /// `--kvorum-recover`, until it has been tried.
    pub recovery_token: Option<String>,
    /// `--kvorum-restore`, until it has been carried out or ignored.
    pub restore: Option<RestoreIdentity>,
    /// What a takeover does with etcd's v2 data.
    pub v2: V2DataPolicy,
    /// `--kvorum-db-marker`.
    pub has_db_marker: bool,
    /// The volumes that `--data-dir` and `--wal-dir` should lead to, and do not.
    pub missing_volumes: Vec<MissingVolume>,
}

impl StartSettings {
    /// Whether `--force-new-cluster` is set, and has not been used yet.
    pub fn forces(&self, disk: &DiskFacts) -> bool {
        self.forces_new_cluster && disk.force != ForceRecord::Used
    }

    /// The flags of an admission that are in effect. A member that forces a new cluster asks no other to take it.
    pub fn join_flags(&self, disk: &DiskFacts) -> JoinFlags {
        JoinFlags {
            joins: self.join.joins && !self.forces(disk),
            replaces_lost: self.join.replaces_lost && !self.forces(disk),
            ..self.join
        }
    }
}

/// What a member's directories hold.
#[derive(Clone, Debug)]
pub struct DiskFacts {
    /// `member/restores`.
    pub restores: Result<RestoreRecord, Refusal>,
    /// `member/admission`.
    pub admission: Result<Option<AdmissionRecord>, Refusal>,
    /// An earlier process has found this member running elsewhere.
    pub is_copy: bool,
    /// An earlier process has learned that this member was removed from its cluster.
    pub is_removed: bool,
    /// What earlier starts have done with `--force-new-cluster`.
    pub force: ForceRecord,
    /// The defect that an earlier process has found in the checkpoint.
    pub defect: Option<Defect>,
    /// An earlier start has gone on with damage, and no scrub has cleared that since.
    pub has_unrepaired_damage: bool,
    /// Whether the state that an interrupted repair has received is complete; `None` without one.
    pub staged_repair: Option<bool>,
    /// A file that shows that the member has had data other than what it has now, or was about to get some.
    pub earlier_data: Option<PathBuf>,
    /// `None` until [`Step::ReadData`](super::Step::ReadData). A restore does without, since old data may not even fit
    /// into memory.
    pub contents: Option<Contents>,
}

/// What the WAL, the checkpoint and etcd's database show.
#[derive(Clone, Debug, Default)]
pub struct Contents {
    /// What they amount to.
    pub data: Data,
    /// The WAL directory, if it has no WAL at all.
    pub missing_wal: Option<PathBuf>,
    /// Whether etcd's database lies beside a sound WAL.
    pub has_etcd_database: bool,
    /// Whether these two have been put beside our state from elsewhere. [`Self::data`] then describes them.
    pub is_swapped: bool,
    /// Known only after [`Start::examine_data`](super::Start::examine_data).
    pub store: Option<StoreSize>,
    /// The token that confirms a recovery from this log.
    pub recovery_token: Option<RecoveryToken>,
    /// Why a defective checkpoint must not be repaired.
    pub repair_obstacle: Option<Arc<RepairError>>,
}

/// The kinds of data that a start can meet.
#[derive(Clone, Debug, Default)]
pub enum Data {
    /// Nothing.
    #[default]
    Empty,
    /// A WAL that nothing has been written to. The first start was interrupted.
    Unfinished(WalMetadata),
    /// A member that can run.
    Member(Box<MemberData>),
    /// A sound WAL, and a checkpoint that a peer's state could replace.
    StateDamaged(Arc<ConversionError>),
    /// A member whose WAL is missing, damaged or too short, so that it must give up its ID.
    WalLost(Refusal),
    /// Our state alone: `member/snap` and the WAL are gone, which is how scripts for etcd empty a member.
    StateOnly(Refusal),
    /// Only an operator can help, for each of these reasons.
    Unusable(Vec<Refusal>),
}

/// A member that can run.
#[derive(Clone, Debug)]
pub struct MemberData {
    /// Its IDs and its history.
    pub history: HistoryRecord,
    /// Where its data comes from.
    pub origin: DataOrigin,
    /// The members at its commit index.
    pub membership: Membership,
    /// Why it cannot force a new cluster.
    pub force_obstacle: Option<ForceNewClusterError>,
}

/// What the member has learned from its peers and its backup during this start.
#[derive(Clone, Debug, Default)]
pub struct Answers {
    /// The result of [`Step::AskPeers`](super::Step::AskPeers).
    pub peers: Option<PeerAnswers>,
    /// The result of [`Step::AskNeighbours`](super::Step::AskNeighbours).
    pub neighbours: Option<Vec<Neighbour>>,
    /// The result of [`Step::AskBackup`](super::Step::AskBackup).
    pub backup: Option<BackupAnswer>,
    /// Why [`Step::Repair`](super::Step::Repair) has brought no state.
    pub no_repair: Option<Arc<RepairError>>,
}

/// What the member's continuous backup says about the cluster that the member would found.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum BackupAnswer {
    /// The member has no backup, or that has no data of the cluster, or it has not answered.
    NoProof,
    /// The chain in this folder has data of the cluster.
    HasData(String),
}

impl Data {
    /// The problems found in the data.
    pub fn problems(&self) -> Vec<Refusal> {
        match self {
            Self::Empty | Self::Unfinished(_) | Self::Member(_) => Vec::new(),
            Self::StateDamaged(damage) => vec![Refusal::Files(Arc::clone(damage))],
            Self::WalLost(reason) | Self::StateOnly(reason) => vec![reason.clone()],
            Self::Unusable(reasons) => reasons.clone(),
        }
    }
}

impl DiskFacts {
    /// Reads the small files and the names, but not the data.
    pub(super) fn read<V: Vfs>(files: &HistoryFiles<V>) -> Result<Self, ConversionError> {
        let (vfs, member) = (&files.vfs, &files.member);
        let (state, staged) = (member.join(STATE), member.join(STAGED_STATE));
        let staged_manifest = CheckpointDir::new(vfs.clone(), staged.clone()).manifest_path();
        let restores = files.load_restores();
        // Also a restore that only the peers have carried out shows that the cluster has data.
        let has_restored = restores.as_ref().is_ok_and(|it| !it.finished.is_empty());
        let admission = files.load_admission();
        let is_removed = StartMarker::Removed.exists(files);
        Ok(Self {
            restores: restores.map_err(|error| Refusal::RestoreRecord(Arc::new(error))),
            admission: admission.map_err(|error| Refusal::admission_files(member, error)),
            is_copy: exists(vfs, &state.join(COPY_MARKER))?,
            is_removed: is_removed.map_err(ConversionError::wrap_io_error(
                member,
                "read the markers of",
            ))?,
            force: ForceRecord::read(files)?,
            defect: RepairRecords::read(vfs, &state)?.defect,
            has_unrepaired_damage: exists(vfs, &state.join(UNREPAIRED_MARKER))?,
            staged_repair: exists(vfs, &staged)?.then_some(exists(vfs, &staged_manifest)?),
            earlier_data: find_earlier_data(files)?
                .or(has_restored.then(|| member.join(RESTORE_RECORD))),
            contents: None,
        })
    }

    /// The record of an unfinished admission.
    pub fn admission(&self) -> Option<&AdmissionRecord> {
        self.admission.as_ref().ok()?.as_ref()
    }
}

fn find_earlier_data<V: Vfs>(files: &HistoryFiles<V>) -> Result<Option<PathBuf>, ConversionError> {
    // Beside a WAL, the files of a takeover or a repair and the history describe the data that the member still has.
    let has_wal = wal::exists(&files.vfs, &files.wal)?;
    let best = || files.load().ok().and_then(|it| it.best());
    let has_served = || best().is_some_and(|it| it.stamp.id().is_some());
    let is_trace = |name: &String| {
        let is_kept = name.starts_with(BACKUP_PREFIX) || name.starts_with(KEPT_STATE);
        name.starts_with(ARCHIVE_PREFIX)
            || (!has_wal && (is_kept || (name == history::FILE_NAME && has_served())))
    };
    for directory in [&files.member, &files.wal] {
        let names = list_if_present(&files.vfs, directory)?;
        if let Some(name) = names.into_iter().filter(is_trace).max() {
            return Ok(Some(directory.join(name)));
        }
    }
    let unfinished = files.member.with_file_name(UNFINISHED_RESTORE);
    Ok((!has_wal && exists(&files.vfs, &unfinished)?).then_some(unfinished))
}
