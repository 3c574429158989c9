//! Measures the store that a start would bring up, for `--kvorum-check`. A start learns its size by running.

use kvorum_proto::etcdserverpb::AlarmType;
use kvorum_storage::wal::RecoveredRaftState;

use crate::apply::{Apply, ApplyInput, ReadView};
use crate::checkpoint::VerifiedCheckpoint;
use crate::official::OFFLINE_IDENTITY;
use crate::quota::{PUT_OVERHEAD_BYTES, Quota};

/// The effects of a batch hold its events, so small batches need little memory.
const BATCH_ENTRIES: usize = 512;

/// The least that a member's store takes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct StoreSize {
    /// The bytes that count against the quota.
    pub stored_bytes: u64,
    /// The memory of the key index; 0 if that is unknown.
    pub index_bytes: u64,
    /// Whether the alarm NOSPACE has stopped writes already.
    pub has_alarm: bool,
}

impl StoreSize {
    /// The size of a store that has been loaded.
    pub fn of(view: &ReadView) -> Self {
        Self {
            stored_bytes: view.keys.quota_bytes(),
            index_bytes: view.keys.index_copy_bytes(),
            has_alarm: view.cluster.alarms.is_raised(AlarmType::Nospace),
        }
    }

    /// Applies the committed entries of `log` to the `checkpoint` in memory, unless they cannot fill the `quota`.
    pub(super) fn after_replay(
        checkpoint: VerifiedCheckpoint,
        mut log: RecoveredRaftState,
        quota: Quota,
    ) -> Self {
        let mut apply = checkpoint.into_state(&mut log, OFFLINE_IDENTITY);
        let commit = log.hard_state.commit();
        log.entries.retain(|it| it.index() <= commit);
        let before = Self::of(&apply.read_view());
        // A transaction of many small puts adds several times its size.
        let sizes = log.entries.iter().map(|it| it.data().len() as u64);
        let growth_max: u64 = sizes.map(|it| 8 * it + PUT_OVERHEAD_BYTES).sum();
        if !quota.is_used_up_by(before.stored_bytes + growth_max) {
            return before;
        }
        for batch in log.entries.chunks(BATCH_ENTRIES) {
            apply_whole_batch(&mut apply, ApplyInput::Committed(batch.to_vec()));
        }
        Self::of(&apply.read_view())
    }
}

fn apply_whole_batch(apply: &mut Apply, batch: ApplyInput) {
    apply.input(batch);
    while apply.has_next_slice() {
        apply.input(ApplyInput::NextSlice);
    }
    while apply.take_effect().is_some() {}
}
