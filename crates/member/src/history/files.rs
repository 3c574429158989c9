//! The file `member/history`, and its copy in a separate WAL directory. `docs/formats/history.md` has the format.
//!
//! The file is outside `member/state`, because a repair needs it when the checkpoint is lost. The copy shows whether
//! the two directories belong together. It is written second, so it never knows more than the file.

use std::io;
use std::path::{Path, PathBuf};

use kvorum_proto::ids::{ClusterId, MemberId};
use kvorum_storage::checkpoint::CheckpointDir;
use kvorum_storage::vfs::Vfs;
use kvorum_storage::wal::WalMetadata;
use tracing::warn;

use super::HistoryStamp;
use crate::small_file;

pub(crate) const FILE_NAME: &str = "history";
const TEMPORARY: &str = "history.tmp";
const MAGIC: &str = "kvorum-history";
const FORMAT_VERSION: u64 = 1;

/// What a member remembers of its history.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct HistoryRecord {
    /// The IDs of the WAL that the record describes.
    pub owner: WalMetadata,
    /// The history, as far as it is known.
    pub stamp: HistoryStamp,
    /// The number of recoveries that were refused. Each has voided a token.
    pub refused_recoveries: u64,
    /// A recovery or a forced new cluster has begun, and has not saved its ID.
    pub is_forking: bool,
}

impl HistoryRecord {
    /// The record of a member that has never tried a recovery.
    pub fn new(owner: WalMetadata, stamp: HistoryStamp) -> Self {
        Self {
            owner,
            stamp,
            refused_recoveries: 0,
            is_forking: false,
        }
    }

    /// Decides at a start whether a new history begins. One that was interrupted has happened if it has left the member
    /// alone.
    pub fn decide_on_fork(&mut self, is_forced: bool, committed_members: usize) {
        self.is_forking = is_forced || (self.is_forking && committed_members == 1);
    }
}

/// The contents of both files.
#[derive(Clone, Copy, Debug)]
pub struct SavedHistory {
    /// The record in `member`.
    pub in_member: Option<HistoryRecord>,
    /// The record in the WAL directory, if that is separate.
    pub in_wal: Option<HistoryRecord>,
}

impl SavedHistory {
    /// The record that says the most about the data in the two directories.
    pub fn best(self) -> Option<HistoryRecord> {
        let records = || self.in_member.into_iter().chain(self.in_wal);
        let known = records().find(|record| record.stamp.id().is_some());
        known.or_else(|| records().next())
    }
}

/// Reasons the file of the history cannot be read or saved.
#[derive(Debug, thiserror::Error)]
pub enum HistoryError {
    /// This operation has failed on this file.
    #[error("cannot {0} {file}", file = .1.display())]
    Disk(&'static str, PathBuf, #[source] io::Error),
    /// A later release has written the file, in this version.
    #[error("{file} has format version {1}; use the release of Kvorum that wrote it", file = .0.display())]
    Newer(PathBuf, u64),
}

/// A member's directories. Admission and restore add the methods for their own files.
#[derive(Clone, Debug)]
pub struct HistoryFiles<V> {
    /// The file system.
    pub vfs: V,
    /// The `member` directory.
    pub member: PathBuf,
    /// The WAL directory, which may be on another disk.
    pub wal: PathBuf,
}

impl<V: Vfs> HistoryFiles<V> {
    /// The directories that a process must hold open, so that its files stay the same ones whatever is mounted or moved
    /// to their paths. Each may be a mount point or a link.
    pub fn directories_to_hold(&self) -> Vec<PathBuf> {
        let Self { vfs, member, wal } = self;
        let mut held = vec![member.join("state"), member.join("snap"), wal.clone()];
        held.extend(member.ancestors().take(2).map(Path::to_owned));
        if !wal.starts_with(member) {
            // A missing WAL directory must be created where its path leads now.
            let existing = wal
                .ancestors()
                .find(|it| matches!(vfs.exists(it), Ok(true)));
            held.extend(existing.map(Path::to_owned));
        }
        // The working directory is held anyway.
        held.retain(|path| !path.as_os_str().is_empty());
        held
    }

    /// The directory of the checkpoint.
    pub fn state_directory(&self) -> CheckpointDir<V> {
        CheckpointDir::new(self.vfs.clone(), self.member.join("state"))
    }

    /// Durably replaces a small file in `member`. `names` are its own and a temporary one.
    pub(crate) fn write_record(&self, names: (&str, &str), bytes: &[u8]) -> io::Result<()> {
        small_file::replace(&self.vfs, &self.member, names, bytes)?;
        // On an empty disk, `member` itself is new.
        let data = self.member.parent();
        data.map_or(Ok(()), |it| self.vfs.sync_directory(it))
    }

