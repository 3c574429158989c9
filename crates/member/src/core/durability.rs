//! Schedules checkpoints and segment jobs; see [`crate::checkpoint`].

use kvorum_mvcc::{StoreJob, UNWRITTEN_RUNS_MAX};
use kvorum_proto::ids::{LogIndex, Moment, Term};

use super::router::INSTALLED_TOKENS;
use super::{Core, CoreOutput};
use crate::apply::ApplyEffect;
use crate::checkpoint::{self, CheckpointPolicy, StateJob, StateJobDone};
use crate::consensus::{self, ReadToken};

impl Core {
    /// Sets when checkpoints are taken.
    pub fn set_checkpoint_policy(&mut self, policy: CheckpointPolicy) {
        self.checkpoints.set_policy(policy);
    }

    /// Sets the size at which in-memory key changes are written as a segment.
    pub fn set_flush_threshold_bytes(&mut self, bytes: u64) {
        self.segment_bytes = bytes;
        self.apply.store_mut().set_flush_threshold_bytes(bytes);
    }

    /// Also writes a segment at this many key changes.
    pub fn set_flush_threshold_records(&mut self, records: u64) {
        self.segment_records = records;
        self.apply.store_mut().set_flush_threshold_records(records);
    }

    /// The index from which a restart would replay the log.
    pub fn last_checkpoint(&self) -> LogIndex {
        self.checkpoints.last_durable_index()
    }

    /// The term of the last log entry, even if a checkpoint has replaced it.
    pub fn last_entry_term(&self) -> Term {
        self.consensus.last_entry_term()
    }

    /// Whether a write to the WAL is still to finish. Apply may have shown its entries to clients already.
    pub fn has_unwritten_log(&self) -> bool {
        self.durable < self.submitted
    }

    /// Whether the member could take only a few more writes without creating a file.
    pub fn needs_file_soon(&self) -> bool {
        // A burst may seal one more run, and a checkpoint another.
        let unwritten = self.apply.segment_counts().unwritten;
        self.log.is_file_nearly_full() || unwritten >= UNWRITTEN_RUNS_MAX - 1
    }

    /// Whether a checkpoint should start now. None is taken during log replay.
    pub(super) fn checkpoint_is_due(&self, now: Moment) -> bool {
        self.may_checkpoint() && self.checkpoints.is_due(self.apply.applied_index(), now)
    }

    pub(super) fn checkpoint_deadline(&self) -> Option<Moment> {
        let deadline = || self.checkpoints.deadline(self.apply.applied_index());
        self.may_checkpoint().then(deadline).flatten()
    }

    fn may_checkpoint(&self) -> bool {
        // A checkpoint of the founding entries would make an empty member look like a restored one.
        self.replay_progress().is_none() && !self.apply.is_mid_entry() && !self.is_first_start()
    }

    pub(super) fn step_checkpoint(&mut self, now: Moment) {
        let was_merging = self.apply.store_mut().is_merging();
        while let Some(done) = self.queues.state_done.pop_front() {
            self.on_state_job_done(done);
        }
        if self.checkpoint_is_due(now) {
            let sealed = checkpoint::capture_checkpoint(&mut self.apply);
            self.checkpoints.start_checkpoint(sealed, now);
        }
        if let Some(manifest) = self
            .checkpoints
            .take_manifest_if_due(self.status().persisted)
        {
            self.submit_state_job(StateJob::Manifest(Box::new(manifest)));
        }
        self.schedule_segment_merge();
        let store = self.apply.store_mut();
        if was_merging && !store.is_merging() {
            self.checkpoints
                .on_merges_finished(store.retired_segments());
        }
        self.route_apply_effects(false, 0);
    }

