//! The WAL state machine: decides what is written where, and in which order.
//!
//! # Design
//!
//! Appends are encoded immediately into the current *group*. When no foreground job is in flight and the
//! group needs a sync, it is *sealed* and becomes one durable write. Appends that arrive meanwhile form the
//! next group (group commit).
//!
//! Every group starts with a checksum record, which etcd accepts anywhere. After a crash it proves that
//! everything before it was durable (see `torn_tail`).
//!
//! An append that only moves the commit index is batched with the next write. Writing it unsynced could leave
//! a hole *before* bytes that later become durable.
//!
//! When a group reaches the file size limit, a rotation follows its write. The next file's head is encoded
//! when the group is sealed, to keep the checksum chain intact.
//!
//! Background jobs zero-fill ahead of the writes, prepare the next file and remove old files. Zero-filling
//! avoids a file system metadata update, which takes longer than a small write. It is skipped while groups
//! are large, because it would double the bytes written.
//!
//! # Invariants
//!
//! - Each lane has at most one job in flight.
//! - Tickets ascend, and `Persisted(n)` follows the writes of all appends up to `n` that needed a sync.
//! - No group overlaps a zero-fill in flight, and no zero-fill starts before the end of the sealed data. Both
//!   include the zeros that a large write may be padded with.
//! - Files are removed one at a time, oldest first. The current file is never removed.

use std::collections::VecDeque;

use kvorum_proto::ids::LogIndex;
use kvorum_proto::raftpb::{Entry, HardState};
use kvorum_proto::walpb::Snapshot;

use super::file_name::{WalFileName, WalTempName};
use super::frame::{WalEncoder, WalMetadata};
use super::job::{JobId, WalDiskOp, WalJob};
use super::{FULL_ALLOCATION_DIVISOR, RecoveredRaftState, WalOptions, replay};
use crate::vfs::{AppendBuffer, padded_append_end};

/// Maximum size of one zero-fill job, which bounds the wait of a write that catches up with it. Jobs end at
/// multiples of this size, so that they do not split the executor's aligned chunks.
const ZERO_STEP_BYTES: u64 = 1 << 20;
/// Zero-filling pauses while the average WAL write is larger than this.
const ZERO_GROUP_BYTES_MAX: usize = 80 << 10;
/// Smoothing factor for the moving average of WAL write sizes.
const GROUP_AVERAGE_WINDOW: usize = 8;
/// A WAL write buffer is reused if its capacity is at most this many times the average write, and at most
/// [`SPARE_BYTES_MAX`].
const SPARE_GROUPS_MAX: usize = 8;
/// Maximum capacity of a WAL write buffer that is kept for reuse; see [`SPARE_GROUPS_MAX`].
const SPARE_BYTES_MAX: usize = 32 << 20;
/// Buffered commit index updates force a write at this size.
const WAITING_BYTES_MAX: usize = 64 << 10;

/// The sequence number of a WAL append, by which it is reported as durable.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct AppendTicket(pub u64);

/// Entries and a hard state to append to the WAL.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct WalAppend {
    /// Identifies this append in [`WalOutput::Persisted`].
    pub ticket: AppendTicket,
    /// The hard state, if it changed.
    pub hard_state: Option<HardState>,
    /// Consecutive entries. If the first is at or below the last index, they replace the log's tail.
    pub entries: Vec<Entry>,
    /// Whether Raft requires a sync. Entries, a new term and a new vote are always synced.
    pub must_sync: bool,
}

/// An output of the WAL state machine.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum WalOutput {
    /// A disk job to run on the foreground or background executor. Call [`WriteAheadLog::on_job_done`]
    /// afterwards.
    Job(WalJob),
    /// All appends up to this ticket are durable, except for updates of only the commit index.
    Persisted(AppendTicket),
}