    /// Reads both files. A damaged one counts as missing: the member then learns its history from the cluster again.
    ///
    /// # Errors
    /// A file cannot be read, or is from a newer release.
    pub fn load(&self) -> Result<SavedHistory, HistoryError> {
        let in_wal = self.has_separate_wal().then(|| self.load_from(&self.wal));
        Ok(SavedHistory {
            in_member: self.load_from(&self.member)?,
            in_wal: in_wal.transpose()?.flatten(),
        })
    }

    /// Durably replaces both files.
    ///
    /// # Errors
    /// [`HistoryError::Disk`].
    pub fn save(&self, record: &HistoryRecord) -> Result<(), HistoryError> {
        let (text, wal) = (encode(record), self.has_separate_wal().then_some(&self.wal));
        let names = (FILE_NAME, TEMPORARY);
        for directory in std::iter::once(&self.member).chain(wal) {
            let failed = |source| HistoryError::Disk("write", directory.join(FILE_NAME), source);
            small_file::replace(&self.vfs, directory, names, text.as_bytes()).map_err(failed)?;
        }
        Ok(())
    }

    /// Saves `record` unless both files have it. Returns false if the disk is full, on which a member must still run.
    ///
    /// # Errors
    /// Any other failure of the disk.
    pub fn save_if_changed(&self, record: &HistoryRecord) -> Result<bool, HistoryError> {
        let saved = self.load()?;
        if saved.in_member == Some(*record)
            && (saved.in_wal == Some(*record) || !self.has_separate_wal())
        {
            return Ok(true);
        }
        match self.save(record) {
            Err(HistoryError::Disk(_, _, error)) if kvorum_storage::vfs::is_disk_full(&error) => {
                warn!(%error, "the disk is full; the ID of this member's history will be saved later");
                Ok(false)
            }
            saved => saved.map(|()| true),
        }
    }

    /// Whether `--wal-dir` has moved the WAL.
    pub(crate) fn has_separate_wal(&self) -> bool {
        self.wal != self.default_wal() && self.wal != self.member
    }

    pub(crate) fn default_wal(&self) -> PathBuf {
        self.member.join("wal")
    }

    fn load_from(&self, directory: &Path) -> Result<Option<HistoryRecord>, HistoryError> {
        let file = directory.join(FILE_NAME);
        let failed = |source| HistoryError::Disk("read", file.clone(), source);
        let bytes = small_file::read(&self.vfs, &file).map_err(failed)?;
        match bytes.as_deref().map(decode) {
            None => Ok(None),
            Some(Ok(record)) => Ok(Some(record)),
            Some(Err(Some(version))) => Err(HistoryError::Newer(file, version)),
            Some(Err(None)) => {
                warn!(file = %file.display(), "ignoring a damaged file");
                Ok(None)
            }
        }
    }
}

pub(super) fn encode(record: &HistoryRecord) -> String {
    let text = format!(
        "{MAGIC} {FORMAT_VERSION:x}\ncluster {}\nmember {}\nstamp {:016x}\nrefused-recoveries {:x}\nforking {}\n",
        record.owner.cluster,
        record.owner.node,
        u64::from(record.stamp),
        record.refused_recoveries,
        u8::from(record.is_forking)
    );
    format!("{text}checksum {:08x}\n", crc32c::crc32c(text.as_bytes()))
}

/// The error holds the format version of an intact file that is too new.
pub(super) fn decode(bytes: &[u8]) -> Result<HistoryRecord, Option<u64>> {
    let text = std::str::from_utf8(bytes).map_err(|_| None)?;
    let (body, checksum) = text.rsplit_once("checksum ").ok_or(None)?;
    // The checksum comes first, so that a damaged version number is not taken for that of a later release.
    if u32::from_str_radix(checksum.trim_end(), 16) != Ok(crc32c::crc32c(body.as_bytes())) {
        return Err(None);
    }
    let mut lines = body.lines();
    let mut number = |name: &str| {
        let digits = lines.next().and_then(|line| line.strip_prefix(name));
        let number = digits.and_then(|digits| u64::from_str_radix(digits.trim_start(), 16).ok());
        number.ok_or(None)
    };
    match number(MAGIC)? {
        FORMAT_VERSION => {}
        version => return Err(Some(version)),
    }
    Ok(HistoryRecord {
        owner: WalMetadata {
            cluster: ClusterId(number("cluster")?),
            node: MemberId(number("member")?),
        },
        stamp: number("stamp")?.into(),
        refused_recoveries: number("refused-recoveries")?,
        is_forking: number("forking")? != 0,
    })
}
