//! Replaces a member's data with a restored state, in steps that survive a crash.

use std::collections::BTreeSet;
use std::io;
use std::path::{Path, PathBuf};

use kvorum_proto::ids::MemberId;
use kvorum_storage::bolt::BoltReader;
use kvorum_storage::vfs::Vfs;
use kvorum_storage::wal;
use tracing::warn;

use super::record::{
    Agreement, FORMAT, FinishedRestore, PendingRestore, Proposal, RestoreId, RestoreIdentity,
    RestoreRecord, RestoreStage,
};
use crate::admission::{AdmissionFiles, RESTORE_RECORD, RESTORE_SCRATCH};
use crate::cluster::ClusterMember;
use crate::history::{HistoryFiles, HistoryStamp};
use crate::official::{
    self, EtcdDatabase, RestoreClusterConfig, RestorePaths, SNAP, STATE, has_etcd_database,
    remove_directory,
};
use crate::{checkpoint, repair, small_file};

const TEMPORARY: &str = "restores.tmp";
/// A separate WAL directory may be on another disk, so the new WAL is written inside it.
const WAL_SCRATCH: &str = "restore-wal.new";

/// What a member had before the restore, as far as that can be read.
#[derive(Clone, Debug, Default)]
pub struct FormerData {
    /// The directory has nothing that a client has written.
    pub is_empty: bool,
    /// Its cluster.
    pub cluster: Option<u64>,
    /// Its history.
    pub history: HistoryStamp,
    /// Its revision at the last checkpoint or restore. Clients may have seen it, so the restore must go beyond it.
    pub revision: i64,
    /// The peer URLs of the other members in it.
    pub peer_urls: BTreeSet<String>,
}

/// A member's directories.
///
/// # Errors
/// Every method fails if the disk does.
#[derive(Clone, Debug)]
pub struct RestoreFiles<V>(pub HistoryFiles<V>);

impl<V: Vfs> RestoreFiles<V> {
    /// Reads the record. A member without one has never restored.
    pub fn load(&self) -> io::Result<RestoreRecord> {
        let path = self.0.member.join(RESTORE_RECORD);
        let Some(bytes) = small_file::read(&self.0.vfs, &path)? else {
            return Ok(RestoreRecord::default());
        };
        let record = serde_json::from_slice::<RestoreRecord>(&bytes).ok();
        record.filter(|it| it.format == FORMAT).ok_or_else(|| {
            let text = format!("{} is damaged, or from a later release", path.display());
            io::Error::new(io::ErrorKind::InvalidData, text)
        })
    }

    /// Replaces the record atomically.
    pub fn save(&self, record: &RestoreRecord) -> io::Result<()> {
        let HistoryFiles { vfs, member, .. } = &self.0;
        let bytes = serde_json::to_vec(record)?;
        small_file::replace(vfs, member, (RESTORE_RECORD, TEMPORARY), &bytes)?;
        // On an empty disk, `member` itself is new.
        member.parent().map_or(Ok(()), |it| vfs.sync_directory(it))
    }

    /// Describes the data that a restore would set aside. Damage is a reason for a restore, so it is no error here.
    pub fn inspect(&self) -> FormerData {
        let HistoryFiles { vfs, member, wal } = &self.0;
        let manifest = self.0.state_directory().load_manifest();
        let has_files =
            !matches!(wal::exists(vfs, wal), Ok(false)) || !matches!(manifest, Ok(None));
        let has_database = !matches!(has_etcd_database(vfs, member), Ok(false));
        let log = wal::read(vfs, wal).ok();
        let manifest = manifest.ok().flatten();
        let peers = log
            .iter()
            .map(|log| repair::known_peers(manifest.as_ref(), log));
        let saved = self.0.load().ok().and_then(|it| it.best());
        let record = self.load().unwrap_or_default();
        let database = EtcdDatabase::open(vfs, &member.join(SNAP));
        let revisions = (record.agreements().map(|it| it.revision))
            .chain(manifest.as_ref().and_then(checkpoint::revision_in_manifest))
            .chain(database.and_then(|it| it.scan_revision()));
        FormerData {
            revision: revisions.max().unwrap_or(0),
            is_empty: !has_database && (!has_files || official::is_unused_and_empty(&self.0)),
            cluster: log.as_ref().map(|it| it.metadata.cluster.0),
            history: saved.map(|it| it.stamp).unwrap_or_default(),
            peer_urls: peers.flat_map(|it| it.into_values().flatten()).collect(),
        }
    }

    /// A directory for the files of a restore that is under way.
    pub fn scratch(&self) -> PathBuf {
        self.0.member.join(RESTORE_SCRATCH)
    }

    /// Forgets a restore that has not touched the old data, and removes its files.
    ///
    /// # Panics
    /// If it has to be [installed](Self::install) instead.
    pub fn cancel(&self, record: &mut RestoreRecord) -> io::Result<()> {
        assert!(
            record.stage() < Some(RestoreStage::Staged),
            "a half-installed restore cannot be canceled"
        );
        if record.pending.take().is_some() {
            self.save(record)?;
        }
        self.remove_scratch()
    }

    /// Saves this founder's proposal.
    pub fn propose(
        &self,
        record: &mut RestoreRecord,
        identity: &RestoreIdentity,
        proposal: Proposal,
    ) -> io::Result<()> {
        record.pending = Some(PendingRestore {
            id: identity.id(),
            aliases: identity.all(),
            proposal,
            progress: None,
        });
        self.save(record)
    }

