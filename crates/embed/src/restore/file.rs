//! A snapshot file as the source of a restore. Its receipts lie beside it.

use std::ffi::{OsStr, OsString};
use std::fmt::Write as _;
use std::path::{Path, PathBuf};

use anyhow::Context as _;
use chrono::{DateTime, SecondsFormat, Utc};
use kvorum_member::backend::import::BackendMetadata;
use kvorum_member::cluster::ClusterMember;
use kvorum_member::official::check_space_for_import;
use kvorum_member::restore::RestoreId;
use kvorum_storage::bolt::BoltReader;
use kvorum_storage::vfs::{FILE_MODE, OpenMode, OsFile, OsVfs, Vfs as _, VfsFile as _};
use rustix::fs::{Access, access};
use tracing::warn;

use super::source::{RestoredState, Source};

const RECEIPT_TEXT: &str = "kvorum-receipt 1\nKvorum has restored a member from a snapshot in this folder.\n\
    This file keeps a forgotten --kvorum-restore from doing that again.\n";

pub(super) struct SnapshotFile {
    path: PathBuf,
    /// The `member` directory that it is to be restored into.
    member: PathBuf,
}

/// Verifies a snapshot. Returns its SHA-256 in hexadecimal.
fn verify_snapshot(vfs: &OsVfs, path: &Path) -> anyhow::Result<String> {
    let checksum = kvorum_snapshot::verify_checksum(vfs, path);
    let checksum = checksum.with_context(|| path.display().to_string())?;
    if !checksum.is_appended {
        warn!(path = %path.display(), "the snapshot has no checksum, so damage may go unnoticed");
    }
    Ok(checksum.bytes.iter().fold(String::new(), |mut text, byte| {
        let _ = write!(text, "{byte:02x}");
        text
    }))
}

/// Runs `read` while another thread verifies the snapshot, unless its checksum is `known`. Returns the checksum, and
/// the result of `read`, so that damage is reported before any error that it causes.
pub(super) fn verify_and_read<T>(
    (vfs, path): (&OsVfs, &Path),
    known: Option<String>,
    read: impl FnOnce(BoltReader<OsFile>) -> anyhow::Result<T>,
) -> anyhow::Result<(String, anyhow::Result<T>)> {
    let version = kvorum_snapshot::FileVersion::of(vfs, path);
    let (result, checksum) = std::thread::scope(|scope| {
        let verifier = scope.spawn(move || known.map_or_else(|| verify_snapshot(vfs, path), Ok));
        (open_snapshot(vfs, path).and_then(read), verifier.join())
    });
    let checksum = checksum.unwrap_or_else(|panic| std::panic::resume_unwind(panic))?;
    let unchanged = version.check_unchanged(vfs, path);
    unchanged.with_context(|| path.display().to_string())?;
    Ok((checksum, result))
}

fn open_snapshot(vfs: &OsVfs, path: &Path) -> anyhow::Result<BoltReader<OsFile>> {
    let file = vfs
        .open(path, OpenMode::Read)
        .with_context(|| path.display().to_string())?;
    let invalid = || format!("{}: invalid database", path.display());
    let snapshot = BoltReader::open(file).with_context(invalid)?;
    BackendMetadata::read(&snapshot).with_context(invalid)?;
    Ok(snapshot)
}

impl SnapshotFile {
    pub(super) fn new(path: &Path, member: PathBuf) -> Self {
        let path = Path::new(".").join(path);
        Self { path, member }
    }

    /// Whether this may be the snapshot that the `receipt` of release 0.3 was left for. That has only the old name to go
    /// by, but a renamed file is older than the receipt, and a new snapshot is not.
    fn was_renamed(&self, receipt: RestoreId) -> std::io::Result<bool> {
        let suffix = format!(".restored-{receipt}");
        for entry in self.folder().read_dir()? {
            let (entry, written) = (entry?, self.path.metadata()?.modified()?);
            let name = entry.file_name().to_string_lossy().into_owned();
            let former = name
                .strip_suffix(&suffix)
                .and_then(|it| it.strip_prefix('.'));
            if former.is_some_and(|it| !self.folder().join(it).exists()) {
                return Ok(written <= entry.metadata()?.modified()?);
            }
        }
        Ok(false)
    }

    fn folder(&self) -> &Path {
        self.path.parent().unwrap_or(Path::new("."))
    }

    /// Hidden, so that a script that picks the newest file in the folder does not get this one. Only the receipt of the
    /// exact settings has the snapshot's name, because the others must outlast a rename.
    fn receipt_path(&self, receipt: RestoreId, is_exact: bool) -> PathBuf {
        let mut name = OsString::new();
        if is_exact {
            name.extend([OsStr::new("."), self.path.file_name().unwrap_or_default()]);
        }
        name.push(format!(".restored-{receipt}"));
        self.path.with_file_name(name)
    }
}

impl Source for SnapshotFile {
    fn is_live(&self) -> bool {
        false
    }

    fn list_contents(&self) -> anyhow::Result<Vec<String>> {
        Ok(vec![verify_snapshot(&OsVfs::default(), &self.path)?])
    }

    fn describe(&self, _: &[ClusterMember]) -> anyhow::Result<RestoredState> {
        let (vfs, path) = (OsVfs::default(), &self.path);
        let snapshot = open_snapshot(&vfs, path)?;
        let read = kvorum_snapshot::read_keys(&snapshot);
        let (revision, mut keys) = read.with_context(|| path.display().to_string())?;
        // The record of a raised revision has no key.
        keys.remove(&[][..]);
        let directory = self.member.ancestors().find(|it| it.exists());
        let directory = directory.unwrap_or(Path::new("."));
        check_space_for_import(&vfs, directory, path, &snapshot, 0)?;
        let time = DateTime::<Utc>::from(path.metadata()?.modified()?);
        let time = time.to_rfc3339_opts(SecondsFormat::Secs, true);
        let sizes = keys
            .values()
            .map(|it| u64::from(*it) + kvorum_mvcc::RECORD_OVERHEAD_BYTES);
        let (stored_bytes, keys) = (sizes.sum(), keys.len());
        let state = format!("revision {revision}, from a file written at {time}, with {keys} keys");
        Ok(RestoredState {
            revision: Some(revision),
            description: state,
            doubts: Vec::new(),
            stored_bytes,
        })
    }

    fn fetch(&self, _: &[ClusterMember]) -> anyhow::Result<()> {
        Ok(())
    }

    fn newest_revision(&self) -> anyhow::Result<i64> {
        Ok(0)
    }

    fn snapshot_path(&self) -> &Path {
        &self.path
    }

    fn has_receipt(&self, receipt: RestoreId) -> anyhow::Result<bool> {
        let is_beside = |is_named| self.receipt_path(receipt, is_named).exists();
        Ok(is_beside(true) || is_beside(false) || self.was_renamed(receipt).unwrap_or(false))
    }

    fn check_receipt_access(&self) -> anyhow::Result<()> {
        access(self.folder(), Access::WRITE_OK).with_context(|| self.folder().display().to_string())
    }

    fn leave_receipts(&self, receipts: &[RestoreId]) -> anyhow::Result<()> {
        let vfs = OsVfs::default();
        for (at, receipt) in receipts.iter().enumerate() {
            let path = self.receipt_path(*receipt, at == 0);
            if !path.exists() {
                let file = vfs.open(&path, OpenMode::CreateNew { mode: FILE_MODE });
                let written = file.and_then(|mut it| it.write_through(0, RECEIPT_TEXT.as_bytes()));
                written.with_context(|| path.display().to_string())?;
            }
        }
        Ok(vfs.sync_directory(self.folder())?)
    }
}
