//! `backup`: copies a data directory of etcd 3.4 or 3.5 under a new identity, to be started with `--force-new-cluster`.
//!
//! Log entries that do not belong in the copy become empty entries. etcdctl removes them and renumbers the rest, after which
//! the index in a copied database no longer matches the log.
//!
//! Source: etcd v3.4, `etcdctl/ctlv2/command/backup_command.go`.

use std::fmt::Display;
use std::fs::{self, File};
use std::hash::{BuildHasher as _, RandomState};
use std::io::{self, BufWriter, Write as _};
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::Path;

use kvorum_cli::{ParsedArgs, input, print_stderr};
use kvorum_member::official;
use kvorum_proto::etcdserverpb::internal_raft_request::Payload;
use kvorum_proto::etcdserverpb::{InternalRaftRequest, Request};
use kvorum_proto::ids::{ClusterId, MemberId};
use kvorum_proto::raftpb::{Entry, EntryType, HardState};
use kvorum_storage::bolt::{self, BoltReader, Patch, schema};
use kvorum_storage::vfs::{FILE_MODE, OpenMode, OsVfs, Vfs as _};
use kvorum_storage::wal::{self, AppendTicket, RecoveredRaftState, WalAppend, WalMetadata};
use prost::Message as _;

use crate::empty_database::encode_buckets;
use crate::files::{create_directories, wal_directory};

/// The WAL is copied in appends of about this size, each of which is in memory.
const APPEND_BYTES: usize = 4 << 20;

type BackupResult<T = ()> = Result<T, Box<dyn std::error::Error>>;

/// Runs `backup` with the flags `--data-dir`, `--wal-dir`, `--backup-dir`, `--backup-wal-dir` and `--with-v3`.
///
/// # Errors
/// The source is unreadable or not a directory of etcd, or the target is not empty or cannot be written.
pub fn run_backup(line: &ParsedArgs) -> Result<(), Box<dyn std::error::Error>> {
    let [source, target] =
        ["data-dir", "backup-dir"].map(|flag| line.path_flag(flag).join("member"));
    let source_wal = wal_directory(line, "wal-dir", &source);
    let target_wal = wal_directory(line, "backup-wal-dir", &target);
    if source.join("state").exists() {
        let advice = "use `ETCDCTL_API=3 etcdctl snapshot save`, which includes the v2 data";
        return Err(format!(
            "cannot back up {}: this command reads only etcd's data directories, not Kvorum's; \
             {advice}",
            input::display_path(&source)
        )
        .into());
    }
    let (source_snap, target_snap) = (source.join("snap"), target.join("snap"));
    for directory in [&target_snap, &target_wal] {
        if fs::read_dir(directory).is_ok_and(|mut entries| entries.next().is_some()) {
            return Err(format!("expected {} to be empty", input::display_path(directory)).into());
        }
    }
    let with_v3 = line.bool_flag("with-v3");
    let source_db = source_snap.join("db");
    let target_db = target_snap.join("db");
    let _lock = with_v3
        .then(|| wait_for_shared_database_lock(&source_db))
        .transpose()
        .map_err(path_error_formatter("lock", &source_db))?;
    let mut log = wal::read(&OsVfs::default(), &source_wal)?;
    for entry in &mut log.entries {
        if !belongs_in_backup(entry, with_v3) {
            *entry = Entry {
                term: entry.term,
                index: entry.index,
                ..Entry::default()
            };
        }
    }

    create_directories(&target_snap).map_err(path_error_formatter("create", &target_snap))?;
    if log.snapshot.index() > 0 {
        let name = format!(
            "{:016x}-{:016x}.snap",
            log.snapshot.term(),
            log.snapshot.index()
        );
        let (from, to) = (source_snap.join(&name), target_snap.join(&name));
        fs::copy(&from, &to)
            .and_then(|_| fsync_path(&to))
            .map_err(path_error_formatter("copy", &from))?;
    }
    write_database_without_members(
        &target_db,
        with_v3.then_some(&source_db),
        log.hard_state.commit(),
    )
    .map_err(path_error_formatter("write", &target_db))?;
    for directory in [&target_snap, &target, &target.join("..")] {
        fsync_path(directory).map_err(path_error_formatter("sync", directory))?;
    }
    write_wal_with_new_ids(&target_wal, log)
}

