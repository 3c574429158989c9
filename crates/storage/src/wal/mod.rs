//! The write-ahead log (WAL), in etcd's format. Makes Raft's state durable before it is acknowledged.
//!
//! # Design
//!
//! The WAL is a chain of records across consecutive files. A record holds metadata, an entry, a hard state, a
//! snapshot marker or a checksum. Each carries the running checksum of all data so far, so lost, moved or
//! changed records are detected. See `docs/formats/wal.md`.
//!
//! [`WriteAheadLog`] does no I/O: it turns appends into [`WalJob`]s, and completed jobs into [`WalOutput::Persisted`].
//! [`WalExecutor`] and [`BackgroundExecutor`] run the jobs. [`open`] replays the WAL, repairs a torn tail and
//! rejects corruption.
//!
//! # Invariants
//!
//! - A ticket is reported only once all appends up to it that need a sync are durable.
//! - Recovery returns every reported entry, may return unreported ones, and never invents one.
//! - Only bytes that cannot have been reported are truncated. Any other damage is an error with file and
//!   offset, and the files are left unchanged.

mod error;
mod executor;
mod file_name;
mod frame;
mod job;
mod log;
mod reader;
mod replay;
#[cfg(test)]
mod tests;
mod torn_tail;
mod window;

use std::path::{Path, PathBuf};

use kvorum_proto::progress::Progress;
use kvorum_proto::raftpb::{Entry, HardState};
use kvorum_proto::walpb::Snapshot;

pub use error::{WalDamage, WalError};
pub use executor::{BackgroundExecutor, WalCounters, WalExecutor};
pub use file_name::{WalFileName, WalTempName};
pub use frame::WalMetadata;
pub use job::{JobId, WalDiskOp, WalJob, WalJobLane};
pub use log::{AppendTicket, WalAppend, WalOutput, WriteAheadLog};
pub use reader::{WalBatch, WalPosition, WalRead, WalReader};

use crate::vfs::{DIRECTORY_MODE, OpenMode, Vfs, VfsFile};
use file_name::{BROKEN_SUFFIX, NEW_DIRECTORY_SUFFIX};
use frame::WalEncoder;
use log::WalEndPosition;
use replay::{WalReplayer, WalTail};
use window::FileWindow;

/// File size at which the WAL rotates, as in etcd.
///
/// Source: etcd v3.7.1, `server/storage/wal/wal.go`, `SegmentSizeBytes`.
pub const WAL_FILE_BYTES: u64 = 64_000_000;
/// A WAL file takes at most the disk size divided by this, to leave space for segments.
const WAL_FILE_DISK_DIVISOR: u64 = 16;
/// The files that are kept for a follower take at most the disk size divided by this.
const HELD_DISK_DIVISOR: u64 = 4;

/// Minimum WAL file size, even on a small disk.
const WAL_FILE_BYTES_MIN: u64 = 1 << 20;
/// Space preallocated for a nearly empty WAL file; see [`preallocation_bytes`].
const INITIAL_ALLOCATION_BYTES: u64 = 8 << 20;
/// Once a WAL file reaches its size limit divided by this, it is fully preallocated and the next one is
/// prepared.
const FULL_ALLOCATION_DIVISOR: u64 = 4;
/// Default distance to zero-fill ahead of the writes.
pub const ZERO_FILL_AHEAD_BYTES: u64 = 4 << 20;
/// Default number of WAL files to retain.
///
/// Source: etcd v3.7.1, `server/embed/config.go`, `DefaultMaxWALs`.
pub const MAX_WALS: usize = 5;

/// The data of recovered entries is copied up to this size. The rest refers to the mapped files.
pub const COPIED_BYTES_MAX: u64 = 4 << 20;

/// How often [`read`] reads a WAL whose damage keeps moving.
const READINGS_MAX: usize = 5;

/// File size and retention settings. The [`Vfs`] determines how writes are synced.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct WalOptions {
    /// The WAL rotates after the write that brings its current file to this size.
    pub file_bytes: u64,
    /// Distance to zero-fill ahead of the writes; 0 disables it.
    pub zero_fill_bytes: u64,
    /// Number of files to retain even if they are not needed; 0 keeps all.
    pub max_wals: usize,
}

