//! Applies compaction requests and removes the compacted records.
//!
//! A compaction is visible to readers as soon as its entry is applied. Records are then removed in bounded
//! steps, and a physical compaction is acknowledged after the last step.

use kvorum_proto::etcdserverpb::CompactionRequest;
use kvorum_proto::ids::RequestId;

use super::machine::Refused;
use super::state::State;
use super::{Effect, RequestError, Response};
use kvorum_mvcc::{CompactError, CompactFinished};
use kvorum_storage::segment::Damage;

/// Makes history before the requested revision unreadable.
pub(super) fn execute(
    state: &mut State,
    request: &CompactionRequest,
    effects: &mut Vec<Effect>,
) -> Result<Response, Refused> {
    state
        .store
        .compact(request.revision)
        .map_err(|error| match error {
            CompactError::Compacted { asked, compacted } => {
                RequestError::Compacted { asked, compacted }
            }
            CompactError::Future { asked, current } => {
                RequestError::FutureRevision { asked, current }
            }
            CompactError::Damaged(damage) => RequestError::Damaged(damage),
        })?;
    effects.push(Effect::CompactionScheduled {
        revision: request.revision,
    });
    Ok(Response::Compaction {
        revision: state.store.current_revision(),
    })
}

/// Tracks the removal of compacted records and the requests that wait for it.
#[derive(Debug, Default)]
pub(super) struct Removal {
    /// Whether there is anything to remove.
    pub(super) pending: bool,
    /// Physical compactions proposed by this member, in ascending revision order.
    waiting: Vec<(i64, RequestId, Response)>,
}

impl Removal {
    /// Defers the response until all records up to `revision` are removed.
    pub(super) fn wait(&mut self, revision: i64, id: RequestId, response: Response) {
        self.waiting.push((revision, id, response));
    }

    /// Visits at most `records_max` records.
    ///
    /// # Errors
    /// If a corrupt segment blocks the compaction.
    pub(super) fn step(
        &mut self,
        state: &mut State,
        records_max: usize,
    ) -> Result<Vec<Effect>, Damage> {
        let step = state.store.compact_step(records_max)?;
        self.pending = step.pending;
        let Some(finished) = step.finished else {
            return Ok(Vec::new());
        };
        let CompactFinished {
            revision,
            removed,
            hash,
        } = finished;
        // Publish a new view, because the old one keeps the removed records in memory.
        let mut effects = vec![
            Effect::Published(state.read_view()),
            Effect::CompactionFinished {
                revision,
                records: removed,
                hash,
            },
        ];
        let done = self
            .waiting
            .partition_point(|(waits_for, ..)| *waits_for <= revision);
        effects.extend(self.waiting.drain(..done).map(reply));
        Ok(effects)
    }

    /// Releases all deferred responses when a snapshot replaces the state.
    pub(super) fn into_replies(self) -> impl Iterator<Item = Effect> {
        self.waiting.into_iter().map(reply)
    }
}

fn reply((_, id, response): (i64, RequestId, Response)) -> Effect {
    Effect::Reply {
        id,
        result: Ok(response),
    }
}
