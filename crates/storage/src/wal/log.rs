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
//! - No group overlaps a zero-fill in flight, and no zero-fill starts before the end of the sealed data.
//! - Files are removed one at a time, oldest first. The current file is never removed.

use std::collections::VecDeque;

use kvorum_proto::ids::LogIndex;
use kvorum_proto::raftpb::{Entry, HardState};
use kvorum_proto::walpb::Snapshot;

use super::frame::{Encoder, Metadata};
use super::job::{Job, JobId, Lane, Work};
use super::segment::{SegmentName, Spare};
use super::{Options, USED_PART};

/// Maximum size of one zero-fill job, which bounds the wait of a write that catches up with it.
const ZERO_STEP_BYTES: u64 = 1 << 20;
/// Zero-filling pauses while the average group is larger than this.
const ZERO_GROUP_BYTES_MAX: usize = 128 << 10;
/// Smoothing factor for the moving average of group sizes.
const USUAL_GROUPS: usize = 8;
/// A write buffer is reused if its capacity is at most this many average groups, and at most
/// [`SPARE_BYTES_MAX`].
const SPARE_GROUPS_MAX: usize = 8;
/// See [`SPARE_GROUPS_MAX`].
const SPARE_BYTES_MAX: usize = 32 << 20;
/// Buffered commit index updates force a write at this size.
const WAITING_BYTES_MAX: usize = 64 << 10;

/// The sequence number of an append.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Ticket(pub u64);

/// Entries and a hard state to append to the WAL.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Append {
    /// Reported in [`Output::Persisted`].
    pub ticket: Ticket,
    /// The hard state, if it changed.
    pub hard_state: Option<HardState>,
    /// Consecutive entries. If the first is at or below the last index, they replace the log's tail.
    pub entries: Vec<Entry>,
    /// Whether Raft requires a sync. Entries, a new term and a new vote are always synced.
    pub must_sync: bool,
}

/// An output of the WAL state machine.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Output {
    /// Run this on the executor of its lane, then call [`Log::done`].
    Job(Job),
    /// All appends up to this ticket are durable, except for updates of only the commit index.
    Persisted(Ticket),
}

#[derive(Debug)]
pub(super) struct Position {
    pub(super) metadata: Metadata,
    /// The files, oldest first; the last is the current one.
    pub(super) segments: VecDeque<SegmentName>,
    /// End of the valid bytes in the current file, a multiple of eight.
    pub(super) offset: u64,
    /// Checksum of the last record.
    pub(super) crc: u32,
    pub(super) last_index: LogIndex,
    pub(super) hard_state: HardState,
}

#[derive(Debug)]
enum Flight {
    Write { id: JobId, ticket: Option<Ticket> },
    Cut { id: JobId },
}

#[derive(Debug, PartialEq, Eq)]
enum Next {
    None,
    Preparing(Spare),
    Ready(Spare),
}

/// The write-ahead log of one member.
#[derive(Debug)]
pub struct Log {
    options: Options,
    metadata: Metadata,
    segments: VecDeque<SegmentName>,
    /// End of the sealed data in the current file.
    offset: u64,
    /// The current file is filled with zeros or groups up to here. At least `offset`.
    filled: u64,
    last_index: LogIndex,
    hard_state: HardState,
    released: LogIndex,
    is_short: bool,

    /// The current group. Either empty or starts with a checksum record.
    group: Encoder,
    group_ticket: Option<Ticket>,
    group_must_sync: bool,
    last_ticket: Option<Ticket>,
    /// Moving average.
    group_bytes_usual: usize,
    /// An empty buffer for the next group.
    spare: Vec<u8>,

    foreground: Option<Flight>,
    /// Runs after the write in flight.
    cut: Option<Work>,
    /// A sealed group that is waiting for an overlapping zero-fill.
    sealed: Option<(Work, Option<Ticket>)>,
    background: Option<(JobId, Work)>,
    next: Next,
    next_job: u64,
    outputs: VecDeque<Output>,
}