impl Default for WalOptions {
    fn default() -> Self {
        Self {
            file_bytes: WAL_FILE_BYTES,
            zero_fill_bytes: ZERO_FILL_AHEAD_BYTES,
            max_wals: MAX_WALS,
        }
    }
}

impl WalOptions {
    /// On a small disk, uses smaller files and retains at most two, unless retention is unlimited.
    fn adjust_for_disk_size(self, vfs: &impl Vfs, directory: &Path) -> Self {
        let total_bytes = disk_bytes(vfs, directory);
        let part = (total_bytes / WAL_FILE_DISK_DIVISOR).max(WAL_FILE_BYTES_MIN);
        if part >= self.file_bytes {
            return self;
        }
        let keeps_all = self.max_wals == 0 || self.max_wals == usize::MAX;
        Self {
            file_bytes: part,
            max_wals: match keeps_all {
                true => self.max_wals,
                false => self.max_wals.min(2),
            },
            ..self
        }
    }
}

/// Assumes a large disk if its size is unknown.
fn disk_bytes(vfs: &impl Vfs, directory: &Path) -> u64 {
    vfs.disk_space(directory)
        .map_or(u64::MAX, |disk| disk.total_bytes)
}

/// The Raft state recovered from a WAL.
#[derive(Clone, Debug, PartialEq)]
pub struct RecoveredRaftState {
    /// The member and cluster IDs recorded in the WAL.
    pub metadata: WalMetadata,
    /// The last hard state; all zero in a new log.
    pub hard_state: HardState,
    /// The newest committed snapshot record. Index and term are 0 if the WAL starts at the first entry.
    pub snapshot: Snapshot,
    /// The consecutive entries after the snapshot.
    pub entries: Vec<Entry>,
}

/// A torn tail that was truncated on open. It held nothing that was reported durable.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TornTailRepair {
    /// The truncated file.
    pub file: PathBuf,
    /// The file's length after truncation.
    pub offset: u64,
    /// Bytes cut from the WAL's torn tail, excluding trailing zeros.
    pub bytes_cut: u64,
    /// A backup of the file from before the repair.
    pub copy: PathBuf,
    /// The damage found at `offset`.
    pub damage: WalDamage,
}

/// The parts of an open WAL.
pub struct OpenWal<V: Vfs> {
    /// The Raft state recovered from the WAL.
    pub recovered: RecoveredRaftState,
    /// Set if a torn tail was truncated, so that the caller can log it.
    pub repair: Option<TornTailRepair>,
    /// The WAL state machine, which turns appends into disk jobs.
    pub log: WriteAheadLog,
    /// Runs WAL writes and rotations, and holds the file lock.
    pub executor: WalExecutor<V>,
    /// Runs the WAL's background jobs, such as zero-filling and removing files.
    pub background: BackgroundExecutor<V>,
}

/// Whether the directory holds a WAL.
///
/// # Errors
///
/// When the directory cannot be read. A missing directory holds no log.
pub fn exists(vfs: &impl Vfs, directory: &Path) -> Result<bool, WalError> {
    match list_wal_files(vfs, directory) {
        Ok(_) => Ok(true),
        Err(WalError::Missing { .. }) => Ok(false),
        Err(error) => Err(error),
    }
}

