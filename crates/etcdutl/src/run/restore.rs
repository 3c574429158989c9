//! `snapshot restore`: creates the data directory for a member of a new cluster from a snapshot.
//!
//! Source: v3.7.1 `etcdutl/etcdutl/snapshot_command.go`, `etcdutl/snapshot/v3_snapshot.go`.

use std::collections::BTreeMap;
use std::fs::{File, TryLockError};
use std::path::Path;

use kvorum_cli::failure::refuse;
use kvorum_cli::{CommandError, ParsedArgs, go, input};
use kvorum_member::cluster::ClusterMember;
use kvorum_member::cluster::identity::{cluster_id, initial_member_id};
use kvorum_member::official::{self, RestoreClusterConfig, RestorePaths};
use kvorum_snapshot::CheckError;
use kvorum_storage::vfs::OsVfs;

use crate::files;
use crate::log::{self};
use crate::members::{self, PeerUrlsByName};

const LOG_CALLER: &str = "restore.rs";
/// Size of a snapshot's trailing checksum.
const SHA256_BYTES: u64 = 32;

/// Runs `snapshot restore` with the flags in [`RESTORE_FLAGS`](crate::RESTORE_FLAGS).
///
/// # Errors
/// A flag or the snapshot is invalid, or the data directory cannot be created.
pub fn run_snapshot_restore(line: &ParsedArgs) -> Result<(), CommandError> {
    let [path] = &line.exact_arguments("snapshot restore requires exactly one argument")?;
    let bump = line.uint_flag("bump-revision");
    if (bump > 0) != line.bool_flag("mark-compacted") {
        let text = "--mark-compacted required if --revision-bump > 0";
        return refuse(text);
    }
    let name = line.string_flag("name");
    let own_urls = members::parse_peer_urls(&line.string_flag("initial-advertise-peer-urls"))
        .map_err(CommandError::error)?;
    let cluster = members::parse_initial_cluster(&line.string_flag("initial-cluster"))
        .map_err(CommandError::error)?;
    members::validate_initial_cluster(&name, &cluster, &own_urls).map_err(CommandError::error)?;
    let token = line.string_flag("initial-cluster-token");
    let founding = restored_cluster_config(&name, &cluster, &token, bump)?;

    let data = line.optional_path_flag("data-dir");
    let data = data.unwrap_or_else(|| format!("{name}.etcd").into());
    let log = files::wal_directory(line, "wal-dir", &data.join("member"));
    let has_wal_dir = line.optional_path_flag("wal-dir").is_some();
    let (data, path) = (data.as_path(), input::bytes_to_path(path));
    let vfs = OsVfs::default();
    if !official::is_empty_for_restore(&vfs, data).unwrap_or(false) {
        let text = format!(
            "data-dir \"{}\" not empty or could not be read",
            input::display_path(data)
        );
        return Err(CommandError::error(text));
    }
    if has_wal_dir && log.exists() {
        let text = format!("wal-dir \"{}\" exists", input::display_path(&log));
        return Err(CommandError::error(text));
    }
    log_with_restore_paths("restoring snapshot", path, &log, data, line);
    // Prefix `./`, because a bare WAL directory name has no parent directory to sync.
    let wal_path = Path::new(".").join(&log);
    let site = RestorePaths {
        data,
        log: has_wal_dir.then_some(wal_path.as_path()),
    };
    check_snapshot_length(path)?;
    let missing = Vec::from_iter(log.ancestors().filter(|it| !it.exists()));
    make_directory(data)?;
    // A second restore would take the files of this one for leftovers. Some network file systems lock no directories.
    let lock = File::open(data).map_err(|error| files::io_error("open", data, &error))?;
    if matches!(lock.try_lock(), Err(TryLockError::WouldBlock)) {
        return Err(files::file_error(data, &"another restore is writing to it"));
    }
    let skips_hash = line.bool_flag("skip-hash-check");
    verify_and_restore(path, &founding, site, skips_hash).inspect_err(|_| {
        // A member that is started anyway must not found an empty cluster. etcd leaves its copy of the bad file.
        let _ = make_directory(&data.join(official::UNFINISHED_RESTORE));
        // This removes only empty directories.
        missing.iter().for_each(|it| _ = std::fs::remove_dir(it));
    })?;
    // A start script would take the restored member for empty before the server can write the marker.
    if wants_marker() {
        official::set_marker(&vfs, &data.join("member"), true).map_err(files::error_with_causes)?;
    }
    log_added_members(&founding.members);
    log_with_restore_paths("restored snapshot", path, &log, data, line);
    Ok(())
}