impl Log {
    pub(super) fn new(position: Position, options: Options) -> Self {
        let mut log = Self {
            options,
            metadata: position.metadata,
            segments: position.segments,
            offset: position.offset,
            filled: position.offset,
            last_index: position.last_index,
            hard_state: position.hard_state,
            released: LogIndex(0),
            is_short: false,
            group: Encoder::new(position.crc),
            group_ticket: None,
            group_must_sync: false,
            last_ticket: None,
            group_bytes_usual: 0,
            spare: Vec::new(),
            foreground: None,
            cut: None,
            sealed: None,
            background: None,
            next: Next::None,
            next_job: 1,
            outputs: VecDeque::new(),
        };
        log.advance();
        log
    }

    /// Logs entries and a hard state, in that order.
    ///
    /// # Panics
    ///
    /// If tickets do not ascend or an index is skipped.
    pub fn append(&mut self, append: Append) {
        let Append {
            ticket,
            hard_state,
            entries,
            must_sync,
        } = append;
        self.take_ticket(ticket);
        let mut must_sync = must_sync || !entries.is_empty();
        for (position, entry) in entries.iter().enumerate() {
            let index = entry.index.unwrap_or(0);
            let last = self.last_index.0;
            assert!(index > 0, "entries are numbered from 1");
            assert!(
                if position == 0 {
                    index <= last + 1
                } else {
                    index == last + 1
                },
                "an entry with index {index} must not follow {last}"
            );
            self.record(|group| group.entry(entry));
            self.last_index = LogIndex(index);
        }
        if let Some(state) = hard_state {
            must_sync |= self.hard_state_needs_sync(&state);
            self.state(state);
        }
        self.finish_append(ticket, must_sync);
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
        ticket: Ticket,
        snapshot: &Snapshot,
        hard_state: Option<HardState>,
    ) {
        let index = LogIndex(snapshot.index.unwrap_or(0));
        self.last_index = self.last_index.max(index);
        self.snapshot(ticket, snapshot, hard_state);
    }

    /// Records a snapshot from the leader, which replaces the whole log. See
    /// [`append_snapshot`](Self::append_snapshot).
    ///
    /// # Panics
    ///
    /// If tickets do not ascend or the snapshot is not committed.
    pub fn append_received_snapshot(
        &mut self,
        ticket: Ticket,
        snapshot: &Snapshot,
        hard_state: HardState,
    ) {
        self.last_index = LogIndex(snapshot.index.unwrap_or(0));
        self.snapshot(ticket, snapshot, Some(hard_state));
    }

    fn snapshot(&mut self, ticket: Ticket, snapshot: &Snapshot, hard_state: Option<HardState>) {
        self.take_ticket(ticket);
        self.record(|group| group.snapshot(snapshot));
        if let Some(state) = hard_state {
            self.state(state);
        }
        assert!(
            snapshot.index.unwrap_or(0) <= self.hard_state.commit.unwrap_or(0),
            "snapshot index must not exceed the commit index"
        );
        self.finish_append(ticket, true);
    }

    /// Allows removing files that hold only entries up to `index`, subject to [`Options::max_wals`]. A
    /// snapshot record at or after `index` must be durable.
    ///
    /// Source: etcd v3.7.1, `server/storage/wal/wal.go`, `ReleaseLockTo`.
    pub fn release(&mut self, index: LogIndex) {
        self.released = self.released.max(index);
        self.advance();
    }

    /// While disk space is low, only the files needed for recovery are kept.
    pub fn set_short(&mut self, is_low: bool) {
        self.is_short = is_low;
        self.advance();
    }

    /// Forces a write of buffered commit index updates, for shutdown.
    pub fn flush(&mut self) {
        self.group_must_sync |= self.group.length() > 0;
        self.advance();
    }

