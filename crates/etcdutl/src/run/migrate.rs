//! `migrate --target-version`: changes the storage version of an etcd data directory offline.
//!
//! From 3.5 to 3.7, the database format differs only in the version field. A downgrade is rejected if the WAL
//! has entries that the target release does not support.
//!
//! Source: v3.7.1 `etcdutl/etcdutl/migrate_command.go`, `server/storage/schema/schema.go`,
//! `server/storage/wal/version.go`.

use std::path::Path;

use kvorum_cli::{CommandError, ParsedArgs, go};
use kvorum_member::backend::import::BackendMetadata;
use kvorum_member::cluster::Version;
use kvorum_proto::etcdserverpb::InternalRaftRequest;
use kvorum_proto::etcdserverpb::internal_raft_request::Payload;
use kvorum_proto::raftpb::{Entry, EntryType};
use kvorum_storage::bolt::{Patch, schema};
use kvorum_storage::vfs::OsVfs;
use kvorum_storage::wal;
use prost::Message as _;

use crate::files::{self, etcd_database_path};
use crate::log::{self};

const LOG_CALLER: &str = "migrate.rs";
/// The oldest storage version that can be detected from a database file.
const OLDEST: Version = Version::v3(5);
/// The first etcd version that records its storage version in the database.
const FIRST_WITH_FIELD: Version = Version::v3(6);
const NEWEST: Version = Version::v3(7);

pub(super) fn run_migrate(line: &ParsedArgs) -> Result<(), CommandError> {
    let target = parse_target_version(&line.string_flag("target-version"))?;
    let directory = &line.path_flag("data-dir");
    let database = etcd_database_path(directory);
    if !files::has_etcd_database(directory) && files::is_kvorum_data_dir(directory) {
        // Kvorum's format has no storage version, so only the newest target is accepted, as a no-op.
        if target == NEWEST {
            log_up_to_date(target);
            return Ok(());
        }
        let text = "cannot set a storage version: this is a Kvorum data directory, which has none; `etcdutl \
            migrate --to-etcd VERSION` converts it to etcd's format";
        return Err(files::file_error(directory, &text));
    }
    files::require_exists(&database)?;
    let (file, _lock) = files::open_locked_database(&database, line)?;
    let imported =
        BackendMetadata::read(&file).map_err(|error| files::file_error(&database, &error))?;
    let current = detect_storage_version(&imported).inspect_err(|_| {
        let text = "failed to detect storage version. Please make sure you are using data dir from etcd v3.5 and older";
        log::error(LOG_CALLER, text).write();
    })?;
    if current == target {
        log_up_to_date(target);
        return Ok(());
    }
    let newest_entry = min_version_for_wal(directory)?;
    let mut patch = Patch::new();
    match plan_migration(current, target, newest_entry) {
        Ok(steps) => {
            set_storage_version(&mut patch, target);
            files::replace_with_patched_copy(&database, &file, &patch)?;
            for step in steps {
                log::info(LOG_CALLER, "updated storage version")
                    .text("new-storage-version", step)
                    .write();
            }
        }
        Err(text) if line.bool_flag("force") => {
            log::info(LOG_CALLER, "normal migrate failed, trying with force")
                .text("error", text)
                .write();
            set_storage_version(&mut patch, target);
            files::replace_with_patched_copy(&database, &file, &patch)?;
            if target < FIRST_WITH_FIELD {
                log::warn(LOG_CALLER, "forcefully cleared storage version").write();
            } else {
                log::warn(LOG_CALLER, "forcefully set storage version")
                    .text("storage-version", target.major_minor_string())
                    .write();
            }
        }
        Err(text) => return Err(CommandError::error(text)),
    }
    Ok(())
}

fn log_up_to_date(version: Version) {
    log::info(LOG_CALLER, "storage version up-to-date")
        .text("storage-version", version.major_minor_string())
        .write();
}

fn parse_target_version(text: &str) -> Result<Version, CommandError> {
    let refused = |text: String| CommandError::bad_arguments(text);
    let Some((major, minor)) = text
        .split_once('.')
        .filter(|(_, minor)| !minor.contains('.'))
    else {
        let text = go::quote(text.as_bytes());
        return Err(refused(format!(
            "wrong target version format, expected \"X.Y\", got {text}"
        )));
    };
    let number = |text: &str| {
        let number = go::parse_int(text, 10).map(|number| number as u64);
        number.map_err(|error| refused(format!("failed to parse target version: {error}")))
    };
    let version = Version {
        major: number(major)?,
        minor: number(minor)?,
        patch: 0,
    };
    if version < OLDEST {
        let short = version.major_minor_string();
        return Err(refused(format!(
            "target version \"{short}\" not supported. Minimal \"3.5\""
        )));
    }
    Ok(version)
}

