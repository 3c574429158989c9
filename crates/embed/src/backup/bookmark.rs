//! The file `member/state/backup`. Whatever replaces the state directory thereby starts a new chain.

use std::fs::{self, OpenOptions};
use std::io::{self, Write as _};
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::PathBuf;

use kvorum_backup::Bookmark;
use kvorum_backup_store::Recipients;
use kvorum_config::Config;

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

    pub(super) fn read(&self) -> Option<Bookmark> {
        let text = fs::read_to_string(&self.path).ok()?;
        Bookmark::parse(text.strip_suffix(&self.settings)?)
    }

    /// Needs no sync: a lost or outdated bookmark at worst starts a new chain.
    pub(super) fn write(&self, bookmark: &Bookmark) -> io::Result<()> {
        let next = self.path.with_extension("tmp");
        let mut options = OpenOptions::new();
        let mut file = options
            .write(true)
            .create(true)
            .truncate(true)
            .mode(0o600)
            .open(&next)?;
        file.write_all(format!("{bookmark}{}", self.settings).as_bytes())?;
        fs::rename(next, &self.path)
    }
}