/// Creates a WAL. The directory may already exist, for example as a mount point, and other files in it are
/// kept.
///
/// The first file is written under a temporary name and renamed once it is durable, so a crash leaves a
/// complete WAL or none.
///
/// # Errors
///
/// [`WalError::Exists`], [`WalError::Locked`] when another process is creating a WAL there, [`WalError::DiskFull`],
/// [`WalError::Disk`].
pub fn create<V: Vfs>(
    vfs: &V,
    directory: &Path,
    metadata: WalMetadata,
    options: WalOptions,
) -> Result<OpenWal<V>, WalError> {
    create_directories(vfs, directory)
        .map_err(WalError::during(directory, "creating the WAL directory"))?;
    remove_stale_temp_directory(vfs, directory);
    let options = options.adjust_for_disk_size(vfs, directory);

    let new = directory.join(WalTempName::Zero.name());
    remove_incomplete_first_file(vfs, directory, &new)?;
    let allocated = preallocation_bytes(0, options.file_bytes);
    let mut file = executor::create_preallocated_file(vfs, &new, allocated)?;
    lock_file(&mut file, &new, "locking the WAL")?;
    // Check under the lock: another process may have just created a WAL.
    if exists(vfs, directory)? {
        return Err(WalError::Exists {
            directory: directory.to_owned(),
        });
    }
    let mut head = WalEncoder::new(0);
    head.write_crc_record();
    // Replay must start at a snapshot record, so a new log has one at the index 0.
    head.write_metadata(&metadata);
    head.write_snapshot(&Snapshot::default());
    // Marks the WAL file as one in which each write starts with a checksum record; see `torn_tail`.
    head.write_crc_record();
    let crc = head.crc();
    let head = head.take_bytes();
    file.write_through(0, &head).map_err(WalError::during(
        &new,
        "writing the first WAL file's header",
    ))?;
    let final_path = directory.join(WalFileName::FIRST.to_string());
    vfs.rename(&new, &final_path)
        .and_then(|()| vfs.sync_directory(directory))
        .and_then(|()| sync_parent(vfs, directory))
        .map_err(WalError::during(&final_path, "renaming the first WAL file"))?;

    let recovered = RecoveredRaftState {
        metadata,
        hard_state: HardState::default(),
        snapshot: Snapshot {
            index: Some(0),
            term: Some(0),
            conf_state: None,
        },
        entries: Vec::new(),
    };
    let end = WalEndPosition {
        segments: vec![WalFileName::FIRST],
        offset: head.len() as u64,
        crc,
    };
    Ok(assemble_open_wal(
        vfs, directory, options, file, recovered, None, end,
    ))
}

/// Opens a WAL for writing: locks it, replays it and truncates a torn tail.
///
/// # Errors
///
/// [`WalError::Locked`] when another process has it open (the caller may try again later),
/// [`WalError::Missing`], [`WalError::Damaged`] and [`WalError::SequenceGap`] with nothing changed
/// on disk, [`WalError::DiskFull`], [`WalError::Disk`].
pub fn open<V: Vfs>(
    vfs: &V,
    directory: &Path,
    options: WalOptions,
) -> Result<OpenWal<V>, WalError> {
    open_copying(vfs, directory, options, COPIED_BYTES_MAX)
}

/// Like [`open`], with another limit than [`COPIED_BYTES_MAX`]. A mapped entry keeps its file on the disk, and is not
/// verified again when it is read, so entries that will be kept for long should be copies.
///
/// # Errors
///
/// As for [`open`].
pub fn open_copying<V: Vfs>(
    vfs: &V,
    directory: &Path,
    options: WalOptions,
    copied_bytes_max: u64,
) -> Result<OpenWal<V>, WalError> {
    let segments = list_wal_files(vfs, directory)?;
    let options = options.adjust_for_disk_size(vfs, directory);
    let last = segments[segments.len() - 1];
    let path = directory.join(last.to_string());
    let failed = |operation| WalError::during(&path, operation);
    let mut file = vfs
        .open(&path, OpenMode::ReadWrite)
        .map_err(failed("opening the WAL"))?;
    lock_file(&mut file, &path, "locking the WAL")?;
    // The lock holder may have rotated to a new file between the listing and the lock.
    if list_wal_files(vfs, directory)? != segments {
        return Err(WalError::Locked { file: path.clone() });
    }

    let (recovered, tail, mut contents) =
        replay_from_latest_snapshot(vfs, directory, &segments, copied_bytes_max)?;
    remove_temp_files(vfs, directory)?;
    let repair = repair_torn_tail(vfs, directory, &path, &mut file, &mut contents, &tail)?;
    let allocated = preallocation_bytes(tail.offset as u64, options.file_bytes);
    executor::preallocate_if_possible(&mut file, allocated)
        .map_err(failed("preallocating space for the WAL"))?;
    rewrite_last_group(&mut file, &path, &mut contents, &tail)?;
    // etcd writes no checksum record before each group. Mark that this file has them from here on.
    let mut offset = tail.offset;
    if !tail.has_group_markers {
        let mut mark = WalEncoder::new(tail.crc);
        mark.write_crc_record();
        let mark = mark.take_bytes();
        file.write_through(offset as u64, &mark)
            .map_err(failed("writing to the WAL"))?;
        offset += mark.len();
    }
    // The data just read, the file's directory entry and even the directory's own entry may be only in the
    // page cache. Sync all three before anything relies on them.
    file.sync()
        .and_then(|()| vfs.sync_directory(directory))
        .and_then(|()| sync_parent(vfs, directory))
        .map_err(failed("syncing the WAL"))?;
    let end = WalEndPosition {
        segments,
        offset: offset as u64,
        crc: tail.crc,
    };
    Ok(assemble_open_wal(
        vfs, directory, options, file, recovered, repair, end,
    ))
}

