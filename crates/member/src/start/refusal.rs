//! Why a member does not start.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use kvorum_proto::ids::MemberId;

use super::neighbours::Harm;
use crate::cluster::{ReplacementInstructions, SettingsRefusal};
use crate::consensus::RaftRestoreError;
use crate::official::ConversionError;
use crate::recovery::RecoveryError;
use crate::repair::RepairError;
use crate::rescue::ForceNewClusterError;
use crate::stop::UNREPAIRED_REMEDY;

/// Reasons a member does not start.
#[derive(Clone, Debug, thiserror::Error)]
pub enum Refusal {
    /// A file is damaged, from a later release, or cannot be read or written.
    #[error(transparent)]
    Files(Arc<ConversionError>),
    /// The WAL's contents are inconsistent.
    #[error(transparent)]
    Log(Arc<RaftRestoreError>),
    /// etcd's data cannot be imported.
    #[error("cannot take over etcd's data directory and convert it to Kvorum's format")]
    Takeover(#[source] Arc<ConversionError>),
    /// The state or the WAL would lie beneath a bare mount point.
    #[error("{0}; mount the volume, or remove that entry if it is gone for good")]
    MissingVolume(String),
    /// An etcd data directory has a database but no WAL.
    #[error(
        "{directory} holds an etcd database (member/snap/db) but no write-ahead log; nothing was \
         changed; use `etcdutl snapshot restore --skip-hash-check` on that file"
    )]
    DatabaseWithoutLog {
        /// Path of the data directory.
        directory: String,
    },
    /// Only the marker is left of a member, as after "restoring" a copy of `member/snap/db`.
    #[error(
        "{directory} has no WAL and no data: its member/snap/db is only the marker of --kvorum-db-marker, and no \
         backup; restore a snapshot, or delete that file to start empty"
    )]
    MarkerWithoutLog {
        /// Path of the data directory.
        directory: String,
    },
    /// The data directory has our state but no WAL.
    #[error(
        "{directory} holds a member's data (member/state), but {wal} has no write-ahead log; nothing \
         was changed; check --wal-dir, and that its volume is mounted; after a restore without that flag, move the \
         files in member/wal there; if the log is lost, move the data directory aside, and replace the member if the others \
         have a quorum, or else restore a snapshot, such as any member/last-snapshot.db"
    )]
    StateWithoutLog {
        /// Path of the data directory.
        directory: String,
        /// Path of the WAL directory.
        wal: String,
    },
    /// The WAL is that of a restore, and the state is not.
    #[error(
        "the write-ahead log comes from `etcdutl snapshot restore`, but the restored data in member/state is \
         missing; nothing was changed; put the whole restored `member` directory in place, not only snap and wal"
    )]
    RestoredLogWithoutState,
    /// An earlier process found this member running elsewhere, or its log cut short.
    #[error(
        "this data directory is a copy: its member was found running elsewhere, or had acknowledged writes that it lacks; if this host is a \
         clone, empty the directory; if the disk was rolled back or has lost writes, move it aside, and replace the member if the \
         others have a quorum, or else restore a snapshot, such as any member/last-snapshot.db; to recover a lost cluster from it, first delete member/state/is-a-copy"
    )]
    Copy,
    /// An earlier process has learned of the member's removal. With other removed members it could form the old cluster.
    #[error(
        "the member has been permanently removed from the cluster; to use this host again, move its data and any --wal-dir aside, and add \
         it as a new member; `etcdutl snapshot save FILE --data-dir DIR` saves that data; if a forced or recovered \
         member has removed this one by mistake, stop that member, move its data aside so that it cannot do so again, and delete \
         the file `removed` in member/state and any --wal-dir here"
    )]
    Removed,
    /// The checkpoint cannot be opened, and the member may ask no peer.
    #[error("member/state is damaged, and is not repaired from a peer ({UNREPAIRED_REMEDY})")]
    Damaged(#[source] Arc<ConversionError>),
    /// The checkpoint cannot be opened, and no peer has replaced it.
    #[error("{0} ({UNREPAIRED_REMEDY}); cannot repair it from a peer")]
    Unrepaired(Arc<ConversionError>, #[source] Arc<RepairError>),
    /// The repair of a recorded defect is impossible or has failed.
    #[error("cannot repair member/state from a peer")]
    Repair(#[source] Arc<RepairError>),
    /// `member/restores` cannot be read.
    #[error("cannot tell whether --kvorum-restore has been used; remove it")]
    RestoreRecord(#[source] Arc<io::Error>),
    /// The others may have replaced their data already, and need this member for their quorum.
    #[error(
        "all members have agreed on a restore, and this one has not finished it; start it with the same \
         --kvorum-restore settings; only if no member has finished, delete member/restores on all to cancel it"
    )]
    RestoreAgreed,
    /// A wrong path must not found an empty cluster in place of the one to recover.
    #[error(
        "cannot recover the cluster from this member: {} has no write-ahead log; check --data-dir and --wal-dir and \
         that their volumes are mounted, or remove --kvorum-recover from a new member",
        .0.display()
    )]
    NothingToRecover(PathBuf),
    /// The admission would wait for a quorum that the operator knows to be lost.
    #[error(
        "cannot recover the cluster from this member: this member is waiting to join under a new ID, so its data may be \
         outdated; recover from another member, or accept this data by starting with the token but without \
         --kvorum-join and --kvorum-replace-lost"
    )]
    RecoveryDuringAdmission,
    /// The member's data is unfit for a recovery.
    #[error("cannot recover the cluster from this member")]
    Recovery(#[source] Arc<RecoveryError>),
    /// `--force-new-cluster` is impossible.
    #[error(transparent)]
    Force(ForceNewClusterError),
    /// The settings contradict the data directory in a dangerous way.
    #[error(transparent)]
    Settings(SettingsRefusal),
    /// The member does not fit to the members that run.
    #[error(transparent)]
    Harm(Harm),
    /// An earlier process has given up its ID, for this reason.
    #[error("{0}")]
    AdmissionPending(String),
    /// The member must not found a cluster.
    #[error("this member has no data, and may only join a running cluster")]
    MustJoin,
    /// A learner's settings lack its cluster. It would serve and back up an empty store in that cluster's name.
    #[error(
        "--kvorum-serve-as-learner asks for a learner, but the settings name no other member, so this one would found an \
         empty cluster; add the ETCD_INITIAL_* settings that `etcdctl member add --learner` prints, or --kvorum-join"
    )]
    LearnerAlone,
    /// The member would found an empty cluster in place of one with data.
    #[error(
        "this member does not found an empty cluster, because {} shows that it has had data; to join the running \
         cluster, start it with --kvorum-join, or use `etcdctl member add` and --initial-cluster-state=existing; \
         to start afresh, empty the data directory and any --wal-dir",
        .0.display()
    )]
    EarlierData(PathBuf),
    /// The member would found an empty cluster in place of the one whose data its backup has, in this folder.
    #[error(
        "this member does not found an empty cluster, because its backup has this cluster's data, in {0}; if \
         the data directory is on a volume, mount that; if other members still have their data, start those first; \
         to restore the backup, run `etcdutl deploy --restore URL`, or give all members --kvorum-restore with the \
         URL of --kvorum-backup-url; to start afresh, give them another --kvorum-backup-url"
    )]
    DataInBackup(String),
    /// An empty cluster without users would take the place of the restored one.
    #[error(
        "this member does not found an empty cluster, because {} shows that `etcdutl snapshot restore` has not \
         finished; empty the data directory and any --wal-dir, and restore again",
        .0.display()
    )]
    UnfinishedRestore(PathBuf),
    /// The WAL has the IDs that other settings have given.
    #[error(
        "the first start of this member was interrupted, and had other settings; empty the data directory"
    )]
    OtherFirstStart,
    /// One of the founders would go on as a second cluster.
    #[error(
        "starting would make a second cluster: --initial-cluster names {0}, where a member runs as a cluster of \
         one; if it has the right data, start this member with --kvorum-join; if not, stop it and empty its data \
         directory"
    )]
    FounderRunsAlone(String),
    /// An empty cluster would take the place of the one that a founder waits to restore.
    #[error(
        "this member does not found an empty cluster, because the member at {0} waits to restore the cluster; give \
         all members the same --kvorum-restore settings, or none"
    )]
    FounderRestores(String),
    /// A running peer lists this member as started.
    #[error(
        "member {} has already been bootstrapped; its data directory was lost or replaced; if you are restoring \
         the cluster, stop all old members first; {}",
        .0.member.id(), .0.for_lost_data()
    )]
    AlreadyBootstrapped(Box<ReplacementInstructions>),
    /// The member was added to a running cluster, but the flags ask for a new cluster.
    #[error(
        "member {0} was added to a running cluster and cannot bootstrap a new one: start it with \
         an empty data directory and --initial-cluster-state=existing"
    )]
    AddedToExistingCluster(MemberId),
    /// No member of the running cluster responded.
    #[error(
        "cannot fetch cluster info from peer urls: could not retrieve cluster information from the given URLs"
    )]
    NoResponse,
    /// The members in the flags do not match those of the running cluster.
    #[error("error validating peerURLs {cluster}: {reason}")]
    MembershipMismatch {
        /// The running cluster's ID and members, formatted as etcd does.
        cluster: String,
        /// How the configured members differ from the running ones.
        reason: String,
    },
}

