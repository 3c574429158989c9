//! The file `member/state/backup`. Whatever replaces the state directory thereby starts a new chain.

use std::fs::{self, OpenOptions};
use std::io::{self, Write as _};
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::PathBuf;
use std::time::Duration;

use kvorum_backup::{Bookmark, ChainId};
use kvorum_backup_store::Recipients;
use kvorum_config::Config;

pub(super) struct BookmarkFile {
    path: PathBuf,
    /// The URL and the recipients. With new keys a new chain starts, so that one key opens a whole chain.
    settings: String,
    is_new_cluster: bool,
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
            is_new_cluster: config.force_new_cluster,
        }
    }

    pub(super) fn read(&self) -> Option<Bookmark> {
        let text = fs::read_to_string(&self.path)
            .ok()
            .filter(|_| !self.is_new_cluster)?;
        let (chain, millis) = text
            .strip_suffix(&self.settings)?
            .trim_end()
            .split_once('\n')?;
        Some(Bookmark {
            chain: ChainId::parse(chain)?,
            shipped_for: Duration::from_millis(millis.parse().ok()?),
        })
    }

    /// Needs no sync: a lost, torn or outdated bookmark at worst starts a new chain.
    pub(super) fn write(&self, Bookmark { chain, shipped_for }: Bookmark) -> io::Result<()> {
        let text = format!(
            "{}\n{}\n{}",
            chain.folder(),
            shipped_for.as_millis(),
            self.settings
        );
        let file = OpenOptions::new()
            .write(true)
            .create(true)
            .truncate(true)
            .mode(0o600)
            .open(&self.path);
        file?.write_all(text.as_bytes())
    }
}