#[derive(Debug)]
pub(super) struct WalEndPosition {
    /// The WAL files, oldest first; the last is the current one.
    pub(super) segments: Vec<WalFileName>,
    /// End of the valid bytes in the current file, a multiple of eight.
    pub(super) offset: u64,
    /// Checksum of the last record.
    pub(super) crc: u32,
}

#[derive(Debug)]
enum InFlightForegroundJob {
    Write {
        id: JobId,
        ticket: Option<AppendTicket>,
    },
    Rotate {
        id: JobId,
    },
}

#[derive(Debug, PartialEq, Eq)]
enum NextFileState {
    None,
    Preparing(WalTempName),
    /// The file starts with `zeros` bytes that were zero-filled.
    Ready {
        spare: WalTempName,
        zeros: u64,
    },
}

/// The write-ahead log of one member.
#[derive(Debug)]
pub struct WriteAheadLog {
    options: WalOptions,
    metadata: WalMetadata,
    segments: VecDeque<WalFileName>,
    /// The offset in the current WAL file at which the next group of records will be written.
    offset: u64,
    /// The current WAL file is filled with zeros or records up to here. At least `offset`.
    filled: u64,
    last_index: LogIndex,
    hard_state: HardState,
    released: LogIndex,
    /// A follower needs the entries after this one.
    held_after: Option<LogIndex>,
    held_bytes_max: u64,
    is_disk_space_low: bool,
    lacks_inodes: bool,

    /// The records buffered for the next WAL write. Either empty or starts with a checksum record.
    group: WalEncoder,
    group_ticket: Option<AppendTicket>,
    group_must_sync: bool,
    last_ticket: Option<AppendTicket>,
    /// Moving average of the sizes of recent WAL writes.
    average_group_bytes: usize,
    /// An empty buffer to reuse for the next WAL write.
    spare_buffer: AppendBuffer,

    foreground: Option<InFlightForegroundJob>,
    /// A file rotation that starts once the write in flight completes.
    pending_rotation: Option<WalDiskOp>,
    /// A WAL write that is ready but waits for an overlapping zero-fill to finish.
    sealed: Option<(WalDiskOp, Option<AppendTicket>)>,
    background: Option<(JobId, WalDiskOp)>,
    next_file: NextFileState,
    next_job: u64,
    outputs: VecDeque<WalOutput>,
}

impl WriteAheadLog {
    /// Beyond `held_bytes_max` in all files, none is kept for a follower.
    pub(super) fn new(
        recovered: &RecoveredRaftState,
        position: WalEndPosition,
        held_bytes_max: u64,
        options: WalOptions,
    ) -> Self {
        let mut log = Self {
            options,
            metadata: recovered.metadata,
            segments: position.segments.into(),
            offset: position.offset,
            filled: position.offset,
            last_index: replay::last_index(recovered),
            hard_state: recovered.hard_state,
            released: LogIndex(0),
            held_after: None,
            held_bytes_max,
            is_disk_space_low: false,
            lacks_inodes: false,
            group: WalEncoder::new(position.crc),
            group_ticket: None,
            group_must_sync: false,
            last_ticket: None,
            average_group_bytes: 0,
            spare_buffer: AppendBuffer::default(),
            foreground: None,
            pending_rotation: None,
            sealed: None,
            background: None,
            next_file: NextFileState::None,
            next_job: 1,
            outputs: VecDeque::new(),
        };
        log.schedule_jobs();
        log
    }

