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
    Agreement, FORMAT, FinishedRestore, PendingRestore, Proposal, RestoreIdentity, RestoreRecord,
    RestoreStage,
};
use crate::admission::{RESTORE_RECORD, RESTORE_SCRATCH};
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

/// # Errors
/// Each of these methods fails if the disk does.
impl<V: Vfs> HistoryFiles<V> {
    /// Reads the record of restores. A member without one has never restored.
    pub fn load_restores(&self) -> io::Result<RestoreRecord> {
        let path = self.member.join(RESTORE_RECORD);
        let Some(bytes) = small_file::read(&self.vfs, &path)? else {
            return Ok(RestoreRecord::default());
        };
        let record = serde_json::from_slice::<RestoreRecord>(&bytes).ok();
        record.filter(|it| it.format == FORMAT).ok_or_else(|| {
            let text = format!("{} is damaged, or from a later release", path.display());
            io::Error::new(io::ErrorKind::InvalidData, text)
        })
    }

    /// Describes the data that a restore would set aside. Damage is a reason for a restore, so it is no error here.
    pub fn former_data(&self) -> FormerData {
        let HistoryFiles { vfs, member, wal } = self;
        let manifest = self.state_directory().load_manifest();
        let has_files =
            !matches!(wal::exists(vfs, wal), Ok(false)) || !matches!(manifest, Ok(None));
        let has_database = !matches!(has_etcd_database(vfs, member), Ok(false));
        let log = wal::read(vfs, wal).ok();
        let manifest = manifest.ok().flatten();
        let peers = log
            .iter()
            .map(|log| repair::known_peers(manifest.as_ref(), log));
        let saved = self.load().ok().and_then(|it| it.best());
        let record = self.load_restores().unwrap_or_default();
        let database = EtcdDatabase::open(vfs, &member.join(SNAP));
        let revisions = (record.agreements().map(|it| it.revision))
            .chain(manifest.as_ref().and_then(checkpoint::revision_in_manifest))
            .chain(database.and_then(|it| it.scan_revision()));
        FormerData {
            revision: revisions.max().unwrap_or(0),
            is_empty: !has_database && (!has_files || official::is_unused_and_empty(self)),
            cluster: log.as_ref().map(|it| it.metadata.cluster.0),
            history: saved.map(|it| it.stamp).unwrap_or_default(),
            peer_urls: peers.flat_map(|it| it.into_values().flatten()).collect(),
        }
    }

    /// A directory for the files of a restore that is under way.
    pub fn restore_scratch(&self) -> PathBuf {
        self.member.join(RESTORE_SCRATCH)
    }

    fn staged_wal(&self) -> PathBuf {
        match self.has_separate_wal() {
            true => self.wal.join(WAL_SCRATCH),
            false => self.restore_scratch().join("member").join("wal"),
        }
    }

    /// Moves everything but the directories that are moved by their contents.
    fn move_staged(&self, from: &Path, to: &Path) -> io::Result<()> {
        let vfs = &self.vfs;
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
        small_file::create_directory(&self.vfs, path)
    }

    /// Removes a directory with everything in it, if it exists.
    pub fn remove_directory(&self, path: &Path) -> io::Result<()> {
        remove_directory(&self.vfs, path).map_err(io::Error::other)
    }

    pub(crate) fn remove_restore_scratch(&self) -> io::Result<()> {
        self.remove_directory(&self.staged_wal())?;
        self.remove_directory(&self.restore_scratch())
    }
}

/// Changes the record of restores, together with the files that it describes.
///
/// # Errors
/// Every method fails if the disk does.
#[derive(Debug)]
pub struct RestoreFiles<V> {
    /// The member's directories.
    pub files: HistoryFiles<V>,
    /// The content of `member/restores`.
    pub record: RestoreRecord,
}

impl<V: Vfs> RestoreFiles<V> {
    /// Forgets a restore that has not touched the old data, and removes its files.
    ///
    /// # Panics
    /// If it has to be [installed](Self::install) instead.
    pub fn cancel(&mut self) -> io::Result<()> {
        assert!(
            self.record.stage() < Some(RestoreStage::Staged),
            "a half-installed restore cannot be canceled"
        );
        if self.record.pending.take().is_some() {
            self.save()?;
        }
        self.files.remove_restore_scratch()
    }

