//! The entry point for fuzzing the body of a manifest.

use bytes::Bytes;
use kvorum_mvcc::{Store, StoreImage};
use kvorum_proto::ids::{LogIndex, MemberId, RequestId, Term};
use kvorum_storage::checkpoint::Manifest;
use kvorum_storage::segment::SegmentId;

use super::body::{decode_body, encode_body};
use crate::apply::{Apply, LocalIdentity};
use crate::backend::BackendExport;
use crate::backend::import::BackendMetadata;

/// The identity of a member whose state is only decoded.
pub const LOCAL: LocalIdentity = LocalIdentity {
    member: MemberId(1),
    first_request: RequestId(1),
};

/// Reads any bytes as the body of a manifest, and returns whether they were accepted.
///
/// # Panics
/// If the next checkpoint of an accepted state is unreadable or holds another state.
pub fn fuzz_body(bytes: &[u8]) -> bool {
    let Some((image, before)) = decode(Bytes::copy_from_slice(bytes)) else {
        return false;
    };
    let state = Apply::restore(LOCAL, before.clone(), Store::new(), Vec::new());
    let body = encode_body(&BackendExport::new(&state), &image);
    let (image_after, after) = decode(body).expect("an encoded manifest body must decode");
    assert_eq!(image_after, image);
    assert_eq!((after.applied, after.term), (before.applied, before.term));
    let (after, before) = (after.cluster, before.cluster);
    assert_eq!(after.alarms, before.alarms);
    assert_eq!(after.legacy_v2, before.legacy_v2);
    assert!(
        after.membership.members().eq(before.membership.members()),
        "the members must survive a checkpoint"
    );
    true
}

fn decode(body: Bytes) -> Option<(StoreImage, BackendMetadata)> {
    let manifest = Manifest {
        index: LogIndex(1),
        term: Term(1),
        next_segment: SegmentId(1),
        segments: Vec::new(),
        body,
    };
    decode_body(&manifest).ok()
}