    /// Reports that a job has completed.
    ///
    /// # Panics
    ///
    /// When the job is not in flight.
    pub fn done(&mut self, job: JobId) {
        match (&self.foreground, &self.background) {
            (Some(Flight::Write { id, ticket }), _) if *id == job => {
                let ticket = *ticket;
                self.foreground = None;
                self.persisted(ticket);
            }
            (Some(Flight::Cut { id }), _) if *id == job => {
                self.foreground = None;
                self.persisted(None);
            }
            (_, Some((id, _))) if *id == job => self.background_done(),
            _ => panic!("job {} is not in flight", job.0),
        }
        self.advance();
    }

    /// Takes back a finished job's buffer. Allocators return large buffers to the kernel, and faulting in new
    /// pages costs more than filling them.
    pub fn reuse(&mut self, job: Job) {
        let Work::Write { mut bytes, .. } = job.work else {
            return;
        };
        let useful = self.group_bytes_usual.saturating_mul(SPARE_GROUPS_MAX);
        bytes.clear();
        if (self.spare.capacity()..=useful.min(SPARE_BYTES_MAX)).contains(&bytes.capacity()) {
            self.spare = bytes;
        } else if self.spare.capacity() > useful {
            self.spare = Vec::new();
        }
    }

    /// Returns the oldest queued output.
    pub fn take_output(&mut self) -> Option<Output> {
        self.outputs.pop_front()
    }

    /// Bytes buffered for the next write. Callers use this for backpressure.
    #[must_use]
    pub fn waiting_bytes(&self) -> usize {
        self.group.length()
    }

    /// Whether no foreground job is in flight or pending.
    #[must_use]
    pub fn is_idle(&self) -> bool {
        self.foreground.is_none()
            && self.sealed.is_none()
            && self.cut.is_none()
            && !self.group_must_sync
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
        assert!(!self.segments.is_empty(), "there is a current file");
        assert!(
            self.filled >= self.offset,
            "filled range must cover the sealed data"
        );
        assert!(self.offset.is_multiple_of(8), "groups are whole frames");
        let mut files = self.segments.iter().zip(self.segments.iter().skip(1));
        assert!(
            files.all(|(a, b)| a.sequence + 1 == b.sequence),
            "file sequence numbers must be consecutive"
        );
        assert!(
            self.group_ticket <= self.last_ticket,
            "the group holds the newest tickets"
        );
    }

    fn take_ticket(&mut self, ticket: Ticket) {
        assert!(self.last_ticket < Some(ticket), "tickets ascend");
        self.last_ticket = Some(ticket);
    }

    fn record(&mut self, encode: impl FnOnce(&mut Encoder)) {
        if self.group.length() == 0 {
            self.group.checksum();
        }
        encode(&mut self.group);
    }

    fn state(&mut self, state: HardState) {
        if !is_empty(&state) {
            self.record(|group| group.state(&state));
            self.hard_state = state;
        }
    }

    fn finish_append(&mut self, ticket: Ticket, must_sync: bool) {
        self.group_ticket = Some(ticket);
        self.group_must_sync |= must_sync;
        if !self.group_must_sync && self.foreground.is_none() && self.sealed.is_none() {
            self.persisted(None);
        }
        self.group_must_sync |= self.group.length() >= WAITING_BYTES_MAX;
        self.advance();
    }

    /// Reports the ticket just written, or a later one whose append needs no sync.
    fn persisted(&mut self, written: Option<Ticket>) {
        let waiting = if self.group_must_sync {
            None
        } else {
            self.group_ticket.take()
        };
        if let Some(ticket) = written.max(waiting) {
            self.outputs.push_back(Output::Persisted(ticket));
        }
    }

