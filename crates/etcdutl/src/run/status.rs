//! `snapshot status`: hash, revision, key count and size of a database file.
//!
//! Source: v3.7.1 `etcdutl/snapshot/v3_snapshot.go` (`Status`).

use kvorum_cli::{CommandError, OutputFormat, ParsedArgs, input};
use kvorum_member::backend::import::{BackendImportError, BackendMetadata};
use kvorum_proto::progress::Progress;
use kvorum_storage::bolt::{BoltReadError, BoltReader, ReadAt};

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
    let status = read_snapshot_status(&files::open_database(path)?)
        .map_err(|error| files::file_error(path, &error))?;
    output::print_status(format, style, &status)?;
    // Backup scripts rely on this command to tell whether the file can be restored.
    files::verify_checksum(path)
        .map(drop)
        .map_err(|error| files::file_error(path, &error))
}

fn read_snapshot_status<S: ReadAt>(
    file: &BoltReader<S>,
) -> Result<SnapshotFileStatus, BackendImportError> {
    let imported = BackendMetadata::read(file)?;
    let (revision, keys) = kvorum_snapshot::read_keys(file)?;
    let (hash, total_pairs) = hash_and_count_all_buckets(file)?;
    Ok(SnapshotFileStatus {
        hash,
        total_pairs,
        revision,
        total_keys: keys.len(),
        total_size: file.database_bytes(),
        version: imported.storage_version.unwrap_or_default(),
    })
}

fn hash_and_count_all_buckets<S: ReadAt>(
    file: &BoltReader<S>,
) -> Result<(u32, usize), BoltReadError> {
    let (mut hash, mut count) = (0, 0);
    let mut progress = Progress::bytes("Hashing the database", 0);
    let mut buckets = file.buckets()?;
    while let Some(bucket) = buckets.next()? {
        hash = crc32c::crc32c_append(hash, bucket.name());
        let mut pairs = file.pairs(&bucket)?;
        while let Some((key, value)) = pairs.next()? {
            hash = crc32c::crc32c_append(hash, key);
            hash = crc32c::crc32c_append(hash, value);
            count += 1;
            progress.add(key.len() + value.len());
        }
    }
    Ok((hash, count))
}
