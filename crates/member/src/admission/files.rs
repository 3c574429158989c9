//! The files that carry an admission across restarts.
//!
//! They are inside `member`, so that an operator who empties or restores that directory also cancels the admission.

use std::io;
use std::path::{Path, PathBuf};

use kvorum_storage::checkpoint::FORMAT_NAME;
use kvorum_storage::reserve::RESERVE_NAME;
use kvorum_storage::vfs::{DIRECTORY_MODE, Vfs};
use serde::{Deserialize, Serialize};

use crate::cluster::ClusterMember;
use crate::{history, small_file};

const RECORD: &str = "admission";
const REJOIN_KEY: &str = "rejoin-key";
const TEMPORARY: &str = "admission.tmp";
const ARCHIVE_PREFIX: &str = "replaced-";
pub(crate) const RESTORE_RECORD: &str = "restores";
pub(crate) const RESTORE_SCRATCH: &str = "restore.new";
const STATE: &str = "state";
const WAL: &str = "wal";

/// These hold no data of the old member, or are emptied separately.
const NAMES_LEFT_IN_PLACE: [&str; 10] = [
    RESTORE_RECORD,
    RESTORE_SCRATCH,
    RECORD,
    REJOIN_KEY,
    TEMPORARY,
    STATE,
    WAL,
    FORMAT_NAME,
    RESERVE_NAME,
    "lost+found",
];

/// The progress of an admission.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct AdmissionRecord {
    /// The cluster ID.
    pub cluster: u64,
    /// The members when the record was written. The flags may be outdated, and the log empty.
    pub members: Vec<ClusterMember>,
    /// How far the admission has come.
    pub stage: AdmissionStage,
}

/// The durable stages of an admission.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum AdmissionStage {
    /// The running member found that it cannot continue under its ID.
    Stopped {
        /// Why, with the manual remedy.
        reason: String,
    },
    /// The predecessor may have been removed, and some of its files moved.
    Accepted {
        /// Whether the member is to become a voter.
        votes: bool,
        /// Names the directory for the old data.
        archive: u64,
    },
    /// The old data is out of the way. Any WAL is that of the new learner.
    Entered {
        /// Whether the member is to become a voter.
        votes: bool,
    },
}

/// A member's directories.
///
/// # Errors
/// Every method fails if the disk does.
#[derive(Clone, Debug)]
pub struct AdmissionFiles<V> {
    /// The file system.
    pub vfs: V,
    /// The `member` directory.
    pub member: PathBuf,
    /// The WAL directory, which may be on another disk.
    pub wal: PathBuf,
}

impl<V: Vfs> AdmissionFiles<V> {
    /// Reads the record of an unfinished admission.
    pub fn load(&self) -> io::Result<Option<AdmissionRecord>> {
        let parse = |bytes: Vec<u8>| {
            serde_json::from_slice(&bytes).map_err(|error| {
                let text = format!(
                    "the file `{RECORD}` is damaged ({error}); delete it and start the member again, which \
                     loses no data; if the member then stays a learner, run `etcdctl member promote`"
                );
                io::Error::new(io::ErrorKind::InvalidData, text)
            })
        };
        self.read(RECORD)?.map(parse).transpose()
    }

    /// Replaces the record atomically.
    pub fn save(&self, record: &AdmissionRecord) -> io::Result<()> {
        self.write(RECORD, &serde_json::to_vec(record)?)
    }

    /// Removes the record.
    pub fn clear(&self) -> io::Result<()> {
        small_file::remove_if_present(&self.vfs, &self.member.join(RECORD))?;
        self.vfs.sync_directory(&self.member)
    }

    /// Whether `key` is set, and is not the one that was saved last.
    pub fn is_new_key(&self, key: &str) -> io::Result<bool> {
        Ok(!key.is_empty() && self.read(REJOIN_KEY)?.as_deref() != Some(key.as_bytes()))
    }

    /// Notes that the directory belongs to a current member under `key`.
    pub fn save_key(&self, key: &str) -> io::Result<()> {
        if self.is_new_key(key)? {
            self.write(REJOIN_KEY, key.as_bytes())?;
        }
        Ok(())
    }

    /// Moves the old data aside and advances `record` to [`AdmissionStage::Entered`]. Returns the directories that
    /// received data.
    ///
    /// # Panics
    /// Unless the record's stage is [`AdmissionStage::Accepted`].
    pub fn enter(&self, record: &mut AdmissionRecord) -> io::Result<Vec<PathBuf>> {
        let AdmissionStage::Accepted { votes, archive } = record.stage else {
            panic!("an applicant must accept an offer before it enters");
        };
        let used = self.set_aside(&format!("{archive:x}"))?;
        record.stage = AdmissionStage::Entered { votes };
        self.save(record)?;
        Ok(used)
    }

    /// Moves the old data into the archive with this `label`, and returns the directories that received data. After a
    /// crash, the same call completes the move.
    pub(crate) fn set_aside(&self, label: &str) -> io::Result<Vec<PathBuf>> {
        let name = format!("{ARCHIVE_PREFIX}{label}");
        let archive = self.member.join(&name);
        // A separate WAL directory may be a mount point, which can be neither renamed nor left.
        let wal_archive = if self.wal == self.member.join(WAL) {
            archive.join(WAL)
        } else {
            self.wal.join(&name)
        };
        let mut used = Vec::new();
        for (from, to) in [
            (&self.wal, wal_archive),
            (&self.member.join(STATE), archive.join(STATE)),
            (&self.member, archive),
        ] {
            if self.move_contents(from, &to)? {
                used.push(to);
            }
        }
        Ok(used)
    }

    /// Returns whether `to` exists afterwards.
    fn move_contents(&self, from: &Path, to: &Path) -> io::Result<bool> {
        if !self.vfs.exists(from)? {
            return Ok(false);
        }
        let mut names = self.vfs.list(from)?;
        names.retain(|name| self.is_old_data(from, name));
        if !names.is_empty() {
            self.create_archive(to)?;
        }
        for name in names {
            self.vfs.rename(&from.join(&name), &to.join(&name))?;
        }
        // Also if nothing was left to move: a killed process may not have synced its renames.
        let is_used = self.vfs.exists(to)?;
        if is_used {
            self.vfs.sync_directory(to)?;
            self.vfs.sync_directory(from)?;
        }
        Ok(is_used)
    }

    fn is_old_data(&self, directory: &Path, name: &str) -> bool {
        // `--wal-dir` may name a directory with other contents, even the data directory.
        if directory == self.wal {
            return name.ends_with(".wal") || name == history::FILE_NAME;
        }
        !NAMES_LEFT_IN_PLACE.contains(&name)
            && !name.starts_with(ARCHIVE_PREFIX)
            && !self.wal.starts_with(directory.join(name))
    }

    fn create_archive(&self, path: &Path) -> io::Result<()> {
        let parent = path.parent().expect("an archive is inside a directory");
        if parent != self.member && parent != self.wal {
            self.create_archive(parent)?;
        }
        if !self.vfs.exists(path)? {
            self.vfs.create_directory(path, DIRECTORY_MODE)?;
        }
        self.vfs.sync_directory(parent)
    }

    fn read(&self, name: &str) -> io::Result<Option<Vec<u8>>> {
        small_file::read(&self.vfs, &self.member.join(name))
    }

    fn write(&self, name: &str, bytes: &[u8]) -> io::Result<()> {
        small_file::replace(&self.vfs, &self.member, (name, TEMPORARY), bytes)?;
        // On an empty disk, `member` itself is new.
        self.member
            .parent()
            .map_or(Ok(()), |data| self.vfs.sync_directory(data))
    }
}