/// Reads a WAL without locking or changing it. A torn tail is left out.
///
/// # Errors
///
/// [`WalError::Missing`], [`WalError::Damaged`], [`WalError::SequenceGap`], [`WalError::Disk`].
pub fn read(vfs: &impl Vfs, directory: &Path) -> Result<RecoveredRaftState, WalError> {
    let place = |result: &Result<_, WalError>| match result {
        Err(WalError::Damaged { file, offset, .. }) => Some((file.clone(), *offset)),
        _ => None,
    };
    // A running member that writes past the reader looks like damage, but in another place each time.
    let (mut result, mut previous) = (read_once(vfs, directory), None);
    for _ in 1..READINGS_MAX {
        let found = place(&result);
        // Damage that stays in the same place is real.
        if found.is_none() || found == previous {
            break;
        }
        (result, previous) = (read_once(vfs, directory), found);
    }
    result
}

fn read_once(vfs: &impl Vfs, directory: &Path) -> Result<RecoveredRaftState, WalError> {
    let segments = list_wal_files(vfs, directory)?;
    let (recovered, ..) = replay_from_latest_snapshot(vfs, directory, &segments, COPIED_BYTES_MAX)?;
    Ok(recovered)
}

/// The space to preallocate for a file that is used up to `offset`. Keeps a nearly empty WAL small.
fn preallocation_bytes(offset: u64, segment_bytes: u64) -> u64 {
    match offset < segment_bytes / FULL_ALLOCATION_DIVISOR {
        true => segment_bytes.min(INITIAL_ALLOCATION_BYTES),
        false => segment_bytes,
    }
}

fn assemble_open_wal<V: Vfs>(
    vfs: &V,
    directory: &Path,
    options: WalOptions,
    file: V::File,
    recovered: RecoveredRaftState,
    repair: Option<TornTailRepair>,
    end: WalEndPosition,
) -> OpenWal<V> {
    let current = end.segments[end.segments.len() - 1];
    let held_bytes_max = disk_bytes(vfs, directory) / HELD_DISK_DIVISOR;
    let log = WriteAheadLog::new(&recovered, end, held_bytes_max, options);
    let bytes = options.file_bytes;
    let directory = directory.to_owned();
    let executor = WalExecutor::new(vfs.clone(), directory.clone(), (current, file), bytes);
    let background = BackgroundExecutor::new(vfs.clone(), directory, bytes);
    OpenWal {
        recovered,
        repair,
        log,
        executor,
        background,
    }
}

/// Lists the WAL files, oldest first. The result is never empty.
///
/// # Errors
///
/// [`WalError::Missing`], [`WalError::SequenceGap`], [`WalError::Disk`].
pub fn list_wal_files(vfs: &impl Vfs, directory: &Path) -> Result<Vec<WalFileName>, WalError> {
    let missing = || WalError::Missing {
        directory: directory.to_owned(),
    };
    let names = match vfs.list(directory) {
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => return Err(missing()),
        names => names.map_err(WalError::during(directory, "listing the WAL files"))?,
    };
    let mut segments: Vec<_> = names
        .iter()
        .filter_map(|name| WalFileName::parse(name))
        .collect();
    segments.sort_unstable();
    // A missing file in the middle has lost entries and votes, which no later file replaces.
    if let Some(gap) = segments
        .windows(2)
        .find(|pair| pair[0].sequence.checked_add(1) != Some(pair[1].sequence))
    {
        return Err(WalError::SequenceGap {
            directory: directory.to_owned(),
            before: gap[0].to_string(),
            after: gap[1].to_string(),
        });
    }
    if segments.is_empty() {
        Err(missing())
    } else {
        Ok(segments)
    }
}

