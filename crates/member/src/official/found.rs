//! Restores a database file as a member of a new cluster.
//!
//! Members restored from the same file with the same member list form one cluster. Each log starts with one
//! entry per member, committed in term 1, and the checkpoint is at the last of them.
//!
//! Source: etcd v3.7.1, `etcdutl/snapshot/v3_snapshot.go` (`Restore`).

use std::ffi::OsString;
use std::path::{Path, PathBuf};

use kvorum_proto::ids::{LogIndex, MemberId, RequestId, Term};
use kvorum_proto::raftpb::{ConfChange, ConfChangeType, ConfState, Entry, EntryType, HardState};
use kvorum_proto::walpb;
use kvorum_storage::bolt::Reader;
use kvorum_storage::checkpoint::{Directory, FORMAT_NAME, format_mark};
use kvorum_storage::vfs::{DIRECTORY_MODE, Vfs};
use kvorum_storage::wal::{self, Append, Metadata, Ticket};
use prost::Message as _;

use super::fill::Files;
use super::give_back::run_log;
use super::take_over::{Database, STATE, fill};
use super::{
    OfficialError, empty_directory, exists, remove_directory, rename, space, sync_directory,
    write_file,
};
use crate::apply::{Apply, Local};
use crate::cluster::identity::cluster_id;
use crate::cluster::{Change, Member, Roster};

/// The term of the founding entries.
const TERM: Term = Term(1);
/// Suffix of a directory under construction.
const NEW: &str = ".new";
const LOG: &str = "wal";
/// Suffix that [`wal::create`] uses for an incomplete WAL.
const UNFINISHED_LOG: &str = ".tmp";

/// The new cluster that a snapshot is restored into.
#[derive(Clone, Debug)]
pub struct Founding {
    /// All members, without duplicates.
    pub members: Vec<Member>,
    /// The member being restored.
    pub this: MemberId,
    /// Raises the revision by this much and compacts everything below; 0 to disable.
    pub bump_revision: i64,
}

/// The directories of the restored member.
#[derive(Clone, Copy, Debug)]
pub struct Site<'a> {
    /// The data directory, which exists.
    pub data: &'a Path,
    /// A separate WAL directory, which must not exist yet. Defaults to `member/wal`.
    pub log: Option<&'a Path>,
}

impl Site<'_> {
    fn member(self) -> PathBuf {
        self.data.join("member")
    }

    fn new_member(self) -> PathBuf {
        with_suffix(&self.member())
    }
}

/// Whether a directory is missing, empty, or holds only leftovers of an interrupted restore.
///
/// # Errors
///
/// [`OfficialError::Disk`].
pub fn is_free<V: Vfs>(vfs: &V, data: &Path) -> Result<bool, OfficialError> {
    if !exists(vfs, data)? {
        return Ok(true);
    }
    let names = vfs.list(data);
    let names = names.map_err(OfficialError::disk(data, "list"))?;
    Ok(names.iter().all(|name| *name == format!("member{NEW}")))
}

/// Atomically creates a member's directory from a database file.
///
/// # Errors
///
/// [`OfficialError`]. No `member` directory is left behind.
pub fn found<V: Vfs>(
    vfs: &V,
    path: &Path,
    reader: Reader<V::File>,
    config: &Founding,
    paths: Site<'_>,
) -> Result<(), OfficialError> {
    clear(vfs, paths)?;
    // Report the original error. If cleanup fails, the next attempt repeats it.
    make(vfs, path, reader, config, paths).inspect_err(|_| {
        let _ = clear(vfs, paths);
    })?;
    put_in_place(vfs, paths).inspect_err(|_| {
        let _ = undo(vfs, paths);
    })
}

fn clear<V: Vfs>(vfs: &V, paths: Site<'_>) -> Result<(), OfficialError> {
    remove_directory(vfs, &paths.new_member())?;
    let Some(log) = paths.log else { return Ok(()) };
    let new_log = with_suffix(log);
    let mut unfinished = new_log.clone().into_os_string();
    unfinished.push(UNFINISHED_LOG);
    remove_directory(vfs, Path::new(&unfinished))?;
    remove_directory(vfs, &new_log)
}

