//! Stands in for `backup` in a build without that feature.

use std::io;

use kvorum_config::Config;
use kvorum_member::start::NewMember;
use kvorum_runtime::bootstrap::BootstrappedMember;
use kvorum_runtime::{EntrySink, MemberHandle};

/// There are never any.
pub enum BackupSettings {}

impl BackupSettings {
    /// Returns `None`.
    ///
    /// # Errors
    /// The flags ask for a backup.
    pub fn from_config(config: &Config) -> anyhow::Result<Option<Self>> {
        anyhow::ensure!(
            config.kvorum_backup_url.is_empty(),
            "--kvorum-backup-url needs the feature `backup` of kvorum-embed"
        );
        Ok(None)
    }
}

pub(crate) fn find_earlier_chain(_: &Config, _: &NewMember) -> Option<String> {
    None
}

pub(crate) struct Backup(BackupSettings);

impl Backup {
    pub(crate) fn new(settings: BackupSettings, _: &BootstrappedMember) -> Self {
        Self(settings)
    }

    pub(crate) fn entry_sink(&self) -> EntrySink {
        match self.0 {}
    }

    pub(crate) fn start(self, _: &MemberHandle) -> io::Result<Self> {
        match self.0 {}
    }
}

pub(crate) mod predecessors {
    #[expect(
        clippy::unnecessary_wraps,
        reason = "it has the signature of the real one"
    )]
    pub(crate) fn note_restore<T>(_: &T, _: bool) -> std::io::Result<()> {
        Ok(())
    }
}
