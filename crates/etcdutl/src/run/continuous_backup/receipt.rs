//! The receipt that keeps the Helm chart from restoring one backup twice. The server leaves its own.

use kvorum_backup_store::predecessors::{FILE_NAME, encode, note_for_source};
use kvorum_backup_store::{BackupReader, Identities};
use kvorum_cli::CommandError;
use kvorum_member::restore::RestoreId;

use super::founding::only_founder;
use super::open::open_backup;

/// The place in a backup where a restore is recorded. Its methods block.
pub struct RestoreReceipt {
    reader: BackupReader,
    name: String,
}

impl RestoreReceipt {
    /// `settings` identify the restore and its cluster.
    ///
    /// # Errors
    /// The URL is invalid.
    pub fn open(url: &[u8], settings: &[Vec<u8>]) -> Result<Self, CommandError> {
        Ok(Self {
            reader: open_backup(url, Identities::default())?,
            name: RestoreId::of(settings.iter().map(Vec::as_slice)).to_string(),
        })
    }

    /// Whether this restore has been carried out.
    ///
    /// # Errors
    /// The backup cannot be read.
    pub fn exists(&self) -> std::io::Result<bool> {
        self.reader.has_receipt(&self.name)
    }

    /// The file that tells a restored member which histories it follows: its path in the data directory, and its text.
    /// `chain` is the export's `--chain`, and `peer_url` and `token` are the member's.
    ///
    /// # Errors
    /// The backup cannot be listed, or the export might have a drill's data.
    pub fn predecessors(
        &self,
        chain: &str,
        peer_url: &str,
        token: &str,
    ) -> std::io::Result<(String, String)> {
        let catalog = self.reader.list()?;
        if chain.is_empty() {
            let checked = only_founder(peer_url, token).check_no_drill_has_followed(&catalog);
            checked.map_err(|problem| {
                std::io::Error::other(format!("{problem}; name one in restore.chain"))
            })?;
        }
        let note = note_for_source(&catalog, chain);
        Ok((format!("member/state/{FILE_NAME}"), encode(&note)))
    }

    /// Records the restore.
    ///
    /// # Errors
    /// The backup cannot be written.
    pub fn leave(&self) -> std::io::Result<()> {
        self.reader.leave_receipt(&self.name)
    }
}