    /// Appends entries and then a hard state to the WAL.
    ///
    /// # Panics
    ///
    /// If tickets do not ascend, an index is skipped, or an entry replaces a committed one.
    pub fn append(&mut self, append: WalAppend) {
        let WalAppend {
            ticket,
            hard_state,
            entries,
            must_sync,
        } = append;
        self.advance_last_ticket(ticket);
        let mut must_sync = must_sync || !entries.is_empty();
        for (position, entry) in entries.iter().enumerate() {
            let index = entry.index.unwrap_or(0);
            let last = self.last_index.0;
            assert!(
                index > 0,
                "a raft entry appended to the WAL must have an index of at least 1"
            );
            // Replay refuses such an entry as damage, so the member could never start again.
            assert!(
                index > self.hard_state.commit.unwrap_or(0),
                "an entry appended to the WAL must not replace a committed one: index {index}"
            );
            assert!(
                if position == 0 {
                    index <= last + 1
                } else {
                    index == last + 1
                },
                "non-contiguous WAL append: an entry with index {index} must not follow {last}"
            );
            self.add_record_to_group(|group| group.write_entry(entry));
            self.last_index = LogIndex(index);
        }
        if let Some(state) = hard_state {
            must_sync |= self.hard_state_needs_sync(&state);
            self.append_hard_state(state);
        }
        self.acknowledge_or_schedule_append(ticket, must_sync);
    }

    /// Records that the state at an index is durable elsewhere, so replay may start there.
    ///
    /// A snapshot from the leader may be beyond the log, in which case `hard_state` must commit it. The hard
    /// state is written second: replay ignores an uncommitted snapshot, so a crash in between is safe.
    ///
    /// # Panics
    ///
    /// If tickets do not ascend or the snapshot is not committed.
    pub fn append_snapshot(
        &mut self,
        ticket: AppendTicket,
        snapshot: &Snapshot,
        hard_state: Option<HardState>,
    ) {
        let index = LogIndex(snapshot.index.unwrap_or(0));
        // A checkpoint lies within the log, and the entries after it stay.
        self.last_index = self.last_index.max(index);
        self.append_snapshot_record(ticket, snapshot, hard_state);
    }

    /// Records a snapshot from the leader, which replaces the whole log. See
    /// [`append_snapshot`](Self::append_snapshot).
    ///
    /// # Panics
    ///
    /// If tickets do not ascend or the snapshot is not committed.
    pub fn append_received_snapshot(
        &mut self,
        ticket: AppendTicket,
        snapshot: &Snapshot,
        hard_state: HardState,
    ) {
        // The entries after the snapshot are void, so the log may become shorter.
        self.last_index = LogIndex(snapshot.index.unwrap_or(0));
        self.append_snapshot_record(ticket, snapshot, Some(hard_state));
    }

    fn append_snapshot_record(
        &mut self,
        ticket: AppendTicket,
        snapshot: &Snapshot,
        hard_state: Option<HardState>,
    ) {
        self.advance_last_ticket(ticket);
        self.add_record_to_group(|group| group.write_snapshot(snapshot));
        if let Some(state) = hard_state {
            self.append_hard_state(state);
        }
        assert!(
            snapshot.index.unwrap_or(0) <= self.hard_state.commit.unwrap_or(0),
            "snapshot index must not exceed the commit index"
        );
        self.acknowledge_or_schedule_append(ticket, true);
    }

    /// Allows removing files that hold only entries up to `index`, subject to [`WalOptions::max_wals`]. A
    /// snapshot record at or after `index` must be durable.
    ///
    /// Source: etcd v3.7.1, `server/storage/wal/wal.go`, `ReleaseLockTo`.
    pub fn release_entries_through(&mut self, index: LogIndex) {
        self.released = self.released.max(index);
        self.schedule_jobs();
    }

    /// No earlier entry can be read back.
    pub fn first_index(&self) -> LogIndex {
        self.segments[0].first_index
    }

    /// Keeps the files with the entries after `index`, for as long as the disk has room for them.
    pub fn hold_entries_after(&mut self, index: Option<LogIndex>) {
        if std::mem::replace(&mut self.held_after, index) != index {
            self.schedule_jobs();
        }
    }

    /// While no file can be created, the current one grows beyond its size, because a rotation would hold up all writes.
    pub fn set_lacks_inodes(&mut self, lacks_inodes: bool) {
        self.lacks_inodes = lacks_inodes;
    }

