//! Decides when to take a checkpoint and sequences its steps.

use std::collections::BTreeMap;
use std::time::Duration;

use kvorum_proto::ids::{LogIndex, Moment};
use kvorum_proto::{raftpb, walpb};
use kvorum_storage::checkpoint::{ListedSegment, Manifest};
use kvorum_storage::segment::{Segment, SegmentId};
use kvorum_storage::wal::AppendTicket;

use super::seal::CapturedCheckpoint;

/// The memory that an entry takes at startup beyond its data.
const REPLAYED_ENTRY_BYTES: u64 = 200;

/// Replaced segments of this size are worth a checkpoint. Each checkpoint leaves a small segment, so with a low
/// threshold, merging those would trigger checkpoints without end.
const RETIRED_BYTES_MIN: u64 = 32 << 20;

/// A checkpoint is due when `entries_min` and at least one of the next two thresholds are reached, or `replay_bytes_max`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct CheckpointPolicy {
    /// Minimum number of entries between checkpoints (`--snapshot-count`).
    pub entries_min: u64,
    /// A checkpoint is due after this many bytes of log entries. Bounds the replay at startup.
    pub log_bytes_max: u64,
    /// A checkpoint is due this long after the last one started. Limits checkpoint overhead under load.
    pub interval: Duration,
    /// The memory that the entries since the checkpoint may take at the next start, however few they are. It also
    /// bounds the disk space of the WAL and of merged segments, which only a checkpoint releases.
    pub replay_bytes_max: u64,
}

impl Default for CheckpointPolicy {
    /// 10,000 entries between checkpoints is etcd's default; 32 MiB of log replay in a fraction of a second.
    fn default() -> Self {
        CheckpointPolicy {
            entries_min: 10_000,
            log_bytes_max: 32 << 20,
            interval: Duration::from_secs(5),
            replay_bytes_max: 256 << 20,
        }
    }
}

/// The phases of a checkpoint. Each starts only when the writes of the previous one are durable.
#[derive(Debug)]
enum CheckpointPhase {
    Idle,
    WritingSegments(Box<CapturedCheckpoint>),
    WritingManifest {
        record: walpb::Snapshot,
        segments: Vec<SegmentId>,
    },
    /// `ticket` is set once the checkpoint's record has been submitted to the WAL.
    WritingWalRecord {
        index: LogIndex,
        ticket: Option<AppendTicket>,
        segments: Vec<SegmentId>,
    },
}

/// The checkpoint state machine.
///
/// A manifest is written only after all its segments and its log entry, and no file is released before the WAL record is
/// durable.
#[derive(Debug)]
pub(crate) struct Checkpointer {
    policy: CheckpointPolicy,
    phase: CheckpointPhase,
    /// The last checkpoint with a durable WAL record; initially the one opened at startup.
    last: LogIndex,
    /// When the checkpoint interval ends, counted from the start of the last checkpoint.
    not_before: Option<Moment>,
    /// Bytes of log entries since the last checkpoint began.
    log_bytes: u64,
    is_requested: bool,
    /// The segment files that have been written and not yet deleted.
    files: BTreeMap<SegmentId, ListedSegment>,
}

impl Checkpointer {
    /// `last` and `files` describe the checkpoint opened at startup.
    pub(crate) fn new(last: LogIndex, files: &[ListedSegment]) -> Self {
        Checkpointer {
            policy: CheckpointPolicy::default(),
            phase: CheckpointPhase::Idle,
            last,
            not_before: None,
            log_bytes: 0,
            is_requested: false,
            files: files.iter().map(|file| (file.id, *file)).collect(),
        }
    }

    pub(crate) fn set_policy(&mut self, policy: CheckpointPolicy) {
        self.policy = policy;
    }

    pub(crate) fn last_durable_index(&self) -> LogIndex {
        self.last
    }