/// Takes a shared lock on the database, waiting until no server has it open.
fn wait_for_shared_database_lock(path: &Path) -> io::Result<File> {
    let file = File::open(path)?;
    if file.try_lock_shared().is_err() {
        print_stderr(&format!(
            "waiting to acquire lock on {}",
            input::display_path(path)
        ));
        file.lock_shared()?;
    }
    Ok(file)
}

/// Whether a WAL entry is kept in the backup. Membership entries never are, and v3 requests only with
/// `with_v3`.
fn belongs_in_backup(entry: &Entry, with_v3: bool) -> bool {
    if entry.r#type() != EntryType::EntryNormal {
        return false;
    }
    let is_about_member = |request: Request| request.path.starts_with("/0/members/");
    match InternalRaftRequest::decode(entry.data()).map(|request| request.payload) {
        Ok(Some(Payload::V2(request))) => !is_about_member(request),
        Ok(Some(Payload::ClusterMemberAttrSet(_))) => false,
        Ok(_) => with_v3,
        Err(_) => !Request::decode(entry.data()).is_ok_and(is_about_member),
    }
}

/// Writes the backup's database: a copy of `source` without its membership or, without a source, only the
/// applied index.
fn write_database_without_members(
    target: &Path,
    source: Option<&Path>,
    applied: u64,
) -> BackupResult {
    let file = File::options()
        .write(true)
        .create_new(true)
        .mode(FILE_MODE)
        .open(target)?;
    let mut output = BufWriter::new(&file);
    if let Some(source) = source {
        let mut patch = Patch::new();
        for bucket in [schema::MEMBERS, schema::MEMBERS_REMOVED, schema::CLUSTER] {
            patch.clear_bucket(bucket);
        }
        let reader = BoltReader::open(OsVfs::default().open(source, OpenMode::Read)?)?;
        bolt::rewrite(&reader, &patch, &mut output)?;
    } else {
        let key = schema::meta::CONSISTENT_INDEX;
        let value = schema::encode_number(applied);
        output.write_all(&encode_buckets(&schema::BUCKETS, Some((key, &value)))?)?;
    }
    output.flush()?;
    Ok(file.sync_all()?)
}

/// Writes the backup's WAL with random member and cluster IDs, which keep the copy from joining the old
/// cluster.
fn write_wal_with_new_ids(directory: &Path, log: RecoveredRaftState) -> BackupResult {
    let random_id = || RandomState::new().hash_one(()).max(1);
    let identity = WalMetadata {
        node: MemberId(random_id()),
        cluster: ClusterId(random_id()),
    };
    let mut copy = wal::create(
        &OsVfs::default(),
        directory,
        identity,
        wal::WalOptions::default(),
    )?;
    if log.snapshot.index() > 0 {
        let at_snapshot = HardState {
            commit: log.snapshot.index,
            ..log.hard_state
        };
        copy.log
            .append_snapshot(AppendTicket(1), &log.snapshot, Some(at_snapshot));
    }
    let (mut entries, mut ticket) = (log.entries.into_iter(), 1);
    loop {
        let (mut batch, mut bytes) = (Vec::new(), 0);
        while bytes < APPEND_BYTES
            && let Some(entry) = entries.next()
        {
            bytes += size_of::<Entry>() + entry.data().len();
            batch.push(entry);
        }
        let is_last = entries.len() == 0;
        ticket += 1;
        copy.log.append(WalAppend {
            ticket: AppendTicket(ticket),
            hard_state: is_last.then_some(log.hard_state),
            entries: batch,
            must_sync: true,
        });
        official::sync_wal(&mut copy)?;
        if is_last {
            return Ok(());
        }
    }
}

fn fsync_path(path: &Path) -> io::Result<()> {
    File::open(path)?.sync_all()
}

fn path_error_formatter<E: Display>(action: &str, path: &Path) -> impl FnOnce(E) -> String {
    move |error| format!("cannot {action} {}: {error}", input::display_path(path))
}