fn detect_storage_version(imported: &BackendMetadata) -> Result<Version, CommandError> {
    match &imported.storage_version {
        Some(text) => text
            .parse()
            .map_err(|_| CommandError::error(format!("{text} is not in dotted-tri format"))),
        None if imported.term.0 == 0 => Err(CommandError::error("missing term information")),
        None => Ok(OLDEST),
    }
}

/// Returns the storage versions that the migration steps through.
fn plan_migration(
    current: Version,
    target: Version,
    wal_version: Option<Version>,
) -> Result<Vec<Version>, String> {
    let no_plan = |text: &str| Err(format!("cannot create migration plan: {text}"));
    if current.major != target.major {
        let text = "Changing major storage version is not supported";
        log::error(LOG_CALLER, text)
            .text("storage-version", current)
            .text("target-storage-version", target)
            .write();
        return no_plan("changing major storage version is not supported");
    }
    let unknown = [current, target].into_iter().find(|at| *at > NEWEST);
    if let Some(unknown) = unknown {
        // The error names an upgrade's first unsupported version, or a downgrade's starting version.
        let named = if current < target {
            Version::v3(NEWEST.minor.max(current.minor) + 1)
        } else {
            unknown
        };
        return no_plan(&format!("version \"{named}\" is not supported"));
    }
    let newer = wal_version.filter(|newest| target < current && target < *newest);
    if let Some(newest) = newer {
        return Err(format!(
            "cannot downgrade storage, WAL contains newer entries, as the target version ({target}) is lower than the version ({newest}) detected from WAL logs"
        ));
    }
    Ok(if current < target {
        (current.minor + 1..=target.minor)
            .map(Version::v3)
            .collect()
    } else {
        (target.minor..current.minor)
            .rev()
            .map(Version::v3)
            .collect()
    })
}

fn set_storage_version(patch: &mut Patch, target: Version) {
    let key = schema::meta::STORAGE_VERSION;
    if target < FIRST_WITH_FIELD {
        patch.remove(schema::META, key);
    } else {
        patch.put(schema::META, key, target.to_string().as_bytes());
    }
}

/// The oldest etcd version that supports every WAL entry since the last snapshot.
fn min_version_for_wal(directory: &Path) -> Result<Option<Version>, CommandError> {
    let log = directory.join("member").join("wal");
    let recovered = wal::read(&OsVfs::default(), &log)
        .map_err(|error| CommandError::error(format!("failed to read wal: {error}")))?;
    Ok(recovered
        .entries
        .iter()
        .filter_map(min_version_for_entry)
        .max())
}

/// The oldest etcd version that understands a WAL entry. Versions before 3.5 are not distinguished.
fn min_version_for_entry(entry: &Entry) -> Option<Version> {
    if entry.r#type() != EntryType::EntryNormal {
        return None;
    }
    let request = InternalRaftRequest::decode(entry.data.clone()?).ok()?;
    match request.payload? {
        Payload::DowngradeVersionTest(test) => {
            let named = test.ver.parse().ok();
            Some(named.unwrap_or(FIRST_WITH_FIELD).max(FIRST_WITH_FIELD))
        }
        _ => Some(OLDEST),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn migrate_requires_supported_major_minor_target_version() {
        let check = |text: &str, expected: Result<Version, &str>| {
            let found = parse_target_version(text).map_err(|failure| failure.text);
            let expected = expected.map_err(|text| format!("Error: {text}"));
            assert_eq!(found, expected);
        };
        check("3.6", Ok(Version::v3(6)));
        let format = "wrong target version format, expected \"X.Y\", got \"3.6.0\"";
        check("3.6.0", Err(format));
        let number =
            "failed to parse target version: strconv.ParseInt: parsing \"x\": invalid syntax";
        check("3.x", Err(number));
        check(
            "3.4",
            Err("target version \"3.4\" not supported. Minimal \"3.5\""),
        );
    }

    #[test]
    fn migration_plan_steps_through_each_minor_version() {
        let check = |from, to, entry: Option<u64>, expected: Result<&[u64], &str>| {
            let found = plan_migration(Version::v3(from), Version::v3(to), entry.map(Version::v3));
            match expected {
                Ok(steps) => {
                    assert_eq!(found, Ok(steps.iter().copied().map(Version::v3).collect()));
                }
                Err(text) => assert!(found.clone().unwrap_err().contains(text), "{found:?}"),
            }
        };
        check(5, 7, Some(6), Ok(&[6, 7]));
        check(7, 5, Some(5), Ok(&[6, 5]));
        check(7, 5, None, Ok(&[6, 5]));
        check(7, 6, Some(6), Ok(&[6]));
        check(
            7,
            5,
            Some(6),
            Err("version (3.5.0) is lower than the version (3.6.0)"),
        );
        check(5, 8, None, Err("version \"3.8.0\" is not supported"));
        check(9, 6, None, Err("version \"3.9.0\" is not supported"));
    }
}
