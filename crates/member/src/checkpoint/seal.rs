//! Captures the state for a checkpoint.

use bytes::Bytes;
use kvorum_proto::ids::{LogIndex, Term};
use kvorum_proto::raftpb;
use kvorum_storage::segment::SegmentId;

use super::body::encode_body;
use crate::apply::{Apply, ApplyEffect};
use crate::backend::BackendExport;

/// A checkpoint captured at one log entry. Some of its segments may not be written yet.
#[derive(Debug)]
pub(crate) struct CapturedCheckpoint {
    pub(crate) index: LogIndex,
    pub(crate) term: Term,
    pub(crate) conf_state: raftpb::ConfState,
    /// All segments of the history, oldest first.
    pub(crate) segments: Vec<SegmentId>,
    /// The next segment ID, greater than all IDs used so far.
    pub(crate) next_segment: SegmentId,
    /// The body of the manifest.
    pub(crate) body: Bytes,
}

/// Captures the state at the last applied entry. This seals the in-memory run and queues a job to write it.
pub(crate) fn capture_checkpoint(apply: &mut Apply) -> CapturedCheckpoint {
    let image = apply.store_mut().checkpoint_image();
    let view = apply.read_view();
    // The block hashes have a file of their own, so a checkpoint does not capture them.
    let backend = BackendExport::from_view(view.clone(), apply.grants());
    let metadata = backend.snapshot_metadata();
    let term = view.term;
    apply.push_effect(ApplyEffect::Published(view.into()));
    CapturedCheckpoint {
        index: apply.applied_index(),
        term,
        conf_state: metadata.conf_state.unwrap_or_default(),
        body: encode_body(&backend, &image),
        segments: image.segments,
        next_segment: image.next_segment,
    }
}
