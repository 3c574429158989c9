//! `migrate --to-etcd`: converts a Kvorum data directory to etcd's format.

use kvorum_cli::failure::refuse;
use kvorum_cli::{CommandError, ParsedArgs};
use kvorum_member::cluster::{SERVER_VERSION, Version};
use kvorum_member::official;

use crate::files;
use crate::log::{self};
use crate::owner::create_as_owner_of;

/// The oldest etcd release whose data format we can write.
const OLDEST: Version = Version::v3(4);

pub(super) fn run_migrate_to_etcd(line: &ParsedArgs) -> Result<(), CommandError> {
    let text = line.string_flag("to-etcd");
    let version = text.parse().or_else(|_| format!("{text}.0").parse());
    let version: Version = version
        .map_err(|_| CommandError::bad_arguments(format!("invalid etcd version: \"{text}\"")))?;
    if !(OLDEST..=SERVER_VERSION.without_patch()).contains(&version.without_patch()) {
        let text = format!("--to-etcd version {text} not supported; use 3.4 to 3.7");
        return refuse(text);
    }
    let directory = &line.path_flag("data-dir");
    let member = directory.join("member");
    files::require_exists(&member)?;
    if !files::is_kvorum_data_dir(directory) {
        let text = match files::has_etcd_database(directory) {
            true => "already in etcd's format; --target-version changes its version",
            false => "not a Kvorum data directory",
        };
        return Err(files::file_error(directory, &text));
    }
    let log = files::wal_directory(line, "wal-dir", &member);
    if !log.exists() {
        let text = "WAL not found; pass --wal-dir if the server used one";
        return Err(files::file_error(&log, &text));
    }
    let (held, _lock) = files::lock_member_directory(&member, &log)?;
    let converted = create_as_owner_of(&member, || official::migrate_to_etcd(&held, version))
        .map_err(|error| files::io_error("act as the owner of", &member, &error))?
        .map_err(files::error_with_causes)?;
    let text = "converted the data directory to etcd's format";
    log::info("to_etcd.rs", text)
        .text("version", version.major_minor_string())
        .text("database", converted.database.display())
        .raw("revision", converted.revision)
        .text("kept", converted.kept.display())
        .write();
    if let Some(needed) = converted.version_of_peers.filter(|it| version < *it) {
        let text = "this release of etcd cannot run beside the other members; stop and convert them all before you start it";
        log::warn("to_etcd.rs", text)
            .text("cluster-version", needed.major_minor_string())
            .write();
    }
    Ok(())
}