    /// Notes that the member will not carry out this restore.
    pub fn skip(
        &self,
        record: &mut RestoreRecord,
        identity: &RestoreIdentity,
        agreement: Option<Agreement>,
    ) -> io::Result<()> {
        self.finish(record, identity.id(), identity.all(), agreement)
    }

    fn finish(
        &self,
        record: &mut RestoreRecord,
        id: RestoreId,
        aliases: BTreeSet<RestoreId>,
        agreement: Option<Agreement>,
    ) -> io::Result<()> {
        record.pending = None;
        record.finished.push(FinishedRestore {
            id,
            aliases,
            agreement,
        });
        self.save(record)?;
        self.remove_scratch()
    }

    /// Stages an empty state for a member that the founders have restored without, so that [`Self::install`] only sets
    /// its data aside. The record has to come first: without its data, the member no longer knows whom to ask.
    pub fn stage_nothing(
        &self,
        record: &mut RestoreRecord,
        identity: &RestoreIdentity,
        agreement: Agreement,
    ) -> io::Result<()> {
        self.cancel(record)?;
        self.create_directory(&self.scratch().join("member").join(STATE))?;
        self.create_directory(&self.staged_wal())?;
        record.pending = Some(PendingRestore {
            id: identity.id(),
            aliases: identity.all(),
            proposal: Proposal::default(),
            progress: Some((agreement, RestoreStage::Staged)),
        });
        self.save(record)
    }

    /// Writes the restored state beside the old data.
    ///
    /// # Panics
    /// Unless the founders have agreed.
    pub fn stage(
        &self,
        record: &RestoreRecord,
        (path, snapshot): (&Path, BoltReader<V::File>),
        (members, local_id): (&[ClusterMember], MemberId),
    ) -> io::Result<()> {
        let pending = record.pending.as_ref().expect("a founder has proposed");
        let Some((agreement, RestoreStage::Agreed)) = &pending.progress else {
            panic!("a state is staged after the agreement, and before any data is moved");
        };
        let config = RestoreClusterConfig {
            members: members.to_vec(),
            local_id,
            bump_revision: agreement.revision - pending.proposal.snapshot_revision,
        };
        assert!(
            config.bump_revision > 0,
            "a restore must raise the revision"
        );
        let (vfs, scratch, log) = (&self.0.vfs, self.scratch(), self.staged_wal());
        self.create_directory(&scratch)?;
        self.create_directory(&self.0.wal)?;
        self.remove_directory(&scratch.join("member"))?;
        self.remove_directory(&log)?;
        let paths = RestorePaths {
            data: &scratch,
            log: self.0.has_separate_wal().then_some(&log),
        };
        official::restore_member(vfs, path, snapshot, &config, paths).map_err(io::Error::other)
    }

    /// Saves how far the pending restore has come.
    ///
    /// # Panics
    /// If there is none.
    pub fn advance(
        &self,
        record: &mut RestoreRecord,
        agreement: &Agreement,
        stage: RestoreStage,
    ) -> io::Result<()> {
        let pending = record.pending.as_mut().expect("a founder has proposed");
        pending.progress = Some((agreement.clone(), stage));
        self.save(record)
    }

    /// Puts a staged state in the place of the old data, or completes that after a crash.
    ///
    /// # Panics
    /// If nothing is staged.
    pub fn install(&self, record: &mut RestoreRecord) -> io::Result<()> {
        let Some(PendingRestore {
            id,
            aliases,
            proposal,
            progress: Some((agreement, stage @ (RestoreStage::Staged | RestoreStage::SetAside))),
        }) = record.pending.clone()
        else {
            panic!("only a staged state may replace the data");
        };
        // Afterwards, the directories hold new data that must not be taken for old.
        if stage == RestoreStage::Staged {
            AdmissionFiles::of(&self.0).vacate(&format!("by-restore-{}", agreement.revision))?;
            self.advance(record, &agreement, RestoreStage::SetAside)?;
        }
        let (staged, member) = (self.scratch().join("member"), &self.0.member);
        self.move_contents(&self.staged_wal(), &self.0.wal)?;
        self.move_contents(&staged.join(STATE), &member.join(STATE))?;
        self.move_contents(&staged, member)?;
        self.finish(record, id, aliases, Some(agreement))?;
        if proposal != Proposal::default() {
            warn!(
                "restored this member's data; remove --kvorum-restore once the cluster is healthy"
            );
        }
        Ok(())
    }

    fn staged_wal(&self) -> PathBuf {
        match self.0.has_separate_wal() {
            true => self.0.wal.join(WAL_SCRATCH),
            false => self.scratch().join("member").join("wal"),
        }
    }

    /// Moves everything but the directories that are moved by their contents.
    fn move_contents(&self, from: &Path, to: &Path) -> io::Result<()> {
        let vfs = &self.0.vfs;
        self.create_directory(to)?;
        for name in vfs.list(from)? {
            if name != STATE && name != "wal" {
                vfs.rename(&from.join(&name), &to.join(&name))?;
            }
        }
        vfs.sync_directory(to)?;
        vfs.sync_directory(from)
    }

    /// Durably creates a directory and its parents, unless they exist.
    pub fn create_directory(&self, path: &Path) -> io::Result<()> {
        small_file::create_directory(&self.0.vfs, path)
    }

    /// Removes a directory with everything in it, if it exists.
    pub fn remove_directory(&self, path: &Path) -> io::Result<()> {
        remove_directory(&self.0.vfs, path).map_err(io::Error::other)
    }

    pub(crate) fn remove_scratch(&self) -> io::Result<()> {
        self.remove_directory(&self.staged_wal())?;
        self.remove_directory(&self.scratch())
    }
}