fn make<V: Vfs>(
    vfs: &V,
    path: &Path,
    reader: Reader<V::File>,
    config: &Founding,
    paths: Site<'_>,
) -> Result<(), OfficialError> {
    space::check_for_state(vfs, paths.data, path, &reader, 0)?;
    let new = paths.new_member();
    vfs.create_directory(&new, DIRECTORY_MODE)
        .map_err(OfficialError::disk(&new, "create"))?;
    let first = make_state(vfs, path, reader, config, &new.join(STATE))?;
    let log = paths.log.map_or_else(|| new.join(LOG), with_suffix);
    make_log(vfs, &log, config, first)?;
    sync_directory(vfs, &new)
}

/// The member directory is renamed last, which is the commit point.
fn put_in_place<V: Vfs>(vfs: &V, paths: Site<'_>) -> Result<(), OfficialError> {
    if let Some(log) = paths.log {
        rename(vfs, &with_suffix(log), log)?;
        sync_directory(vfs, log.parent().unwrap_or(Path::new(".")))?;
    }
    rename(vfs, &paths.new_member(), &paths.member())?;
    sync_directory(vfs, paths.data)
}

/// Reverts a partial `rename_into_place` and removes all output.
fn undo<V: Vfs>(vfs: &V, paths: Site<'_>) -> Result<(), OfficialError> {
    let new = paths.new_member();
    if !exists(vfs, &new)? {
        rename(vfs, &paths.member(), &new)?;
    }
    if let Some(log) = paths.log {
        let new_log = with_suffix(log);
        if !exists(vfs, &new_log)? {
            rename(vfs, log, &new_log)?;
        }
    }
    clear(vfs, paths)
}

fn with_suffix(path: &Path) -> PathBuf {
    let mut name: OsString = path.as_os_str().to_owned();
    name.push(NEW);
    name.into()
}

struct First {
    entries: Vec<Entry>,
    conf_state: ConfState,
}

fn make_state<V: Vfs>(
    vfs: &V,
    path: &Path,
    reader: Reader<V::File>,
    config: &Founding,
    state: &Path,
) -> Result<First, OfficialError> {
    empty_directory(vfs, state)?;
    let mut database = Database::of(path.to_owned(), reader)?;
    let mut writer = Files::new(Directory::new(vfs.clone(), state.to_owned()), &[]);
    let (store, _) = fill(&database, &mut writer, config.bump_revision)?;
    let mut membership = Roster::new();
    for member in &config.members {
        membership.apply(Change::Add(member.clone()));
    }
    let entries: Vec<Entry> = (1..).zip(membership.members()).map(entry).collect();
    database.imported.cluster.roster = membership;
    database.imported.applied = LogIndex(entries.len() as u64);
    database.imported.term = TERM;
    let local = Local {
        member: config.this,
        first_request: RequestId(u64::MAX),
    };
    let mut apply = Apply::restore(local, database.imported, store, Vec::new());
    writer.checkpoint(&mut apply)?;
    write_file(vfs, &state.join(FORMAT_NAME), format_mark().as_bytes())?;
    sync_directory(vfs, state)?;
    let conf_state = apply.conf_state();
    Ok(First {
        entries,
        conf_state,
    })
}

fn entry((index, member): (u64, &Member)) -> Entry {
    let change = ConfChange {
        id: None,
        r#type: Some(ConfChangeType::ConfChangeAddNode as i32),
        node_id: Some(member.id().0),
        context: Some(member.context().into()),
    };
    Entry {
        term: Some(TERM.0),
        index: Some(index),
        r#type: Some(EntryType::EntryConfChange as i32),
        data: Some(change.encode_to_vec().into()),
    }
}

fn make_log<V: Vfs>(
    vfs: &V,
    log: &Path,
    config: &Founding,
    initial: First,
) -> Result<(), OfficialError> {
    let ids = config.members.iter().map(Member::id);
    let metadata = Metadata {
        node: config.this,
        cluster: cluster_id(ids),
    };
    let mut opened = wal::create(vfs, log, metadata, wal::Options::default())?;
    let last = initial.entries.len() as u64;
    let hard_state = HardState {
        term: Some(TERM.0),
        vote: initial.conf_state.voters.first().copied(),
        commit: Some(last),
    };
    opened.log.append(Append {
        ticket: Ticket(1),
        hard_state: Some(hard_state),
        entries: initial.entries,
        must_sync: true,
    });
    let record = walpb::Snapshot {
        index: Some(last),
        term: Some(TERM.0),
        conf_state: Some(initial.conf_state),
    };
    opened.log.append_snapshot(Ticket(2), &record, None);
    run_log(&mut opened)
}
