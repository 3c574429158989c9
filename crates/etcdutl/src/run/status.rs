//! `snapshot status`: hash, revision, key count and size of a database file.
//!
//! Source: v3.7.1 `etcdutl/snapshot/v3_snapshot.go` (`Status`).

use kvorum_cli::{CommandError, OutputFormat, ParsedArgs, input};
use kvorum_member::backend::import::{BackendImportError, BackendMetadata, KeyBucketReader};
use kvorum_mvcc::{BufferedCrc, KeyMap};
use kvorum_snapshot::CheckError;
use kvorum_storage::bolt::{BoltReader, ReadAt, schema};

use crate::files;
use crate::output::{self, SnapshotFileStatus, ToolStyle};

pub(super) fn run_snapshot_status(line: &ParsedArgs) -> Result<(), CommandError> {
    read_and_print_status(line, ToolStyle::Etcdutl)
}

/// Runs `snapshot status` with the output of etcdctl 3.4 and 3.5, in the format that `--write-out` names.
///
/// # Errors
/// The arguments are invalid, or the file is unreadable or damaged.
pub fn run_etcdctl_snapshot_status(line: &ParsedArgs) -> Result<(), CommandError> {
    read_and_print_status(line, ToolStyle::Etcdctl35)
}

fn read_and_print_status(line: &ParsedArgs, style: ToolStyle) -> Result<(), CommandError> {
    let [path] = &line.exact_arguments("snapshot status requires exactly one argument")?;
    let path = input::bytes_to_path(path);
    files::require_exists(path)?;
    let format = OutputFormat::from_flag(line)?;
    let file = files::open_database(path)?;
    let (checked, status) =
        kvorum_snapshot::verify_while_reading(path, || read_snapshot_status(&file));
    let status = status.map_err(|error| files::file_error(path, &error))?;
    output::print_status(format, style, &status)?;
    // Backup scripts rely on this command to tell whether the file can be restored.
    match checked {
        // All pages were readable, and etcd's tool ignores what follows them too.
        Ok(()) | Err(CheckError::Length) => Ok(()),
        Err(error) => Err(files::file_error(path, &error)),
    }
}

/// Reads each bucket once.
fn read_snapshot_status<S: ReadAt>(
    file: &BoltReader<S>,
) -> Result<SnapshotFileStatus, BackendImportError> {
    let imported = BackendMetadata::read(file)?;
    let (mut hash, mut total_pairs) = (BufferedCrc::after(0), 0);
    let (mut keys, mut revision) = (KeyMap::default(), 0);
    let mut buckets = file.buckets()?;
    while let Some(bucket) = buckets.next()? {
        hash.append(bucket.name());
        let mut add_pair = |key: &[u8], value: &[u8]| {
            hash.append(key);
            hash.append(value);
            total_pairs += 1;
        };
        if bucket.name() == schema::KEY {
            let mut changes = KeyBucketReader::new(file, "Reading the keys")?;
            while let Some(change) = changes.next()? {
                add_pair(change.stored_revision, change.stored);
                keys.set(change.pair.key, (!change.is_tombstone).then_some(()));
            }
            revision = changes.last_revision();
        } else {
            let mut pairs = file.pairs(&bucket)?;
            while let Some((key, value)) = pairs.next()? {
                add_pair(key, value);
            }
        }
    }
    Ok(SnapshotFileStatus {
        hash: hash.value(),
        total_pairs,
        revision,
        total_keys: keys.len(),
        total_size: file.database_bytes(),
        version: imported.storage_version.unwrap_or_default(),
    })
}