/// Hashes the snapshot while another thread converts it. A wrong checksum is reported before any error that it causes.
fn verify_and_restore(
    path: &Path,
    founding: &RestoreClusterConfig,
    site: RestorePaths<'_>,
    skips_hash: bool,
) -> Result<(), CommandError> {
    let vfs = &OsVfs::default();
    let version = kvorum_snapshot::FileVersion::of(vfs, path);
    std::thread::scope(|scope| {
        // An early return drops the sender, and the writer then discards its files.
        let (approve, approval) = std::sync::mpsc::channel::<()>();
        let writer = scope.spawn(move || {
            let source = (path, files::open_database(path)?);
            if let Some(parent) = site.log.and_then(Path::parent) {
                make_directory(parent)?;
            }
            let mut unchanged = Ok(());
            let is_intact = || {
                let is_approved = approval.recv().is_ok();
                unchanged = version.check_unchanged(vfs, path);
                is_approved && unchanged.is_ok()
            };
            official::restore_member_if(vfs, source, founding, site, is_intact)
                .map_err(files::error_with_causes)?;
            unchanged.map_err(|error| files::file_error(path, &error))
        });
        if !skips_hash {
            verify_snapshot_checksum(path)?;
        }
        let reader = files::open_database(path)?;
        let message = "Trimming membership information from the backend...";
        log::info(LOG_CALLER, message).write();
        if founding.bump_revision > 0 {
            let newest = kvorum_snapshot::newest_revision(&reader);
            let newest = newest.map_err(|error| files::file_error(path, &error))?;
            log_revision_bump(newest, founding.bump_revision);
        }
        // A writer that has failed no longer listens.
        let _ = approve.send(());
        writer
            .join()
            .unwrap_or_else(|panic| std::panic::resume_unwind(panic))
    })
}

fn wants_marker() -> bool {
    let value = kvorum_proto::comment::read_variable("ETCD_KVORUM_DB_MARKER").unwrap_or_default();
    kvorum_go::parse_bool(value.as_encoded_bytes()) == Ok(true)
}

fn log_with_restore_paths(message: &str, path: &Path, log: &Path, data: &Path, line: &ParsedArgs) {
    let map_size = line.uint_flag("initial-memory-map-size");
    log::info(LOG_CALLER, message)
        .text("path", path.display())
        .text("wal-dir", log.display())
        .text("data-dir", data.display())
        .text("snap-dir", data.join("member/snap").display())
        .raw("initial-memory-map-size", map_size)
        .write();
}

fn log_revision_bump(newest: i64, bump: i64) {
    let raised = newest.saturating_add(bump);
    log::info(LOG_CALLER, "bumping latest revision")
        .raw("latest-revision", newest)
        .raw("bump-amount", bump)
        .raw("new-latest-revision", raised)
        .write();
    log::info(LOG_CALLER, "marking revision compacted")
        .raw("revision", raised)
        .write();
}

/// Logs an `added member` line per member. Scripts wait for these lines.
fn log_added_members(members: &[ClusterMember]) {
    let cluster = cluster_id(members.iter().map(ClusterMember::id));
    let mut members: Vec<&ClusterMember> = members.iter().collect();
    members.sort_by_key(|member| member.id());
    for member in members {
        let urls = Vec::from_iter(member.peer_urls.iter().map(|it| go::json_string(it)));
        log::info(LOG_CALLER, "added member")
            .text("cluster-id", cluster)
            // There is no local member, because the cluster is not running yet.
            .text("local-member-id", "0")
            .text("added-peer-id", member.id())
            .raw("added-peer-peer-urls", format!("[{}]", urls.join(", ")))
            .raw("added-peer-is-learner", false)
            .write();
    }
}