    /// Adds entries passed to apply to the byte count since the last checkpoint.
    pub(crate) fn count_entry_bytes(&mut self, entries: &[raftpb::Entry]) {
        let data = entries.iter().filter_map(|entry| entry.data.as_ref());
        self.log_bytes += data.map(|data| data.len() as u64).sum::<u64>();
    }

    /// Whether a checkpoint should start now.
    pub(crate) fn is_due(&self, applied: LogIndex, now: Moment) -> bool {
        let entries = applied.0.saturating_sub(self.last.0);
        let is_time = self.log_bytes >= self.policy.log_bytes_max
            || self.not_before.is_none_or(|moment| moment <= now);
        let replay_bytes = self.log_bytes + entries * REPLAYED_ENTRY_BYTES;
        let is_due = (entries >= self.policy.entries_min && is_time)
            || replay_bytes >= self.policy.replay_bytes_max;
        // Without a new entry, a checkpoint would repeat the index of the last one. A request stays pending until there
        // is one.
        matches!(self.phase, CheckpointPhase::Idle) && entries > 0 && (is_due || self.is_requested)
    }

    /// Requests a checkpoint regardless of the policy, provided that there are new entries.
    pub(crate) fn request_checkpoint(&mut self) {
        self.is_requested = true;
    }

    /// Only a checkpoint frees the space of `retired`, and a quiet member might not take one for days.
    pub(crate) fn on_merges_finished(&mut self, retired: impl Iterator<Item = SegmentId>) {
        let files = retired.filter_map(|id| self.files.get(&id));
        self.is_requested |= files.map(|it| it.file_bytes).sum::<u64>() >= RETIRED_BYTES_MIN;
    }

    /// When a checkpoint becomes due without any further entries.
    pub(crate) fn deadline(&self, applied: LogIndex) -> Option<Moment> {
        let earliest = self.not_before?;
        self.is_due(applied, earliest).then_some(earliest)
    }

    pub(crate) fn start_checkpoint(&mut self, sealed: CapturedCheckpoint, now: Moment) {
        assert!(
            matches!(self.phase, CheckpointPhase::Idle),
            "cannot start a checkpoint while another is in progress"
        );
        assert!(sealed.index > self.last, "checkpoint index must increase");
        tracing::debug!(
            index = sealed.index.0,
            "starting to write a checkpoint of the applied state to disk"
        );
        self.log_bytes = 0;
        self.is_requested = false;
        self.not_before = Some(now + self.policy.interval);
        self.phase = CheckpointPhase::WritingSegments(Box::new(sealed));
    }

    /// Called when a segment and its directory entry are durable.
    pub(crate) fn on_segment_written(&mut self, segment: &Segment) {
        self.files
            .insert(segment.id(), ListedSegment::from_segment(segment));
    }

    /// Stops tracking segments whose files are about to be deleted.
    pub(crate) fn forget_segments(&mut self, ids: &[SegmentId]) {
        for id in ids {
            self.files.remove(id);
        }
    }

    /// Whether all that the next manifest refers to is durable, if the WAL is up to `persisted`.
    pub(crate) fn is_manifest_due(&self, persisted: impl FnOnce() -> LogIndex) -> bool {
        let CheckpointPhase::WritingSegments(sealed) = &self.phase else {
            return false;
        };
        // Apply may be ahead of the WAL. A start replays the WAL from the manifest's entry, and refuses a manifest whose
        // entry the WAL lacks.
        let has_entry = sealed.index <= persisted();
        // The newest segment is written last.
        let mut segments = sealed.segments.iter().rev();
        has_entry && segments.all(|id| self.files.contains_key(id))
    }