    /// Tells the WAL whether disk space is low. While it is, only the files needed for recovery are kept.
    pub fn set_disk_space_low(&mut self, is_low: bool) {
        // A full disk may have refused the next file, and in another shortage the rotation would then stop the member.
        if !is_low && matches!(self.next_file, NextFileState::Ready { .. }) {
            self.next_file = NextFileState::None;
        }
        self.is_disk_space_low = is_low;
        self.schedule_jobs();
    }

    /// Forces a write of buffered commit index updates, for shutdown.
    pub fn flush(&mut self) {
        self.group_must_sync |= self.group.buffered_bytes() > 0;
        self.schedule_jobs();
    }

    /// Reports that a job has completed.
    ///
    /// # Panics
    ///
    /// When the job is not in flight.
    pub fn on_job_done(&mut self, job: JobId) {
        match (&self.foreground, &self.background) {
            (Some(InFlightForegroundJob::Write { id, ticket }), _) if *id == job => {
                let ticket = *ticket;
                self.foreground = None;
                self.report_persisted(ticket);
            }
            (Some(InFlightForegroundJob::Rotate { id }), _) if *id == job => {
                self.foreground = None;
                self.report_persisted(None);
            }
            (_, Some((id, _))) if *id == job => self.on_background_job_done(),
            _ => panic!(
                "WAL job {} was reported as completed but is not in flight",
                job.0
            ),
        }
        self.schedule_jobs();
    }

    /// Takes back a finished job's buffer. Allocators return large buffers to the kernel, and faulting in new
    /// pages costs more than filling them.
    pub fn recycle_buffer(&mut self, job: WalJob) {
        let WalDiskOp::Write { mut bytes, .. } = job.work else {
            return;
        };
        let useful = self.average_group_bytes.saturating_mul(SPARE_GROUPS_MAX);
        bytes.clear();
        // The larger buffer is kept, unless it is far larger than the recent writes: a burst must not hold its memory
        // for ever.
        if (self.spare_buffer.capacity()..=useful.min(SPARE_BYTES_MAX)).contains(&bytes.capacity())
        {
            self.spare_buffer = bytes;
        } else if self.spare_buffer.capacity() > useful {
            self.spare_buffer = AppendBuffer::default();
        }
    }

    /// Returns the oldest queued output.
    pub fn take_output(&mut self) -> Option<WalOutput> {
        self.outputs.pop_front()
    }

    /// Bytes buffered for the next write. Callers use this for backpressure.
    #[must_use]
    pub fn buffered_bytes(&self) -> usize {
        self.group.buffered_bytes()
    }

    /// The zeros ahead of the records. Writing over them takes neither disk space nor a file.
    #[must_use]
    pub fn zeroed_bytes(&self) -> u64 {
        (self.filled - self.offset).saturating_sub(self.buffered_bytes() as u64)
    }

    /// Whether less than a quarter of the current file is left.
    #[must_use]
    pub fn is_file_nearly_full(&self) -> bool {
        self.offset > self.options.file_bytes / 4 * 3
    }

    /// The last entry's index, or the snapshot's if there are no entries.
    #[must_use]
    pub fn last_index(&self) -> LogIndex {
        self.last_index
    }

    /// Checks the invariants.
    ///
    /// # Panics
    ///
    /// If one is violated.
    pub fn check_invariants(&self) {
        assert!(
            !self.segments.is_empty(),
            "the WAL must have a current file"
        );
        assert!(
            self.filled >= self.offset,
            "the WAL file's initialized region must reach at least to the write offset"
        );
        assert!(
            self.offset.is_multiple_of(8),
            "the WAL offset must be frame-aligned"
        );
        let mut files = self.segments.iter().zip(self.segments.iter().skip(1));
        assert!(
            files.all(|(a, b)| a.sequence + 1 == b.sequence),
            "WAL file sequence numbers must be consecutive"
        );
        assert!(
            self.group_ticket <= self.last_ticket,
            "the pending WAL write batch must not have a sequence number beyond the last append's"
        );
    }

    fn advance_last_ticket(&mut self, ticket: AppendTicket) {
        assert!(
            self.last_ticket < Some(ticket),
            "the sequence numbers (tickets) of WAL appends must increase"
        );
        self.last_ticket = Some(ticket);
    }

