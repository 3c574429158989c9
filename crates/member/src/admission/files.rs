//! The files that carry an admission across restarts. `docs/formats/start.md` has the format.
//!
//! They are inside `member`, so that an operator who empties or restores that directory also cancels the admission.

use std::io;
use std::path::Path;

use kvorum_storage::checkpoint::FORMAT_NAME;
use kvorum_storage::reserve::RESERVE_NAME;
use kvorum_storage::vfs::Vfs;
use serde::{Deserialize, Serialize};
use tracing::warn;

use crate::cluster::ClusterMember;
use crate::history::{self, HistoryFiles};
use crate::small_file;
use crate::start_marker::{FORCE_MARKER, REMOVAL_MARKER};

const FORMAT: &str = "kvorum-admission 1";
const RECORD: &str = "admission";
const REJOIN_KEY: &str = "rejoin-key";
const TEMPORARY: &str = "admission.tmp";
pub(crate) const ARCHIVE_PREFIX: &str = "replaced-";
pub(crate) const RESTORE_RECORD: &str = "restores";
pub(crate) const RESTORE_SCRATCH: &str = "restore.new";
const STATE: &str = "state";
const WAL: &str = "wal";

/// These hold no data of the old member, or are emptied separately.
const NAMES_LEFT_IN_PLACE: [&str; 11] = [
    FORCE_MARKER,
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

/// The content of `member/admission`.
#[derive(Serialize, Deserialize)]
struct RecordFile {
    /// Release 0.3 writes none.
    format: Option<String>,
    #[serde(flatten)]
    record: AdmissionRecord,
}

/// # Errors
/// Each of these methods fails if the disk does.
impl<V: Vfs> HistoryFiles<V> {
    /// Reads the record of an unfinished admission.
    pub fn load_admission(&self) -> io::Result<Option<AdmissionRecord>> {
        let Some(bytes) = self.read(RECORD)? else {
            return Ok(None);
        };
        let file = serde_json::from_slice::<RecordFile>(&bytes).ok();
        let file = file.filter(|it| it.format.as_ref().is_none_or(|it| it == FORMAT));
        file.map(|it| Some(it.record)).ok_or_else(|| {
            let text = format!(
                "the file `{RECORD}` is damaged, or from a later release; delete it and start the member \
                 again, which loses no data; if the member then stays a learner, run `etcdctl member promote`"
            );
            io::Error::new(io::ErrorKind::InvalidData, text)
        })
    }

    /// Replaces the record of an admission atomically.
    pub fn save_admission(&self, record: &AdmissionRecord) -> io::Result<()> {
        let (format, record) = (Some(FORMAT.to_owned()), record.clone());
        let bytes = serde_json::to_vec(&RecordFile { format, record })?;
        self.write_record((RECORD, TEMPORARY), &bytes)
    }

    /// Removes the record of an admission.
    pub fn clear_admission(&self) -> io::Result<()> {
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
            self.write_record((REJOIN_KEY, TEMPORARY), key.as_bytes())?;
        }
        Ok(())
    }

    /// Moves the old data aside and advances `record` to [`AdmissionStage::Entered`].
    ///
    /// # Panics
    /// Unless the record's stage is [`AdmissionStage::Accepted`].
    pub fn enter(&self, record: &mut AdmissionRecord) -> io::Result<()> {
        let AdmissionStage::Accepted { votes, archive } = record.stage else {
            panic!("an applicant must accept an offer before it enters");
        };
        self.set_aside(&format!("{archive:x}"))?;
        record.stage = AdmissionStage::Entered { votes };
        self.save_admission(record)
    }

    /// Like [`Self::set_aside`], and leaves a directory that the next start takes for empty.
    pub(crate) fn vacate(&self, label: &str) -> io::Result<()> {
        self.clear_admission()?;
        self.set_aside(label)?;
        // With this file, a start would take the directory for that of a member that has lost its WAL.
        let state = self.member.join(STATE);
        if self.vfs.exists(&state)? {
            small_file::remove_if_present(&self.vfs, &state.join(FORMAT_NAME))?;
            self.vfs.sync_directory(&state)?;
        }
        Ok(())
    }

    /// Moves the old data into the archive with this `label`. After a crash, the same call completes the move.
    fn set_aside(&self, label: &str) -> io::Result<()> {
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
            if self.move_old_data(from, &to)? {
                used.push(to);
            }
        }
        if !used.is_empty() {
            warn!(directories = ?used, "moved the old data aside; delete it once the cluster is healthy");
        }
        Ok(())
    }

    /// Returns whether `to` exists afterwards.
    fn move_old_data(&self, from: &Path, to: &Path) -> io::Result<bool> {
        if !self.vfs.exists(from)? {
            return Ok(false);
        }
        let mut names = self.vfs.list(from)?;
        names.retain(|name| self.is_old_data(from, name));
        if !names.is_empty() {
            // A killed process may have left the archive of a part, such as the WAL, unsynced.
            let parent = to
                .parent()
                .filter(|it| *it != self.member && *it != self.wal);
            for directory in parent.into_iter().chain([to]) {
                small_file::create_directory(&self.vfs, directory)?;
            }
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
        // `--wal-dir` may name a directory with other contents, even the data directory. If it names `member`, the rest of
        // that has to go too, or the new data could not take its place.
        if directory == self.wal && directory != self.member {
            return name.ends_with(".wal") || [history::FILE_NAME, REMOVAL_MARKER].contains(&name);
        }
        !NAMES_LEFT_IN_PLACE.contains(&name)
            && !name.starts_with(ARCHIVE_PREFIX)
            && !self.wal.starts_with(directory.join(name))
    }

    fn read(&self, name: &str) -> io::Result<Option<Vec<u8>>> {
        small_file::read(&self.vfs, &self.member.join(name))
    }
}