fn lock_file(
    file: &mut impl VfsFile,
    path: &Path,
    operation: &'static str,
) -> Result<(), WalError> {
    match file.try_lock().map_err(WalError::during(path, operation))? {
        true => Ok(()),
        false => Err(WalError::Locked {
            file: path.to_owned(),
        }),
    }
}

/// Replays only enough files to include the newest committed snapshot record. Also returns the last file.
fn replay_from_latest_snapshot<V: Vfs>(
    vfs: &V,
    directory: &Path,
    segments: &[WalFileName],
    copied_bytes_max: u64,
) -> Result<(RecoveredRaftState, WalTail, FileWindow<V::File>), WalError> {
    let open = |name: &WalFileName| FileWindow::open(vfs, &directory.join(name.to_string()));
    let mut count = 1;
    loop {
        let needed = &segments[segments.len().saturating_sub(count)..];
        let (last, rotated) = needed.split_last().expect("the WAL must have a file");
        let mut replay = WalReplayer::new(copied_bytes_max);
        let mut progress = Progress::files("Reading the WAL", needed.len());
        for segment in rotated {
            replay.replay_rotated_file(&mut open(segment)?)?;
            progress.add(1);
        }
        let mut file = open(last)?;
        let tail = replay.replay_last_file(&mut file)?;
        let is_whole = needed.len() == segments.len();
        // Without older files there is nothing more to try, and `finish` reports what is missing.
        if is_whole || replay.can_skip_older_files(needed[0].first_index) {
            let damaged = |damage| file.damaged_at(tail.offset, damage);
            let recovered = replay.finish().map_err(damaged)?;
            return Ok((recovered, tail, file));
        }
        // Doubling the number of WAL files per attempt keeps the total work proportional to the files needed.
        count *= 2;
    }
}

/// The previous process may have died because the last group's sync failed. Linux then marks those pages clean, so no
/// later sync would persist them.
fn rewrite_last_group<F: VfsFile>(
    file: &mut F,
    path: &Path,
    contents: &mut FileWindow<F>,
    tail: &WalTail,
) -> Result<(), WalError> {
    let failed = WalError::during(path, "rewriting the last WAL records");
    let (mut offset, mut checksum) = (tail.last_group_offset, 0);
    while let chunk @ [_, ..] = contents.chunk_at(offset, tail.offset)? {
        file.write_through(offset as u64, chunk).map_err(failed)?;
        checksum = crc32c::crc32c_append(checksum, chunk);
        offset += chunk.len();
    }
    // The kernel may have evicted such pages since the replay. The next start then finds a torn tail.
    if checksum != tail.last_group_checksum {
        let reason = "they have changed since they were read";
        return Err(failed(std::io::Error::other(reason)));
    }
    Ok(())
}

/// Removes temporary files left by an unfinished rotation.
fn remove_temp_files(vfs: &impl Vfs, directory: &Path) -> Result<(), WalError> {
    for spare in WalTempName::ALL {
        let path = directory.join(spare.name());
        let remove = || match vfs.exists(&path)? {
            true => vfs.remove(&path),
            false => Ok(()),
        };
        remove().map_err(WalError::during(
            &path,
            "removing a leftover temporary file",
        ))?;
    }
    Ok(())
}

/// If the tail is torn, backs up the file and then truncates it. Safe to repeat after a crash.
fn repair_torn_tail<V: Vfs>(
    vfs: &V,
    directory: &Path,
    path: &Path,
    file: &mut V::File,
    contents: &mut FileWindow<V::File>,
    tail: &WalTail,
) -> Result<Option<TornTailRepair>, WalError> {
    let Some(damage) = tail.damage.clone() else {
        return Ok(None);
    };
    let mut copy = path.as_os_str().to_owned();
    copy.push(BROKEN_SUFFIX);
    let copy = PathBuf::from(copy);
    // The copy is durable before anything is cut, so an operator can still inspect the bytes.
    let used = back_up_file(vfs, directory, contents, &copy)?;
    file.set_length(tail.offset as u64)
        .and_then(|()| file.sync())
        .map_err(WalError::during(
            path,
            "truncating the incomplete last write of a WAL file",
        ))?;
    Ok(Some(TornTailRepair {
        file: path.to_owned(),
        offset: tail.offset as u64,
        bytes_cut: used.saturating_sub(tail.offset) as u64,
        copy,
        damage,
    }))
}

