//! Keeps one set of restore values from being used twice.
//!
//! Tools may create the bootstrap Job again after all volumes are lost, and the values would then bring back an old
//! state. So a restored member starts only once the backup has a receipt for them. A file beside the data directory
//! says that the receipt is still due, so that neither a failed write nor a killed container skips it.

use std::fs::{self, File};
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};

use kvorum_cli::{CommandError, ParsedArgs, input};
use kvorum_etcdutl::RestoreReceipt;

/// Refuses values that have been used before, and notes that their receipt is due.
pub(super) async fn begin_restore(line: &ParsedArgs) -> Result<(), CommandError> {
    if !needs_receipt(line) {
        return Ok(());
    }
    let exists = with_receipt(line, RestoreReceipt::exists).await?;
    if exists.map_err(|error| file_error("read", Path::new("the backup"), &error))? {
        return Err(CommandError::error(
            "these restore values have been used before, and would bring back an old state; if the volumes are \
             lost for good, set restore.attempt to any new text",
        ));
    }
    let note = note_path(line);
    let created = File::create(&note)
        .and_then(|file| file.sync_all())
        .and_then(|()| File::open(note.with_file_name("."))?.sync_all());
    created.map_err(|error| file_error("create", &note, &error))
}

/// Succeeds if the member, whose data is in place, may start.
pub(super) async fn leave_if_due(line: &ParsedArgs) -> Result<(), CommandError> {
    let note = note_path(line);
    let is_due = note.try_exists();
    if !is_due.map_err(|error| file_error("read", &note, &error))? {
        return Ok(());
    }
    if needs_receipt(line) {
        let left = with_receipt(line, RestoreReceipt::leave).await?;
        left.map_err(|error| {
            CommandError::error(format!(
                "the data is restored, but the backup takes no receipt, so these values could bring it back later \
                 ({error}); allow writing there, or remove the restore values and delete the pods"
            ))
        })?;
    }
    forget_restore(line)
}

/// Removes the note that a receipt is due, which a failed restore leaves behind too.
pub(super) fn forget_restore(line: &ParsedArgs) -> Result<(), CommandError> {
    let note = note_path(line);
    match fs::remove_file(&note) {
        Err(error) if error.kind() != ErrorKind::NotFound => {
            Err(file_error("remove", &note, &error))
        }
        _ => Ok(()),
    }
}

/// Runs an action that blocks, on the receipt for this pod's restore values.
pub(super) async fn with_receipt<T: Send + 'static>(
    line: &ParsedArgs,
    action: impl FnOnce(&RestoreReceipt) -> T + Send + 'static,
) -> Result<T, CommandError> {
    let own =
        ["initial-advertise-peer-urls", "attempt"].map(|flag| line.string_flag(flag).into_bytes());
    let settings = [&line.arguments[..], &own].concat();
    let run = move || RestoreReceipt::open(&settings[0], &settings).map(|receipt| action(&receipt));
    tokio::task::spawn_blocking(run)
        .await
        .map_err(|error| CommandError::error(error.to_string()))?
}

pub(super) fn file_error(verb: &str, path: &Path, error: &io::Error) -> CommandError {
    CommandError::error(format!(
        "cannot {verb} {}: {error}",
        input::display_path(path)
    ))
}

fn needs_receipt(line: &ParsedArgs) -> bool {
    !line.arguments.is_empty() && !line.bool_flag("repeatable")
}

fn note_path(line: &ParsedArgs) -> PathBuf {
    line.path_flag("data-dir").with_extension("receipt-due")
}
