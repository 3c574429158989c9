//! The empty files by which one process tells the next that it has had `--force-new-cluster`, or was removed.
//!
//! A separate WAL directory gets each marker too. A young member's WAL is all that it needs to start, so emptying only the
//! data directory must not make it forget.

use std::io;
use std::path::PathBuf;

use kvorum_storage::vfs::Vfs;

use crate::history::HistoryFiles;
use crate::small_file;

/// Marks a data directory whose member was found running elsewhere, or has acknowledged more than it holds.
pub const COPY_MARKER: &str = "is-a-copy";
pub(crate) const FORCE_MARKER: &str = "forced";
pub(crate) const REMOVAL_MARKER: &str = "removed";

#[derive(Clone, Copy, Debug)]
pub(crate) enum StartMarker {
    /// It is outside `member/state`, so that it outlasts a repair and a replacement.
    Forced,
    /// It is set aside with the data.
    Removed,
}

impl StartMarker {
    pub(crate) fn exists<V: Vfs>(self, files: &HistoryFiles<V>) -> io::Result<bool> {
        let mut places = self.places(files);
        places.try_fold(false, |is_found, (directory, name)| {
            Ok(is_found || files.vfs.exists(&directory.join(name))?)
        })
    }

    pub(crate) fn create<V: Vfs>(self, files: &HistoryFiles<V>) -> io::Result<()> {
        let mut places = self.places(files);
        places.try_for_each(|(directory, name)| {
            small_file::create_empty(&files.vfs, &directory, name)
        })
    }

    pub(crate) fn remove<V: Vfs>(self, files: &HistoryFiles<V>) -> io::Result<()> {
        for (directory, name) in self.places(files) {
            if files.vfs.exists(&directory.join(name))? {
                files.vfs.remove(&directory.join(name))?;
                files.vfs.sync_directory(&directory)?;
            }
        }
        Ok(())
    }

    fn places<V: Vfs>(
        self,
        files: &HistoryFiles<V>,
    ) -> impl Iterator<Item = (PathBuf, &'static str)> + use<V> {
        let (directory, name) = match self {
            Self::Forced => (files.member.clone(), FORCE_MARKER),
            Self::Removed => (files.state_directory().path().to_owned(), REMOVAL_MARKER),
        };
        let wal = files.has_separate_wal().then(|| files.wal.clone());
        std::iter::once(directory)
            .chain(wal)
            .map(move |it| (it, name))
    }
}
