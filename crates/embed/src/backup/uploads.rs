//! The file `member/state/backup-uploads`, which keeps the bucket's [`Uploads`] across restarts.

use std::io::{self, Seek as _, SeekFrom, Write as _};
use std::path::{Path, PathBuf};

use kvorum_backup_store::Uploads;
use kvorum_member::history::HistoryFiles;
use kvorum_storage::vfs::{OpenMode, OsVfs, Vfs as _};
use kvorum_threads::Mutex;

pub(super) struct UploadsFile {
    path: PathBuf,
    /// Whether the last write has succeeded. It is locked during a write.
    is_saved: Mutex<bool>,
}

impl UploadsFile {
    pub(super) fn new(member_directory: &Path) -> Self {
        Self::in_state(&member_directory.join("state"))
    }

    fn in_state(directory: &Path) -> Self {
        Self {
            path: directory.join("backup-uploads"),
            is_saved: Mutex::new(true),
        }
    }

    pub(super) fn exists(&self, vfs: &OsVfs) -> bool {
        vfs.exists(&self.path).unwrap_or(true)
    }

    pub(super) fn read(&self, vfs: &OsVfs, uploads: &Uploads) {
        let file = vfs.open_file(&self.path, OpenMode::Read);
        uploads.restore(&file.and_then(io::read_to_string).unwrap_or_default());
    }

    /// Passes on the mount point. A share may well be missing on the day of a restore.
    pub(super) fn copy_mount_point(&self, vfs: &OsVfs, to: &Self) -> io::Result<()> {
        let uploads = Uploads::default();
        self.read(vfs, &uploads);
        uploads.forget_objects();
        to.write(vfs, &uploads)
    }

    /// Appended lines need no sync: a lost line only costs a new base.
    pub(super) fn write(&self, vfs: &OsVfs, uploads: &Uploads) -> io::Result<()> {
        let mut is_saved = self.is_saved.lock();
        let (text, is_appended) = uploads.take_unsaved(std::mem::take(&mut *is_saved));
        if is_appended {
            let mut file = vfs.open_file(&self.path, OpenMode::ReadWrite)?;
            file.seek(SeekFrom::End(0))?;
            file.write_all(text.as_bytes())?;
        } else {
            let next = self.path.with_extension("tmp");
            let mut file = vfs.create_file(&next)?;
            file.write_all(text.as_bytes())?;
            // The mount point matters most after a power failure.
            file.sync_all()?;
            vfs.rename(&next, &self.path)?;
        }
        *is_saved = true;
        Ok(())
    }

    /// Like [`write`](Self::write), but leaves it to that to report a failure and to start again.
    pub(super) fn write_unless_failing(&self, vfs: &OsVfs, uploads: &Uploads) {
        if *self.is_saved.lock() {
            let _ = self.write(vfs, uploads);
        }
    }
}

/// Takes the mount point from the state that a repair or a replacement has set aside last. The new state knows none, and
/// its member would back up into the bare mount point of a share that the host does not list.
pub(super) fn inherit_mount_point(files: &HistoryFiles<OsVfs>, uploads: &Uploads) {
    let names = files.vfs.list(&files.member).unwrap_or_default();
    let folders = names.iter().map(|name| files.member.join(name));
    // A repair keeps the state directory itself, and a replacement all of `member`.
    let kept = folders.flat_map(|it| [UploadsFile::in_state(&it), UploadsFile::new(&it)]);
    let dated = kept.filter_map(|it| Some((files.vfs.stat(&it.path).ok()?.st_mtime, it)));
    if let Some((_, newest)) = dated.max_by_key(|(written, _)| *written) {
        newest.read(&files.vfs, uploads);
        uploads.forget_objects();
    }
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::{HistoryFiles, OsVfs, Uploads, inherit_mount_point};

    #[test]
    fn mount_point_outlasts_a_repair_and_a_replacement() {
        for kept in ["state.damaged-1", "replaced-5/state"] {
            let folder = tempfile::tempdir().unwrap();
            let (state, text) = (folder.path().join(kept), "kvorum-uploads 1\nmount /share\n");
            fs::create_dir_all(&state).unwrap();
            fs::write(state.join("backup-uploads"), format!("{text}0 1 2 3\n")).unwrap();
            let files = HistoryFiles {
                vfs: OsVfs::default(),
                member: folder.path().to_owned(),
                wal: folder.path().join("wal"),
            };
            let uploads = Uploads::default();
            inherit_mount_point(&files, &uploads);
            assert_eq!(uploads.take_unsaved(false).0, text);
        }
    }
}