    /// Term and vote must be durable; the commit index need not be.
    ///
    /// Source: raft v3.7 line, `node.go`, `MustSync`.
    fn hard_state_needs_sync(&self, state: &HardState) -> bool {
        state.term.unwrap_or(0) != self.hard_state.term.unwrap_or(0)
            || state.vote.unwrap_or(0) != self.hard_state.vote.unwrap_or(0)
    }

    fn current(&self) -> SegmentName {
        *self
            .segments
            .back()
            .expect("a log has at least its current file")
    }

    fn advance(&mut self) {
        self.advance_foreground();
        self.advance_background();
    }

    fn advance_foreground(&mut self) {
        if self.foreground.is_some() {
            return;
        }
        if self.sealed.is_none() && self.cut.is_none() && self.group_must_sync {
            self.seal();
        }
        if let Some((write, ticket)) = self.sealed.take() {
            if self.zero_fill_in_the_way(&write) {
                self.sealed = Some((write, ticket));
                return;
            }
            let id = self.hand_out(write);
            self.foreground = Some(Flight::Write { id, ticket });
        } else if let Some(rotation) = self.cut.take() {
            if self.zero_fill_in_the_way(&rotation) {
                self.cut = Some(rotation);
                return;
            }
            let rotation = self.with_spare(rotation);
            let id = self.hand_out(rotation);
            self.foreground = Some(Flight::Cut { id });
        }
    }

    /// Turns the group into a write, followed by a rotation if it fills the file.
    fn seal(&mut self) {
        let segment = self.current();
        let offset = self.offset;
        let bytes = self.group.replace_bytes(std::mem::take(&mut self.spare));
        self.group_bytes_usual =
            (self.group_bytes_usual * (USUAL_GROUPS - 1) + bytes.len()) / USUAL_GROUPS;
        self.offset += bytes.len() as u64;
        self.filled = self.filled.max(self.offset);
        self.group_must_sync = false;
        let ticket = self.group_ticket.take();
        self.sealed = Some((
            Work::Write {
                segment,
                offset,
                bytes,
            },
            ticket,
        ));
        if self.offset >= self.options.segment_bytes {
            self.plan_cut();
        }
    }

    fn plan_cut(&mut self) {
        let full = self.current();
        let next = SegmentName {
            sequence: full.sequence + 1,
            first_index: LogIndex(self.last_index.0 + 1),
        };
        self.group.checksum();
        self.group.metadata(&self.metadata);
        if !is_empty(&self.hard_state) {
            self.group.state(&self.hard_state);
        }
        // Marks the file as one whose groups start with a checksum record; see `torn_tail`.
        self.group.checksum();
        let head = self.group.take_bytes();
        let used = self.offset;
        self.offset = head.len() as u64;
        self.filled = self.offset;
        self.segments.push_back(next);
        let spare = Spare::Zero;
        self.cut = Some(Work::Cut {
            full,
            used,
            next,
            head,
            spare,
            prepared: false,
        });
    }

    /// Uses the prepared file if it is ready, and otherwise a temporary name that is free.
    fn with_spare(&mut self, rotation: Work) -> Work {
        let Work::Cut {
            full,
            used,
            next,
            head,
            ..
        } = rotation
        else {
            return rotation;
        };
        let (spare, prepared) = match self.next {
            Next::Ready(spare) => {
                self.next = Next::None;
                self.filled = self.filled.max(self.zeros_of_spare());
                (spare, true)
            }
            Next::Preparing(spare) => (spare.other(), false),
            Next::None => (Spare::Zero, false),
        };
        Work::Cut {
            full,
            used,
            next,
            head,
            spare,
            prepared,
        }
    }

    fn zero_fill_in_the_way(&self, work: &Work) -> bool {
        let Some((
            _,
            Work::ZeroAhead {
                offset: zeros_from, ..
            },
        )) = &self.background
        else {
            return false;
        };
        match work {
            Work::Write { offset, bytes, .. } => offset + bytes.len() as u64 > *zeros_from,
            Work::Cut { .. } => true,
            Work::ZeroAhead { .. } | Work::Prepare { .. } | Work::Remove { .. } => false,
        }
    }

