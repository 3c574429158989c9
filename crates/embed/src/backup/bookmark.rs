//! The file `member/state/backup`. Whatever replaces the state directory thereby starts a new chain.

use std::io::{self, Write as _};
use std::path::PathBuf;

use kvorum_backup::Bookmark;
use kvorum_backup_store::Recipients;
use kvorum_config::Config;
use kvorum_storage::vfs::{OpenMode, OsVfs, Vfs as _};

pub(super) struct BookmarkFile {
    path: PathBuf,
    /// The URL and the recipients. With new keys a new chain starts, so that one key opens a whole chain.
    settings: String,
}

impl BookmarkFile {
    pub(super) fn new(config: &Config, recipients: &Recipients) -> Self {
        Self {
            path: config.member_directory().join("state/backup"),
            settings: format!(
                "{}\n{}\n",
                config.kvorum_backup_url,
                recipients.texts().join(" ")
            ),
        }
    }

    pub(super) fn exists(&self, vfs: &OsVfs) -> bool {
        vfs.exists(&self.path).unwrap_or(true)
    }

    pub(super) fn read(&self, vfs: &OsVfs) -> Option<Bookmark> {
        let text = io::read_to_string(vfs.open_file(&self.path, OpenMode::Read).ok()?).ok()?;
        Bookmark::parse(text.strip_suffix(&self.settings)?)
    }

    /// Needs no sync: a lost or outdated bookmark at worst starts a new chain.
    pub(super) fn write(&self, vfs: &OsVfs, bookmark: &Bookmark) -> io::Result<()> {
        let next = self.path.with_extension("tmp");
        let mut file = vfs.create_file(&next)?;
        file.write_all(format!("{bookmark}{}", self.settings).as_bytes())?;
        vfs.rename(&next, &self.path)
    }
}