    fn add_record_to_group(&mut self, encode: impl FnOnce(&mut WalEncoder)) {
        if self.group.buffered_bytes() == 0 {
            self.group.start_group(self.offset);
        }
        encode(&mut self.group);
    }

    fn append_hard_state(&mut self, state: HardState) {
        if !is_empty_hard_state(&state) {
            self.add_record_to_group(|group| group.write_hard_state(&state));
            self.hard_state = state;
        }
    }

    fn acknowledge_or_schedule_append(&mut self, ticket: AppendTicket, must_sync: bool) {
        self.group_ticket = Some(ticket);
        self.group_must_sync |= must_sync;
        if !self.group_must_sync && self.foreground.is_none() && self.sealed.is_none() {
            // Nothing before this append is waiting for the disk, and it needs no sync itself, so it can be reported at
            // once.
            self.report_persisted(None);
        }
        self.group_must_sync |= self.group.buffered_bytes() >= WAITING_BYTES_MAX;
        self.schedule_jobs();
    }

    /// Reports appends as persisted, up to the one just written or a later one that needs no sync.
    fn report_persisted(&mut self, written: Option<AppendTicket>) {
        // Appends in the next group that need no sync were only waiting for this job. One that needs a sync holds them
        // all back.
        let waiting = if self.group_must_sync {
            None
        } else {
            self.group_ticket.take()
        };
        if let Some(ticket) = written.max(waiting) {
            self.outputs.push_back(WalOutput::Persisted(ticket));
        }
    }

    /// Whether a hard state must be synced to the WAL. A new term or vote must be durable; a new commit index
    /// need not be.
    ///
    /// Source: raft v3.7 line, `node.go`, `MustSync`.
    fn hard_state_needs_sync(&self, state: &HardState) -> bool {
        state.term.unwrap_or(0) != self.hard_state.term.unwrap_or(0)
            || state.vote.unwrap_or(0) != self.hard_state.vote.unwrap_or(0)
    }

    fn current_file(&self) -> WalFileName {
        *self
            .segments
            .back()
            .expect("the WAL must have a current file")
    }

    fn schedule_jobs(&mut self) {
        self.schedule_foreground_job();
        self.schedule_background_job();
    }

    fn schedule_foreground_job(&mut self) {
        if self.foreground.is_some() {
            return;
        }
        // A pending rotation goes first, because the buffered records belong into the next file.
        if self.sealed.is_none() && self.pending_rotation.is_none() && self.group_must_sync {
            self.seal_buffered_records_into_write();
        }
        if let Some((write, ticket)) = self.sealed.take() {
            if self.conflicts_with_running_zero_fill(&write) {
                // The zeros could land after the records and overwrite them, so the write waits.
                self.sealed = Some((write, ticket));
                return;
            }
            let id = self.emit_job(write);
            self.foreground = Some(InFlightForegroundJob::Write { id, ticket });
        } else if let Some(mut rotation) = self.pending_rotation.take() {
            if self.conflicts_with_running_zero_fill(&rotation) {
                self.pending_rotation = Some(rotation);
                return;
            }
            self.choose_file_for_rotation(&mut rotation);
            let id = self.emit_job(rotation);
            self.foreground = Some(InFlightForegroundJob::Rotate { id });
        }
    }

    /// Turns the buffered records into a WAL write, followed by a rotation if it fills the file.
    fn seal_buffered_records_into_write(&mut self) {
        let segment = self.current_file();
        let offset = self.offset;
        assert!(
            offset.is_multiple_of(8),
            "a WAL write must begin at a frame boundary"
        );
        let bytes = self
            .group
            .swap_buffer(std::mem::take(&mut self.spare_buffer));
        self.average_group_bytes = (self.average_group_bytes * (GROUP_AVERAGE_WINDOW - 1)
            + bytes.len())
            / GROUP_AVERAGE_WINDOW;
        self.offset += bytes.len() as u64;
        self.filled = self.filled.max(padded_append_end(offset, bytes.len()));
        self.group_must_sync = false;
        let ticket = self.group_ticket.take();
        self.sealed = Some((
            WalDiskOp::Write {
                segment,
                offset,
                bytes,
            },
            ticket,
        ));
        if self.offset >= self.options.file_bytes && !self.lacks_inodes {
            self.plan_file_rotation();
        }
    }

