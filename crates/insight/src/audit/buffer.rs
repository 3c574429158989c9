//! Decides which lines the audit log gets, and holds them until they are written. Has no clock and no file.
//!
//! Invariant: each log index up to `covered` has a line, lies in a `gap` line, or needs no line.

use std::net::IpAddr;

use chrono::{DateTime, SecondsFormat, Utc};
use kvorum_member::apply::JournalEntry;
use kvorum_member::times::TimeBounds;
use kvorum_mvcc::KeyEvent;
use kvorum_proto::ids::LogIndex;

use super::line::{LastText, Line};
use crate::span::RESERVED;

/// Lines are dropped while this much waits for the file. Calls get only half, so that they cannot crowd out writes.
pub(super) const BUFFER_BYTES_MAX: usize = 8 << 20;

pub(super) const DENIALS_PER_SECOND_MAX: u32 = 100;

/// A call that leaves no log entry, or whose entry does not name the caller.
#[derive(Debug, Default)]
pub struct AuditedCall<'a> {
    /// The gRPC method, such as `Snapshot`.
    pub method: &'a str,
    /// The user or certificate name; empty if unknown.
    pub user: &'a str,
    /// The client's address.
    pub address: Option<IpAddr>,
    /// The request's first key, or empty.
    pub key: &'a [u8],
    /// Why the call was denied; empty if it was allowed.
    pub error: &'a str,
}

/// When an entry was applied, and where its request came from.
#[derive(Default)]
pub(crate) struct Origin<'a> {
    pub(crate) applied: DateTime<Utc>,
    /// The entry was not committed before this second; 0 if unknown.
    pub(crate) earliest: u32,
    pub(crate) address: Option<IpAddr>,
    pub(crate) member: &'a str,
}

#[derive(Default)]
pub(crate) struct AuditBuffer {
    excluded: Vec<Vec<u8>>,
    text: String,
    /// The file covers the log up to this index, and together with `text` up to `covered`.
    written: u64,
    covered: u64,
    applied: u64,
    /// The current second, and the denials in it.
    denials: (i64, u32),
    /// Calls without a line since the last `dropped` line, and the second of that line.
    dropped_calls: (u64, i64),
    /// Lines lost since the last [`AuditBuffer::take_lost`].
    lost: u64,
    /// The entries and calls in `text`.
    lines: u64,
    stamps: Stamps,
}

/// Lines on their way to the file.
#[derive(Default)]
pub(super) struct Batch {
    pub(super) text: String,
    covered: u64,
    lines: u64,
}

#[derive(Default)]
struct Stamps {
    time: LastText<i64>,
    earliest: LastText<u32>,
    address: LastText<IpAddr>,
}

impl AuditBuffer {
    /// `written` is the last index in the file, or 0.
    pub(super) fn new(written: u64, excluded: Vec<Vec<u8>>) -> Self {
        Self {
            excluded,
            written,
            covered: written,
            ..Self::default()
        }
    }

    /// Continues after the file's last index, at a member whose state is at `applied` and whose log ends at `last`.
    pub(crate) fn start(&mut self, applied: LogIndex, last: LogIndex, now: DateTime<Utc>) {
        // The file is from another data directory, as after a restore. Skipping its indexes would lose new writes.
        if self.written > last.0 {
            (self.written, self.covered) = (0, 0);
        }
        self.applied = applied.0;
        self.add_marker("start", now);
    }

    /// Keeps the replay up to `committed` out of a file without entries. If an earlier file had them, it was moved away.
    pub(crate) fn skip_replay_if_new(&mut self, committed: LogIndex) {
        if self.written == 0 {
            self.add_gap_up_to(committed.0);
        }
    }

    /// Tells the next start that the entries after the last line needed none.
    pub(super) fn stop(&mut self, now: DateTime<Utc>) {
        self.report_dropped_calls(now);
        self.add_marker("stop", now);
    }

    /// Notes the applied index, which a snapshot raises without entries.
    pub(crate) fn skip_to(&mut self, applied: LogIndex) {
        self.applied = applied.0;
    }

    pub(crate) fn add_entry(&mut self, entry: &JournalEntry, origin: &Origin<'_>) {
        let index = entry.index.0;
        self.applied = index;
        // An earlier run has logged it.
        if index <= self.covered {
            return;
        }
        let needs_line = !entry.operation.is_empty() && !self.is_excluded(entry);
        if self.text.len() >= BUFFER_BYTES_MAX {
            self.lost += u64::from(needs_line);
            return;
        }
        self.add_gap_up_to(index - 1);
        self.covered = index;
        if needs_line {
            self.add_entry_line(entry, origin);
        }
    }

    pub(super) fn add_call(&mut self, call: &AuditedCall<'_>, now: DateTime<Utc>) {
        let is_denied = !call.error.is_empty();
        if self.denials.0 != now.timestamp() {
            self.denials = (now.timestamp(), 0);
        }
        self.denials.1 += u32::from(is_denied);
        let is_limited = is_denied && self.denials.1 > DENIALS_PER_SECOND_MAX;
        if is_limited || self.text.len() >= BUFFER_BYTES_MAX / 2 {
            self.dropped_calls.0 += 1;
            self.lost += u64::from(!is_limited);
            return;
        }
        self.lines += 1;
        let mut line = Line::new(&mut self.text, if is_denied { "denied" } else { "call" });
        self.stamps.add_to(&mut line, "ts", now, call.address);
        line.text("user", call.user)
            .text("method", call.method)
            .text("key", call.key)
            .text("error", call.error);
    }

