//! Opens the backup at a URL.

use std::io;
use std::path::Path;

use kvorum_backup::Catalog;
use kvorum_backup_store::{BackupReader, Bucket, Identities, Location, describe_key_path};
use kvorum_cli::{CommandError, ParsedArgs, input, print_stderr};
use kvorum_net::files::{KEY_FILE_BYTES_MAX, read_key_file};

use crate::files;

/// Returns a reader, and the chains, of which there is at least one.
pub(crate) fn open_and_list(
    url: &[u8],
    identities: Identities,
) -> Result<(BackupReader, Catalog), CommandError> {
    let (reader, url) = (open_backup(url, identities)?, input::display_bytes(url));
    let catalog = reader
        .list()
        .map_err(|error| CommandError::error(format!("cannot list {url}: {error}")))?;
    if catalog.is_empty() {
        let text =
            format!("there is no backup at {url}; use the URL of the members' --kvorum-backup-url");
        return Err(CommandError::error(text));
    }
    Ok((reader, catalog))
}

pub(super) fn open_backup(
    url: &[u8],
    identities: Identities,
) -> Result<BackupReader, CommandError> {
    let url = input::require_utf8("the backup's URL", url)?;
    let invalid = |error| CommandError::bad_arguments(format!("invalid backup URL: {error}"));
    let mut location = match url.contains("://") {
        true => url.parse().map_err(invalid)?,
        false => Location::Folder(url.as_str().into()),
    };
    if let Location::Folder(path) = &mut location {
        *path = path
            .canonicalize()
            .map_err(|error| files::io_error("open", path, &error))?;
    }
    let failed = |error| CommandError::error(format!("cannot list {url}: {error}"));
    let bucket = Bucket::new(&location).map_err(failed)?;
    for problem in bucket.warnings() {
        print_stderr(&format!("Warning: {problem}."));
    }
    BackupReader::new(bucket, identities).map_err(failed)
}

/// Reads the files in `--identity`.
pub(crate) fn read_identities(line: &ParsedArgs) -> Result<Identities, CommandError> {
    let mut identities = Identities::default();
    for path in line.path_flags("identity") {
        let read = match path.as_os_str() == "-" {
            true => kvorum_go::read_limited(io::stdin(), KEY_FILE_BYTES_MAX),
            false => read_key_file(&path),
        };
        read.and_then(|content| identities.add(&content))
            .map_err(|error| {
                files::io_error(
                    "read --identity",
                    Path::new(&describe_key_path(&path)),
                    &error,
                )
            })?;
    }
    Ok(identities)
}
