//! Applies compaction requests and removes the compacted records.
//!
//! A compaction is visible to readers as soon as its entry is applied. Records are then removed in bounded
//! steps, and a physical compaction is acknowledged after the last step.

use kvorum_proto::etcdserverpb::CompactionRequest;
use kvorum_proto::ids::RequestId;

use super::no_response::NoResponse;
use super::state::ReplicatedState;
use super::{ApplyEffect, ApplyResponse, RequestError};
use kvorum_mvcc::FinishedCompaction;
use kvorum_storage::segment::SegmentDamage;

/// A compaction publishes its progress after visiting this many records, so that no reader keeps them all alive.
const UNPUBLISHED_RECORDS_MAX: usize = 16_384;

/// Makes history before the requested revision unreadable.
pub(super) fn apply_compaction(
    state: &mut ReplicatedState,
    request: &CompactionRequest,
    effects: &mut Vec<ApplyEffect>,
) -> Result<ApplyResponse, NoResponse> {
    state
        .store
        .compact(request.revision)
        .map_err(RequestError::from)?;
    effects.push(ApplyEffect::CompactionScheduled {
        revision: request.revision,
    });
    Ok(ApplyResponse::Compaction {
        revision: state.store.current_revision(),
    })
}

/// Tracks the removal of compacted records and the requests that wait for it.
#[derive(Debug, Default)]
pub(super) struct PendingCompactions {
    /// Whether compacted records are waiting to be removed.
    pub(super) pending: bool,
    /// The records visited since this compaction last published a view.
    unpublished_records: usize,
    /// Physical compactions proposed by this member, in ascending revision order.
    waiting: Vec<(i64, RequestId, ApplyResponse)>,
}

impl PendingCompactions {
    /// Defers a physical compaction's response until all records up to `revision` are removed.
    pub(super) fn defer_response(&mut self, revision: i64, id: RequestId, response: ApplyResponse) {
        assert!(
            self.waiting
                .last()
                .is_none_or(|(last, ..)| *last <= revision),
            "physical compactions must wait in the order of their revisions"
        );
        self.waiting.push((revision, id, response));
    }

    /// Runs one step of the compaction, visiting at most `records_max` records.
    ///
    /// # Errors
    /// If a corrupt segment blocks the compaction.
    pub(super) fn compact_step(
        &mut self,
        state: &mut ReplicatedState,
        records_max: usize,
    ) -> Result<Vec<ApplyEffect>, SegmentDamage> {
        let step = state.store.compact_step(records_max)?;
        self.pending = step.pending;
        self.unpublished_records = self.unpublished_records.saturating_add(records_max);
        if step.finished.is_none() && self.unpublished_records < UNPUBLISHED_RECORDS_MAX {
            return Ok(Vec::new());
        }
        self.unpublished_records = 0;
        // Publish a new view, because the old one keeps the removed records in memory.
        let mut effects = vec![ApplyEffect::Published(state.read_view().into())];
        let Some(finished) = step.finished else {
            return Ok(effects);
        };
        let FinishedCompaction {
            revision,
            removed,
            hash,
        } = finished;
        effects.push(ApplyEffect::CompactionFinished {
            revision,
            records: removed,
            hash,
        });
        // A later compaction includes the earlier ones, so it answers their clients too.
        let done = self
            .waiting
            .partition_point(|(waits_for, ..)| *waits_for <= revision);
        effects.extend(self.waiting.drain(..done).map(into_reply_effect));
        Ok(effects)
    }

    /// Releases all deferred compaction responses when a snapshot replaces the state.
    pub(super) fn into_replies(self) -> impl Iterator<Item = ApplyEffect> {
        self.waiting.into_iter().map(into_reply_effect)
    }
}

fn into_reply_effect((_revision, id, response): (i64, RequestId, ApplyResponse)) -> ApplyEffect {
    ApplyEffect::Reply {
        id,
        result: Ok(response),
    }
}