    fn advance_background(&mut self) {
        if self.background.is_some() {
            return;
        }
        let Some(work) = self
            .zero_ahead()
            .or_else(|| self.prepare())
            .or_else(|| self.remove())
        else {
            return;
        };
        match &work {
            Work::ZeroAhead { offset, length, .. } => self.filled = offset + length,
            Work::Prepare { spare, .. } => self.next = Next::Preparing(*spare),
            Work::Write { .. } | Work::Cut { .. } | Work::Remove { .. } => {}
        }
        let id = self.hand_out(work.clone());
        self.background = Some((id, work));
    }

    fn background_done(&mut self) {
        match self.background.take() {
            Some((_, Work::Prepare { spare, .. })) => self.next = Next::Ready(spare),
            Some((_, Work::Remove { segment })) => {
                let removed = self.segments.pop_front();
                assert_eq!(removed, Some(segment), "files are removed oldest first");
            }
            Some((_, Work::ZeroAhead { .. } | Work::Write { .. } | Work::Cut { .. })) | None => {}
        }
    }

    fn zero_ahead(&self) -> Option<Work> {
        let is_rotating = self.cut.is_some() || matches!(self.foreground, Some(Flight::Cut { .. }));
        let ahead = self.options.ahead_bytes;
        let wanted = self.options.segment_bytes.min(self.offset + ahead);
        let enough = self.filled - self.offset >= ahead.div_ceil(2) || self.filled >= wanted;
        if is_rotating || enough || self.group_bytes_usual > ZERO_GROUP_BYTES_MAX {
            return None;
        }
        let length = ZERO_STEP_BYTES.min(wanted - self.filled);
        Some(Work::ZeroAhead {
            segment: self.current(),
            offset: self.filled,
            length,
        })
    }

    /// Prepares the next file early, but not for a nearly empty WAL.
    fn prepare(&self) -> Option<Work> {
        let zeros = self.zeros_of_spare();
        let is_wanted = self.offset >= self.options.segment_bytes / USED_PART;
        let is_rotating = self.cut.is_some() || self.foreground_cut().is_some();
        (is_wanted && self.next == Next::None && !is_rotating).then_some(Work::Prepare {
            spare: Spare::Zero,
            zeros,
        })
    }

    /// No file may be prepared meanwhile, because the rotation may use the same temporary name.
    fn foreground_cut(&self) -> Option<JobId> {
        match self.foreground {
            Some(Flight::Cut { id }) => Some(id),
            Some(Flight::Write { .. }) | None => None,
        }
    }

    fn zeros_of_spare(&self) -> u64 {
        self.options.ahead_bytes.min(self.options.segment_bytes)
    }

    fn remove(&self) -> Option<Work> {
        let keep = if self.is_short {
            1
        } else {
            self.options.max_wals
        };
        let (oldest, second) = (self.segments.front()?, self.segments.get(1)?);
        // The snapshot record that released an index follows that index's entry. It is therefore in the
        // second file or later, and replay still finds it.
        let is_obsolete = second.first_index <= self.released;
        let busy = self.cut.is_some() || self.foreground_cut().is_some();
        (keep != 0 && self.segments.len() > keep && is_obsolete && !busy)
            .then_some(Work::Remove { segment: *oldest })
    }

    fn hand_out(&mut self, work: Work) -> JobId {
        let id = JobId(self.next_job);
        self.next_job += 1;
        let job = Job { id, work };
        debug_assert!(matches!(job.lane(), Lane::Foreground | Lane::Background));
        self.outputs.push_back(Output::Job(job));
        id
    }
}

/// etcd does not write an all-zero hard state.
fn is_empty(state: &HardState) -> bool {
    [state.term, state.vote, state.commit]
        .iter()
        .all(|field| field.unwrap_or(0) == 0)
}