    fn on_state_job_done(&mut self, done: StateJobDone) {
        match done {
            StateJobDone::Written { id, segment } => {
                if self.orphans.remove(&id) {
                    // The segment belongs to a state that a snapshot has replaced since. A merge of only dead
                    // records leaves no file.
                    if segment.is_some() {
                        self.submit_state_job(StateJob::Store(StoreJob::Remove(vec![id])));
                    }
                    return;
                }
                self.writing.remove(&id);
                if let Some(segment) = &segment {
                    self.checkpoints.on_segment_written(segment);
                }
                let replaced = self.apply.on_segment_written(id, segment);
                // The new view comes first, or its publisher would be the one to free the runs.
                self.route_apply_effects(false, 0);
                self.outputs.push_back(CoreOutput::Free(replaced));
            }
            StateJobDone::History { is_saved } => self.is_history_unsaved = !is_saved,
            StateJobDone::Manifest(index) => {
                // The manifest has found space, so the history that found none may fit now.
                if std::mem::take(&mut self.is_history_unsaved) {
                    self.consensus.save_history_again();
                }
                if let Some(record) = self.checkpoints.on_manifest_written(index) {
                    let input = consensus::ConsensusInput::Checkpointed(record);
                    self.queues.consensus.push_back(input);
                }
            }
            StateJobDone::Adopted => {
                if let Some(index) = self.adopting.pop_front() {
                    self.emit_received_snapshot_outcome(index, true);
                }
            }
            StateJobDone::Removed | StateJobDone::Hashes | StateJobDone::Noted => {}
        }
    }

    pub(super) fn submit_store_jobs(&mut self) {
        while let Some(job) = self.apply.store_mut().take_job() {
            self.submit_store_job(job, StateJob::Store);
        }
    }

    pub(super) fn schedule_segment_merge(&mut self) {
        self.submit_store_jobs();
        // On a tight disk, the copy that a merge makes must fit into the free space.
        let has_started = match self.tight_merge_bytes {
            _ if self.replay_progress().is_some() => false,
            Some(bytes) => self.apply.store_mut().try_start_merge_on_tight_disk(bytes),
            None => self.apply.store_mut().try_start_merge(),
        };
        if has_started {
            while let Some(job) = self.apply.store_mut().take_job() {
                self.submit_store_job(job, StateJob::Merge);
            }
        }
    }

    fn submit_store_job(&mut self, job: StoreJob, kind: impl FnOnce(StoreJob) -> StateJob) {
        match &job {
            StoreJob::Write(image) => {
                self.writing.insert(image.id());
            }
            StoreJob::Remove(ids) => self.checkpoints.forget_segments(ids),
        }
        self.submit_state_job(kind(job));
    }

    fn submit_state_job(&mut self, job: StateJob) {
        self.outputs.push_back(CoreOutput::StateJob(Box::new(job)));
    }

    /// Releases older files once the checkpoint's WAL record is durable.
    pub(super) fn finish_checkpoint_if_durable(&mut self) {
        let Some((index, segments)) = self.checkpoints.on_wal_persisted(self.durable) else {
            return;
        };
        self.log.release_entries_through(index);
        let sizes = self.apply.store_mut().borrow_view().sizes();
        self.consensus.set_state_bytes(sizes.in_use_bytes);
        self.apply.store_mut().on_checkpoint_durable(&segments);
        // The hashes only save time, so they must not take space on a disk that is nearly full.
        if self.tight_merge_bytes.is_none()
            && let Some(hashes) = self.apply.store_mut().take_hashes_to_save(&segments)
        {
            self.submit_state_job(StateJob::Hashes(hashes));
        }
        self.apply.push_effect(ApplyEffect::Checkpointed(index));
        self.route_wal_outputs();
        self.route_apply_effects(false, 0);
    }

    /// Called after apply has installed a snapshot whose WAL record is durable.
    pub(super) fn on_snapshot_installed(&mut self) {
        let index = self.apply.applied_index();
        let mut old = self
            .checkpoints
            .on_snapshot_installed(index, self.apply.segment_files());
        // A segment that is still being written cannot be removed yet. `on_state_job_done` removes it when its job has
        // ended.
        self.orphans.append(&mut self.writing);
        old.retain(|id| !self.orphans.contains(id));
        self.log.release_entries_through(index);
        self.adopting.push_back(index);
        self.submit_state_job(StateJob::AdoptSnapshot);
        if !old.is_empty() {
            self.submit_state_job(StateJob::Store(StoreJob::Remove(old)));
        }
        // The snapshot has brought its own store, which has the default thresholds.
        self.set_flush_threshold_bytes(self.segment_bytes);
        self.set_flush_threshold_records(self.segment_records);
        self.route_wal_outputs();
        // Once this read is applied, the proposals that the snapshot has swallowed can be failed; see the module
        // documentation of `core`.
        let token = ReadToken(INSTALLED_TOKENS | index.0);
        self.queues
            .consensus
            .push_back(consensus::ConsensusInput::Read(token));
    }
}