    fn plan_file_rotation(&mut self) {
        let full = self.current_file();
        let next = WalFileName {
            sequence: full.sequence + 1,
            first_index: LogIndex(self.last_index.0 + 1),
        };
        self.group.write_crc_record();
        self.group.write_metadata(&self.metadata);
        // The file repeats the hard state, so that the older files can be removed.
        if !is_empty_hard_state(&self.hard_state) {
            self.group.write_hard_state(&self.hard_state);
        }
        // Marks the WAL file as one in which each write starts with a checksum record; see `torn_tail`.
        self.group.write_crc_record();
        let head = self.group.take_bytes();
        let used = self.offset;
        self.offset = head.len() as u64;
        self.filled = self.offset;
        self.segments.push_back(next);
        let spare = WalTempName::Zero;
        self.pending_rotation = Some(WalDiskOp::Rotate {
            full,
            used,
            next,
            head,
            spare,
            prepared: false,
        });
    }

    /// Chooses the file that the WAL rotates to: the preallocated one if it is ready, and otherwise a free
    /// temporary name.
    fn choose_file_for_rotation(&mut self, rotation: &mut WalDiskOp) {
        let WalDiskOp::Rotate {
            spare, prepared, ..
        } = rotation
        else {
            return;
        };
        (*spare, *prepared) = match self.next_file {
            NextFileState::Ready { spare, zeros } => {
                self.next_file = NextFileState::None;
                self.filled = self.filled.max(zeros);
                (spare, true)
            }
            // The background job still has its file, so the rotation creates one under the other name.
            NextFileState::Preparing(spare) => (spare.other(), false),
            NextFileState::None => (WalTempName::Zero, false),
        };
    }

    fn conflicts_with_running_zero_fill(&self, work: &WalDiskOp) -> bool {
        let Some((
            _,
            WalDiskOp::ZeroFill {
                offset: zeros_from, ..
            },
        )) = &self.background
        else {
            return false;
        };
        match work {
            WalDiskOp::Write { offset, bytes, .. } => {
                padded_append_end(*offset, bytes.len()) > *zeros_from
            }
            // A rotation truncates the full file, which a zero-fill in flight could extend again.
            WalDiskOp::Rotate { .. } => true,
            WalDiskOp::ZeroFill { .. }
            | WalDiskOp::PrepareNextFile { .. }
            | WalDiskOp::Remove { .. } => false,
        }
    }

    fn schedule_background_job(&mut self) {
        if self.background.is_some() {
            return;
        }
        // Writes wait soonest for the zeros, then for the next file, and never for a removal.
        let Some(work) = self
            .next_zero_fill_job()
            .or_else(|| self.next_file_preparation_job())
            .or_else(|| self.next_file_removal_job())
        else {
            return;
        };
        match &work {
            WalDiskOp::ZeroFill { offset, length, .. } => self.filled = offset + length,
            WalDiskOp::PrepareNextFile { spare, .. } => {
                self.next_file = NextFileState::Preparing(*spare);
            }
            WalDiskOp::Write { .. } | WalDiskOp::Rotate { .. } | WalDiskOp::Remove { .. } => {}
        }
        let id = self.emit_job(work.clone());
        self.background = Some((id, work));
    }

