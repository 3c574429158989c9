//! `snapshot restore`: creates the data directory for a member of a new cluster from a snapshot.
//!
//! Source: v3.7.1 `etcdutl/etcdutl/snapshot_command.go`, `etcdutl/snapshot/v3_snapshot.go`.

use std::collections::BTreeMap;
use std::fs::{DirBuilder, File};
use std::io::Read as _;
use std::os::unix::fs::DirBuilderExt as _;
use std::path::Path;

use kvorum_cli::progress::{ProgressBar, ProgressUnit};
use kvorum_cli::{CommandError, ParsedArgs, input};
use kvorum_member::backend::import::{BackendImportError, KeyBucketReader};
use kvorum_member::cluster::ClusterMember;
use kvorum_member::cluster::identity::{cluster_id, initial_member_id};
use kvorum_member::official::{self, RestoreClusterConfig, RestorePaths};
use kvorum_storage::bolt::{BoltReader, ReadAt};
use kvorum_storage::vfs::{DIRECTORY_MODE, OsVfs};
use sha2::{Digest as _, Sha256};

use crate::files;
use crate::log::{self, LogFieldValue};
use crate::members::{self, PeerUrlsByName};
use crate::progress::show_growth;

const LOG_CALLER: &str = "restore.rs";
/// Size of a snapshot's trailing checksum.
const SHA256_BYTES: u64 = 32;
/// Database sizes are multiples of this, so a snapshot's length shows whether a checksum is appended.
const SECTOR_BYTES: u64 = 512;
const READ_BUFFER_BYTES: usize = 1 << 20;

pub(super) fn run_restore(line: &ParsedArgs) -> Result<(), CommandError> {
    let [path] = line.arguments.as_slice() else {
        let text = "snapshot restore requires exactly one argument";
        return Err(CommandError::bad_arguments(text));
    };
    let bump = line.uint_flag("bump-revision");
    if (bump > 0) != line.bool_flag("mark-compacted") {
        let text = "--mark-compacted required if --revision-bump > 0";
        return Err(CommandError::bad_arguments(text));
    }
    let name = line.string_flag("name");
    let own_urls = members::parse_peer_urls(&line.string_flag("initial-advertise-peer-urls"))
        .map_err(CommandError::error)?;
    let cluster = members::parse_initial_cluster(&line.string_flag("initial-cluster"))
        .map_err(CommandError::error)?;
    members::validate_initial_cluster(&name, &cluster, &own_urls).map_err(CommandError::error)?;
    let founding = restored_cluster_config(
        &name,
        &cluster,
        &line.string_flag("initial-cluster-token"),
        bump,
    )?;

    let mut data = line.path_flag("data-dir");
    if data.as_os_str().is_empty() {
        data = format!("{name}.etcd").into();
    }
    let mut log = line.path_flag("wal-dir");
    let has_wal_dir = !log.as_os_str().is_empty();
    if !has_wal_dir {
        log = data.join("member").join("wal");
    }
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
    verify_snapshot_checksum(path, line.bool_flag("skip-hash-check"))?;
    let reader = files::open_database(path)?;
    make_directory(data)?;
    // Prefix `./`, because a bare WAL directory name has no parent directory to sync.
    let wal_path = Path::new(".").join(&log);
    let site = RestorePaths {
        data,
        log: has_wal_dir.then_some(wal_path.as_path()),
    };
    if let Some(parent) = site.log.and_then(Path::parent) {
        make_directory(parent)?;
    }
    let message = "Trimming membership information from the backend...";
    log::info(LOG_CALLER, message, &[]);
    if founding.bump_revision > 0 {
        let newest = newest_revision(&reader).map_err(|error| files::file_error(path, &error))?;
        log_revision_bump(newest, founding.bump_revision);
    }
    let restore = || official::restore_member(&vfs, path, reader, &founding, site);
    show_growth("Writing the data directory", data, restore)
        .map_err(|error| files::error_with_causes(&error))?;
    log_added_members(&founding.members);
    log_with_restore_paths("restored snapshot", path, &log, data, line);
    Ok(())
}

fn log_with_restore_paths(message: &str, path: &Path, log: &Path, data: &Path, line: &ParsedArgs) {
    let shown = |path: &Path| path.display().to_string();
    let (path, log, state) = (shown(path), shown(log), shown(&data.join("member/snap")));
    let data = shown(data);
    let fields = [
        ("path", LogFieldValue::Text(&path)),
        ("wal-dir", LogFieldValue::Text(&log)),
        ("data-dir", LogFieldValue::Text(&data)),
        ("snap-dir", LogFieldValue::Text(&state)),
        (
            "initial-memory-map-size",
            LogFieldValue::Number(line.uint_flag("initial-memory-map-size")),
        ),
    ];
    log::info(LOG_CALLER, message, &fields);
}