    /// Returns the checkpoint's manifest once it is [due](Self::is_manifest_due).
    pub(crate) fn take_manifest_if_due(&mut self, persisted: LogIndex) -> Option<Manifest> {
        let is_due = self.is_manifest_due(|| persisted);
        let (true, CheckpointPhase::WritingSegments(sealed)) = (is_due, &mut self.phase) else {
            return None;
        };
        let listed = sealed.segments.iter().filter_map(|id| self.files.get(id));
        let listed = listed.copied().collect();
        let manifest = Manifest {
            index: sealed.index,
            term: sealed.term,
            next_segment: sealed.next_segment,
            segments: listed,
            body: std::mem::take(&mut sealed.body),
        };
        let record = walpb::Snapshot {
            index: Some(sealed.index.0),
            term: Some(sealed.term.0),
            conf_state: Some(sealed.conf_state.clone()),
        };
        let segments = std::mem::take(&mut sealed.segments);
        self.phase = CheckpointPhase::WritingManifest { record, segments };
        Some(manifest)
    }

    /// Returns the checkpoint record to append to the WAL, or `None` if a snapshot has replaced the state
    /// meanwhile.
    pub(crate) fn on_manifest_written(&mut self, index: LogIndex) -> Option<walpb::Snapshot> {
        match std::mem::replace(&mut self.phase, CheckpointPhase::Idle) {
            CheckpointPhase::WritingManifest { record, segments } if record.index() == index.0 => {
                self.phase = CheckpointPhase::WritingWalRecord {
                    index,
                    ticket: None,
                    segments,
                };
                Some(record)
            }
            other => {
                // A snapshot has reset this machine since the manifest's job began, so that job's result is of no use.
                self.phase = other;
                None
            }
        }
    }

    pub(crate) fn on_wal_record_submitted(&mut self, snapshot: LogIndex, wal_ticket: AppendTicket) {
        if let CheckpointPhase::WritingWalRecord { index, ticket, .. } = &mut self.phase
            && *index == snapshot
        {
            *ticket = Some(wal_ticket);
        }
    }

    /// If the durable WAL write completes a checkpoint, returns its index and segments. Older files may then
    /// be released.
    pub(crate) fn on_wal_persisted(
        &mut self,
        up_to: AppendTicket,
    ) -> Option<(LogIndex, Vec<SegmentId>)> {
        match std::mem::replace(&mut self.phase, CheckpointPhase::Idle) {
            CheckpointPhase::WritingWalRecord {
                index,
                ticket: Some(ticket),
                segments,
            } if ticket <= up_to => {
                assert!(
                    index > self.last,
                    "a durable checkpoint must be newer than the last one"
                );
                self.last = index;
                tracing::debug!(
                    index = index.0,
                    "checkpoint of the applied state is durable on disk"
                );
                Some((index, segments))
            }
            other => {
                self.phase = other;
                None
            }
        }
    }

    /// Resets to the snapshot at `index`, stored in `files`. Returns the obsolete segments.
    pub(crate) fn on_snapshot_installed(
        &mut self,
        index: LogIndex,
        files: &[ListedSegment],
    ) -> Vec<SegmentId> {
        let policy = self.policy;
        let old = std::mem::replace(self, Checkpointer::new(index, files));
        self.policy = policy;
        let kept = &self.files;
        old.files
            .into_keys()
            .filter(|id| !kept.contains_key(id))
            .collect()
    }

    pub(crate) fn check_invariants(&self) {
        if let CheckpointPhase::WritingManifest { segments, .. }
        | CheckpointPhase::WritingWalRecord { segments, .. } = &self.phase
        {
            let all_written = segments.iter().all(|id| self.files.contains_key(id));
            assert!(
                all_written,
                "the checkpoint manifest lists a segment file that is not written yet"
            );
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn few_large_entries_make_a_checkpoint_due() {
        let mut checkpointer = Checkpointer::new(LogIndex(0), &[]);
        let entry = [raftpb::Entry {
            data: Some(vec![0; 1 << 20].into()),
            ..raftpb::Entry::default()
        }];
        let first_due = (1..1000).find(|&index| {
            checkpointer.count_entry_bytes(&entry);
            checkpointer.is_due(LogIndex(index), Moment::default())
        });
        assert_eq!(first_due, Some(256));
    }
}