    /// Saves this founder's proposal.
    pub fn propose(&mut self, identity: &RestoreIdentity, proposal: Proposal) -> io::Result<()> {
        self.record.pending = Some(PendingRestore {
            id: identity.id(),
            aliases: identity.all(),
            proposal,
            progress: None,
        });
        self.save()
    }

    /// Notes that the member will not carry out this restore.
    pub fn skip(
        &mut self,
        identity: &RestoreIdentity,
        agreement: Option<Agreement>,
    ) -> io::Result<()> {
        self.finish(FinishedRestore {
            id: identity.id(),
            aliases: identity.all(),
            agreement,
        })
    }

    fn finish(&mut self, finished: FinishedRestore) -> io::Result<()> {
        self.record.pending = None;
        self.record.finished.push(finished);
        self.save()?;
        self.files.remove_restore_scratch()
    }

    /// Stages an empty state for a member that the founders have restored without, so that [`Self::install`] only sets
    /// its data aside. The record has to come first: without its data, the member no longer knows whom to ask.
    pub fn stage_nothing(
        &mut self,
        identity: &RestoreIdentity,
        agreement: Agreement,
    ) -> io::Result<()> {
        self.cancel()?;
        let files = &self.files;
        files.create_directory(&files.restore_scratch().join("member").join(STATE))?;
        files.create_directory(&files.staged_wal())?;
        self.record.pending = Some(PendingRestore {
            id: identity.id(),
            aliases: identity.all(),
            proposal: Proposal::default(),
            progress: Some((agreement, RestoreStage::Staged)),
        });
        self.save()
    }

    /// Writes the restored state beside the old data.
    ///
    /// # Panics
    /// Unless the founders have agreed.
    pub fn stage(
        &self,
        (path, snapshot): (&Path, BoltReader<V::File>),
        (members, local_id): (&[ClusterMember], MemberId),
    ) -> io::Result<()> {
        let Self { files, record } = self;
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
        let (vfs, scratch, log) = (&files.vfs, files.restore_scratch(), files.staged_wal());
        files.create_directory(&scratch)?;
        files.create_directory(&files.wal)?;
        files.remove_directory(&scratch.join("member"))?;
        files.remove_directory(&log)?;
        let paths = RestorePaths {
            data: &scratch,
            log: files.has_separate_wal().then_some(&log),
        };
        official::restore_member(vfs, path, snapshot, &config, paths).map_err(io::Error::other)
    }

    /// Saves how far the pending restore has come.
    ///
    /// # Panics
    /// If there is none.
    pub fn advance(&mut self, agreement: &Agreement, stage: RestoreStage) -> io::Result<()> {
        let pending = self.record.pending.as_mut();
        pending.expect("a founder has proposed").progress = Some((agreement.clone(), stage));
        self.save()
    }

    /// Puts a staged state in the place of the old data, or completes that after a crash.
    ///
    /// # Panics
    /// If nothing is staged.
    pub fn install(&mut self) -> io::Result<()> {
        let Some(PendingRestore {
            id,
            aliases,
            proposal,
            progress: Some((agreement, stage @ (RestoreStage::Staged | RestoreStage::SetAside))),
        }) = self.record.pending.clone()
        else {
            panic!("only a staged state may replace the data");
        };
        // Afterwards, the directories hold new data that must not be taken for old.
        if stage == RestoreStage::Staged {
            let label = format!("by-restore-{}", agreement.revision);
            self.files.vacate(&label)?;
            self.advance(&agreement, RestoreStage::SetAside)?;
        }
        let files = &self.files;
        let (staged, member) = (files.restore_scratch().join("member"), &files.member);
        files.move_staged(&files.staged_wal(), &files.wal)?;
        files.move_staged(&staged.join(STATE), &member.join(STATE))?;
        files.move_staged(&staged, member)?;
        self.finish(FinishedRestore {
            id,
            aliases,
            agreement: Some(agreement),
        })?;
        // A member with the default proposal has only set its data aside, and has restored nothing.
        if proposal != Proposal::default() {
            warn!(
                "restored this member's data; remove --kvorum-restore once the cluster is healthy"
            );
        }
        Ok(())
    }

    fn save(&self) -> io::Result<()> {
        let bytes = serde_json::to_vec(&self.record)?;
        self.files.write_record((RESTORE_RECORD, TEMPORARY), &bytes)
    }
}