/// Store revision of the last change; 0 without one.
fn newest_revision<S: ReadAt>(file: &BoltReader<S>) -> Result<i64, BackendImportError> {
    let mut changes = KeyBucketReader::new(file)?;
    let (mut newest, mut count) = (0, 0);
    let mut bar = ProgressBar::start(
        "Finding the newest revision",
        ProgressUnit::Items("records"),
        0,
    );
    while let Some(change) = changes.next()? {
        newest = change.revision.main;
        count += 1;
        bar.set_position(count);
    }
    Ok(newest)
}

fn log_revision_bump(newest: i64, bump: i64) {
    let raised = newest.saturating_add(bump);
    let fields = [
        ("latest-revision", LogFieldValue::Signed(newest)),
        ("bump-amount", LogFieldValue::Signed(bump)),
        ("new-latest-revision", LogFieldValue::Signed(raised)),
    ];
    log::info(LOG_CALLER, "bumping latest revision", &fields);
    let fields = [("revision", LogFieldValue::Signed(raised))];
    log::info(LOG_CALLER, "marking revision compacted", &fields);
}

/// Logs an `added member` line per member. Scripts wait for these lines.
fn log_added_members(members: &[ClusterMember]) {
    let cluster = format!("{:x}", cluster_id(members.iter().map(ClusterMember::id)).0);
    let mut members: Vec<&ClusterMember> = members.iter().collect();
    members.sort_by_key(|member| member.id());
    for member in members {
        let id = format!("{:x}", member.id().0);
        let fields = [
            ("cluster-id", LogFieldValue::Text(&cluster)),
            // There is no local member, because the cluster is not running yet.
            ("local-member-id", LogFieldValue::Text("0")),
            ("added-peer-id", LogFieldValue::Text(&id)),
            (
                "added-peer-peer-urls",
                LogFieldValue::Texts(&member.peer_urls),
            ),
            ("added-peer-is-learner", LogFieldValue::Flag(false)),
        ];
        log::info(LOG_CALLER, "added member", &fields);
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
        let mut member = ClusterMember::new(id, urls.clone(), false);
        member.name.clone_from(name);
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

fn verify_snapshot_checksum(path: &Path, is_skipped: bool) -> Result<(), CommandError> {
    let failed = |error| files::io_error("read", path, &error);
    let mut file = File::open(path).map_err(|error| files::io_error("open", path, &error))?;
    let length = file.metadata().map_err(failed)?.len();
    if length < SHA256_BYTES {
        let text = format!("seek {}: invalid argument", input::display_path(path));
        return Err(CommandError::error(text));
    }
    let has_sum = length % SECTOR_BYTES == SHA256_BYTES;
    if is_skipped {
        return Ok(());
    }
    if !has_sum {
        let text = "snapshot missing hash but --skip-hash-check=false";
        return Err(CommandError::error(text));
    }
    let mut left = length - SHA256_BYTES;
    let mut hash = Sha256::new();
    let mut buffer = vec![0; READ_BUFFER_BYTES];
    let mut bar = ProgressBar::start("Checking the snapshot", ProgressUnit::Bytes, length);
    while left > 0 {
        let wanted =
            usize::try_from(left).map_or(READ_BUFFER_BYTES, |left| left.min(READ_BUFFER_BYTES));
        let count = file.read(&mut buffer[..wanted]).map_err(failed)?;
        if count == 0 {
            return Err(files::file_error(
                path,
                &"snapshot file was truncated while being read",
            ));
        }
        hash.update(&buffer[..count]);
        left -= count as u64;
        bar.set_position(length - left);
    }
    let mut expected = [0; SHA256_BYTES as usize];
    file.read_exact(&mut expected).map_err(failed)?;
    let found = hash.finalize();
    if expected[..] != found[..] {
        let shown = |bytes: &[u8]| {
            let numbers: Vec<String> = bytes.iter().map(u8::to_string).collect();
            numbers.join(" ")
        };
        let (expected, found) = (shown(&expected), shown(&found));
        let text = format!("expected sha256 [{expected}], got [{found}]");
        return Err(CommandError::error(text));
    }
    Ok(())
}

fn make_directory(directory: &Path) -> Result<(), CommandError> {
    DirBuilder::new()
        .recursive(true)
        .mode(DIRECTORY_MODE)
        .create(directory)
        .map_err(|error| files::io_error("mkdir", directory, &error))
}