impl<E: Into<ConversionError>> From<E> for Refusal {
    fn from(error: E) -> Self {
        Self::Files(Arc::new(error.into()))
    }
}

impl Refusal {
    /// The files of an admission in the directory `member` cannot be read, written or moved.
    pub fn admission_files(member: &Path, error: io::Error) -> Self {
        ConversionError::wrap_io_error(member, "prepare for joining the cluster in")(error).into()
    }

    pub(super) fn takeover(error: ConversionError) -> Self {
        Self::Takeover(Arc::new(error))
    }

    /// Whether the cause lies in the data directory alone, and not in the settings or the cluster.
    pub fn is_about_files(&self) -> bool {
        !matches!(
            self,
            Self::Force(_)
                | Self::Settings(_)
                | Self::Harm(_)
                | Self::MustJoin
                | Self::LearnerAlone
                | Self::DataInBackup(_)
                | Self::FounderRunsAlone(_)
                | Self::FounderRestores(_)
                | Self::AlreadyBootstrapped(_)
                | Self::AddedToExistingCluster(_)
                | Self::NoResponse
                | Self::MembershipMismatch { .. }
        )
    }

    /// Whether a server that is writing to the directory can make it look like this.
    pub fn may_be_transient(&self) -> bool {
        use ConversionError::{HasV2Data, Newer, Space};
        !matches!(self, Self::Takeover(error) if matches!(**error, HasV2Data { .. } | Newer { .. } | Space { .. }))
    }
}