    fn on_background_job_done(&mut self) {
        match self.background.take() {
            Some((_, WalDiskOp::PrepareNextFile { spare, zeros })) => {
                self.next_file = NextFileState::Ready { spare, zeros };
            }
            Some((_, WalDiskOp::Remove { segment })) => {
                let removed = self.segments.pop_front();
                assert_eq!(
                    removed,
                    Some(segment),
                    "WAL files must be removed oldest first"
                );
            }
            Some((
                _,
                WalDiskOp::ZeroFill { .. } | WalDiskOp::Write { .. } | WalDiskOp::Rotate { .. },
            ))
            | None => {}
        }
    }

    fn next_zero_fill_job(&self) -> Option<WalDiskOp> {
        let ahead = self.options.zero_fill_bytes;
        let wanted = self.options.file_bytes.min(self.offset + ahead);
        assert!(
            self.filled >= self.offset,
            "a zero-fill must not begin before the end of the sealed records"
        );
        // Zeros are added only when half of the distance is used up, so that each job is worth its sync.
        let enough = self.filled - self.offset >= ahead.div_ceil(2) || self.filled >= wanted;
        if self.is_rotating() || enough || self.has_large_groups() {
            return None;
        }
        let boundary = (self.filled + 1).next_multiple_of(ZERO_STEP_BYTES);
        let length = wanted.min(boundary) - self.filled;
        Some(WalDiskOp::ZeroFill {
            segment: self.current_file(),
            offset: self.filled,
            length,
        })
    }

    /// Returns the job that preallocates the next WAL file, once the current one is a quarter full.
    fn next_file_preparation_job(&self) -> Option<WalDiskOp> {
        let zeros = self.initial_zero_fill_bytes();
        let is_wanted = self.offset >= self.options.file_bytes / FULL_ALLOCATION_DIVISOR;
        (is_wanted && self.next_file == NextFileState::None && !self.is_rotating()).then_some(
            WalDiskOp::PrepareNextFile {
                spare: WalTempName::Zero,
                zeros,
            },
        )
    }

    /// Whether a WAL rotation is queued or running. No next file may be prepared meanwhile, because both may
    /// use the same temporary name.
    fn is_rotating(&self) -> bool {
        self.pending_rotation.is_some()
            || matches!(self.foreground, Some(InFlightForegroundJob::Rotate { .. }))
    }

    fn initial_zero_fill_bytes(&self) -> u64 {
        if self.has_large_groups() {
            return 0;
        }
        self.options.zero_fill_bytes.min(self.options.file_bytes)
    }

    fn has_large_groups(&self) -> bool {
        self.average_group_bytes > ZERO_GROUP_BYTES_MAX
    }

    fn next_file_removal_job(&self) -> Option<WalDiskOp> {
        // A low disk overrides `max_wals`, also the value 0 that keeps all files.
        let keep = if self.is_disk_space_low {
            1
        } else {
            self.options.max_wals
        };
        let (oldest, second) = (self.segments.front()?, self.segments.get(1)?);
        // The snapshot record that released an index follows that index's entry. It is therefore in the
        // second file or later, and replay still finds it.
        let has_room = !self.is_disk_space_low
            && self.segments.len() as u64 <= self.held_bytes_max / self.options.file_bytes;
        let is_held = has_room
            && self
                .held_after
                .is_some_and(|it| second.first_index.0 > it.0 + 1);
        let is_obsolete = second.first_index <= self.released && !is_held;
        (keep != 0 && self.segments.len() > keep && is_obsolete && !self.is_rotating())
            .then_some(WalDiskOp::Remove { segment: *oldest })
    }

    fn emit_job(&mut self, work: WalDiskOp) -> JobId {
        let id = JobId(self.next_job);
        self.next_job += 1;
        self.outputs.push_back(WalOutput::Job(WalJob {
            id,
            work,
            is_disk_space_low: self.is_disk_space_low,
        }));
        id
    }
}

/// Whether term, vote and commit index are all zero. etcd does not write such a hard state to the WAL.
fn is_empty_hard_state(state: &HardState) -> bool {
    [state.term, state.vote, state.commit]
        .iter()
        .all(|field| field.unwrap_or(0) == 0)
}