fn restored_cluster_config(
    name: &str,
    cluster: &PeerUrlsByName,
    token: &str,
    bump: u64,
) -> Result<RestoreClusterConfig, CommandError> {
    let mut members = BTreeMap::new();
    for (name, urls) in cluster {
        let id = initial_member_id(urls, token);
        let member = ClusterMember::new(id, urls.clone(), false).with_name(name);
        members.insert(name.as_str(), member);
    }
    let this = members.get(name).map(ClusterMember::id);
    let bump = i64::try_from(bump);
    Ok(RestoreClusterConfig {
        local_id: this
            .ok_or_else(|| CommandError::error(members::name_not_listed_message(name)))?,
        members: members.into_values().collect(),
        bump_revision: bump.map_err(|_| CommandError::error("--bump-revision is too large"))?,
    })
}

fn check_snapshot_length(path: &Path) -> Result<(), CommandError> {
    let metadata = File::open(path).and_then(|file| file.metadata());
    let metadata = metadata.map_err(|error| files::io_error("open", path, &error))?;
    if metadata.len() < SHA256_BYTES {
        let text = format!("seek {}: invalid argument", input::display_path(path));
        return Err(CommandError::error(text));
    }
    Ok(())
}

/// The errors are etcd's, unless they would send the user to `--skip-hash-check` in vain.
fn verify_snapshot_checksum(path: &Path) -> Result<(), CommandError> {
    let shown = |bytes: [u8; 32]| bytes.map(|it| it.to_string()).join(" ");
    match files::verify_checksum(path) {
        Ok(checksum) if checksum.is_appended => Ok(()),
        // A file that was cut short has lost its hash too.
        Ok(_) => files::open_database(path).and(Err(CommandError::error(
            "snapshot missing hash but --skip-hash-check=false",
        ))),
        Err(CheckError::Mismatch { expected, found }) => {
            let (expected, found) = (shown(expected), shown(found));
            let text = format!("expected sha256 [{expected}], got [{found}]");
            Err(CommandError::error(text))
        }
        Err(CheckError::Read(error)) => Err(files::io_error("read", path, &error)),
        Err(packed) => Err(files::file_error(path, &packed)),
    }
}

fn make_directory(directory: &Path) -> Result<(), CommandError> {
    files::create_directories(directory)
        .map_err(|error| files::io_error("mkdir", directory, &error))
}

#[cfg(test)]
mod tests {
    use std::fs::File;
    use std::sync::Mutex;
    use std::time::Duration;

    use kvorum_member::apply::{Apply, LocalIdentity};
    use kvorum_proto::ids::{MemberId, RequestId};

    use super::{ClusterMember, RestoreClusterConfig, RestorePaths, verify_and_restore};

    #[test]
    fn converted_snapshot_is_committed_only_if_the_checksum_vouches_for_it() {
        static OVERWRITTEN: Mutex<Option<File>> = Mutex::new(None);
        kvorum_proto::progress::observe(|progress| {
            if progress.step == "Importing the database"
                && let Some(file) = &*OVERWRITTEN.lock().unwrap()
            {
                let later = file.metadata().unwrap().modified().unwrap() + Duration::from_secs(1);
                file.set_modified(later).unwrap();
            }
        });
        let member = MemberId(1);
        let state = Apply::new(LocalIdentity {
            member,
            first_request: RequestId(1),
        });
        let founding = RestoreClusterConfig {
            members: vec![ClusterMember::new(
                member,
                vec!["http://m:1".to_owned()],
                false,
            )],
            local_id: member,
            bump_revision: 0,
        };
        for (is_damaged, is_overwritten, expected) in [
            (false, false, None),
            (true, false, Some("expected sha256")),
            (false, true, Some("changed while it was read")),
        ] {
            let folder = tempfile::tempdir().unwrap();
            let [path, data] = ["saved", "data"].map(|it| folder.path().join(it));
            let mut content = Vec::<u8>::new();
            kvorum_snapshot::write(&state, &mut content).unwrap();
            *content.last_mut().unwrap() ^= u8::from(is_damaged);
            std::fs::write(&path, content).unwrap();
            *OVERWRITTEN.lock().unwrap() = is_overwritten.then(|| File::open(&path).unwrap());
            std::fs::create_dir(&data).unwrap();
            let site = RestorePaths {
                data: &data,
                log: None,
            };
            let error = verify_and_restore(&path, &founding, site, false).err();
            assert_eq!(
                error.map(|it| expected.is_some_and(|text| it.text.contains(text))),
                expected.map(|_| true)
            );
            assert_eq!(data.join("member").exists(), expected.is_none());
            assert!(!data.join("member.new").exists());
        }
    }
}