    pub(super) fn has_work(&self) -> bool {
        !self.text.is_empty() || self.covered < self.applied || self.dropped_calls.0 > 0
    }

    /// Moves the waiting lines into `batch`. [`AuditBuffer::finish_batch`] must follow.
    pub(super) fn take_batch(&mut self, batch: &mut Batch, now: DateTime<Utc>) {
        self.add_gap_up_to(self.applied);
        if self.dropped_calls.1 != now.timestamp() {
            self.report_dropped_calls(now);
        }
        batch.text.clear();
        std::mem::swap(&mut batch.text, &mut self.text);
        (batch.covered, batch.lines) = (self.covered, std::mem::take(&mut self.lines));
    }

    /// A batch that was not written becomes a gap at the start of the next.
    pub(super) fn finish_batch(&mut self, batch: &Batch, is_written: bool) {
        if is_written {
            self.written = batch.covered;
            return;
        }
        self.lost += batch.lines;
        let mut gap = String::new();
        push_gap(&mut gap, self.written, batch.covered);
        self.text.insert_str(0, &gap);
    }

    pub(super) fn take_lost(&mut self) -> u64 {
        std::mem::take(&mut self.lost)
    }

    /// Whether the entry changed keys, and all of them are known and excluded.
    fn is_excluded(&self, entry: &JournalEntry) -> bool {
        let is_excluded = |event: &KeyEvent| {
            self.excluded
                .iter()
                .any(|it| event.record.key().starts_with(it))
        };
        (1..=entry.events.len()).contains(&entry.event_count)
            && entry.events.iter().all(is_excluded)
    }

    fn add_entry_line(&mut self, entry: &JournalEntry, origin: &Origin<'_>) {
        self.lines += 1;
        let mut line = Line::new(&mut self.text, entry.operation);
        self.stamps.add_origin_to(&mut line, origin);
        line.text("user", &entry.user)
            .text("via", origin.member)
            .number("index", entry.index.0);
        if entry.revision != 0 {
            line.number("revision", entry.revision)
                .number("changed", entry.event_count);
            for (name, is_delete) in [("put", false), ("deleted", true)] {
                let events = entry
                    .events
                    .iter()
                    .filter(|event| event.is_delete() == is_delete);
                line.list(
                    name,
                    events
                        .map(|event| event.record.key())
                        .filter(|key| !key.starts_with(RESERVED)),
                );
            }
        }
        if entry.lease.0 != 0 {
            line.plain("lease", &format!("{:016x}", entry.lease.0));
        }
        for (name, value) in &entry.details {
            line.text(name, value);
        }
        if let Some(error) = entry.error {
            line.text("error", error.to_string());
        }
    }

    fn add_marker(&mut self, operation: &str, now: DateTime<Utc>) {
        self.add_gap_up_to(self.applied);
        let mut line = Line::new(&mut self.text, operation);
        self.stamps.add_to(&mut line, "ts", now, None);
        line.number("index", self.covered);
    }

    fn add_gap_up_to(&mut self, index: u64) {
        push_gap(&mut self.text, self.covered, index);
        self.covered = self.covered.max(index);
    }

    fn report_dropped_calls(&mut self, now: DateTime<Utc>) {
        if self.dropped_calls.0 > 0 {
            let mut line = Line::new(&mut self.text, "dropped");
            self.stamps.add_to(&mut line, "ts", now, None);
            line.number("calls", self.dropped_calls.0);
            self.dropped_calls = (0, now.timestamp());
        }
    }
}

impl Stamps {
    /// An entry that may have been applied late gets bounds in place of a time.
    fn add_origin_to(&mut self, line: &mut Line<'_>, origin: &Origin<'_>) {
        let bounds = TimeBounds {
            earliest: origin.earliest,
            latest: origin.applied.timestamp().try_into().unwrap_or(u32::MAX),
        };
        if bounds.time().is_some() {
            return self.add_to(line, "ts", origin.applied, origin.address);
        }
        if bounds.earliest != 0 {
            let time = DateTime::from_timestamp(bounds.earliest.into(), 0).unwrap_or_default();
            let format = || time.to_rfc3339_opts(SecondsFormat::Millis, true);
            line.plain("ts_min", self.earliest.get(bounds.earliest, format));
        }
        self.add_to(line, "ts_max", origin.applied, origin.address);
    }

    fn add_to(
        &mut self,
        line: &mut Line<'_>,
        name: &str,
        time: DateTime<Utc>,
        address: Option<IpAddr>,
    ) {
        let format = || time.to_rfc3339_opts(SecondsFormat::Millis, true);
        line.plain(name, self.time.get(time.timestamp_millis(), format));
        if let Some(address) = address {
            line.plain("remote", self.address.get(address, || address));
        }
    }
}

fn push_gap(out: &mut String, after: u64, last: u64) {
    if after < last {
        Line::new(out, "gap")
            .number("first_index", after + 1)
            .number("index", last);
    }
}
