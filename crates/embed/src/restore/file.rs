//! A snapshot file as the source of a restore. Its receipts lie beside it.

use std::fs::File;
use std::io::Write as _;
use std::path::{Path, PathBuf};

use anyhow::Context as _;
use kvorum_member::restore::RestoreId;
use kvorum_storage::vfs::OsVfs;

use super::source::Source;

const RECEIPT_TEXT: &str = "Kvorum has restored a member from the snapshot of this name.\n\
    This file keeps a forgotten --kvorum-restore from doing that again.\n";

pub(super) struct SnapshotFile {
    path: PathBuf,
    receipt: PathBuf,
}

impl SnapshotFile {
    pub(super) fn new(path: &Path, receipt: RestoreId) -> Self {
        let path = Path::new(".").join(path);
        // Hidden, so that a script that picks the newest file in the folder does not get this one.
        let mut name = std::ffi::OsString::from(".");
        name.push(path.file_name().unwrap_or_default());
        name.push(format!(".restored-{receipt}"));
        Self {
            receipt: path.with_file_name(name),
            path,
        }
    }

    fn folder(&self) -> &Path {
        self.path.parent().unwrap_or(Path::new("."))
    }
}

impl Source for SnapshotFile {
    fn is_live(&self) -> bool {
        false
    }

    fn check(&self) -> anyhow::Result<()> {
        let checksum =
            kvorum_snapshot::verify_checksum(&OsVfs::default(), &self.path, &mut |_, _| ());
        checksum
            .map(drop)
            .with_context(|| self.path.display().to_string())
    }

    fn fetch(&self) -> anyhow::Result<()> {
        Ok(())
    }

    fn newest_revision(&self) -> anyhow::Result<i64> {
        Ok(0)
    }

    fn snapshot_path(&self) -> &Path {
        &self.path
    }

    fn has_receipt(&self) -> anyhow::Result<bool> {
        if self.receipt.exists() {
            return Ok(true);
        }
        kvorum_snapshot::check_format(&self.path)
            .with_context(|| self.path.display().to_string())?;
        Ok(false)
    }

    fn check_receipt_access(&self) -> anyhow::Result<()> {
        let probe = tempfile::tempfile_in(self.folder());
        probe
            .map(drop)
            .with_context(|| self.folder().display().to_string())
    }

    fn leave_receipt(&self) -> anyhow::Result<()> {
        let write = || {
            let mut file = File::create(&self.receipt)?;
            file.write_all(RECEIPT_TEXT.as_bytes())?;
            file.sync_all()?;
            File::open(self.folder())?.sync_all()
        };
        write().with_context(|| self.receipt.display().to_string())
    }
}