/// Writes a durable copy. Returns the file's length without its trailing zeros.
fn back_up_file<V: Vfs>(
    vfs: &V,
    directory: &Path,
    contents: &mut FileWindow<V::File>,
    copy: &Path,
) -> Result<usize, WalError> {
    let operation = "backing up a WAL file with an incomplete last write";
    let failed = WalError::during(copy, operation);
    if vfs.exists(copy).map_err(failed)? {
        vfs.remove(copy).map_err(failed)?;
    }
    let mode = crate::vfs::FILE_MODE;
    let mut backup = vfs
        .open(copy, OpenMode::CreateNew { mode })
        .map_err(failed)?;
    let (mut offset, mut used) = (0, 0);
    while let chunk @ [_, ..] = contents.chunk_at(offset, usize::MAX)? {
        backup.write_at(offset as u64, chunk).map_err(failed)?;
        let last = chunk.iter().rposition(|byte| *byte != 0);
        used = last.map_or(used, |last| offset + last + 1);
        offset += chunk.len();
    }
    backup.sync().map_err(failed)?;
    vfs.sync_directory(directory).map_err(failed)?;
    Ok(used)
}

/// Like `mkdir -p`, but durable.
fn create_directories(vfs: &impl Vfs, directory: &Path) -> std::io::Result<()> {
    if vfs.exists(directory)? {
        return Ok(());
    }
    let parent = parent_or_current_dir(directory);
    // The root and the working directory have no name and are always there.
    if parent.file_name().is_some() {
        create_directories(vfs, parent)?;
    }
    vfs.create_directory(directory, DIRECTORY_MODE)?;
    vfs.sync_directory(parent)
}

/// etcd and earlier Kvorum releases create a WAL in a temporary sibling directory, which a crash leaves
/// behind. It only wastes space, so errors are ignored.
fn remove_stale_temp_directory(vfs: &impl Vfs, directory: &Path) {
    let Some(name) = directory.file_name() else {
        return;
    };
    let mut name = name.to_owned();
    name.push(NEW_DIRECTORY_SUFFIX);
    let abandoned = directory.with_file_name(name);
    if vfs.exists(&abandoned).unwrap_or(false) {
        let _ = vfs.remove(&abandoned.join(WalFileName::FIRST.to_string()));
        let _ = vfs.remove_directory(&abandoned);
    }
}

/// Removes the file left by an interrupted `create`. Fails if another process holds its lock.
///
/// The removal is synced. Otherwise a crash could undo it but keep the later rename, exposing the incomplete
/// file.
fn remove_incomplete_first_file(
    vfs: &impl Vfs,
    directory: &Path,
    path: &Path,
) -> Result<(), WalError> {
    let failed = WalError::during(path, "removing a leftover temporary file");
    if !vfs.exists(path).map_err(failed)? {
        return Ok(());
    }
    let mut file = vfs.open(path, OpenMode::ReadWrite).map_err(failed)?;
    lock_file(&mut file, path, "locking the WAL")?;
    vfs.remove(path)
        .and_then(|()| vfs.sync_directory(directory))
        .map_err(failed)
}

/// Makes the directory's own entry durable. An unreadable parent means that we did not create the directory,
/// as with a mount point.
fn sync_parent(vfs: &impl Vfs, directory: &Path) -> std::io::Result<()> {
    match vfs.sync_directory(parent_or_current_dir(directory)) {
        Err(error) if error.kind() == std::io::ErrorKind::PermissionDenied => Ok(()),
        synced => synced,
    }
}

fn parent_or_current_dir(directory: &Path) -> &Path {
    match directory.parent() {
        Some(parent) if !parent.as_os_str().is_empty() => parent,
        Some(_) | None => Path::new("."),
    }
}
