//! The entry point for fuzzing `.snap` files and the v2 store in them.

use bytes::Bytes;
use kvorum_proto::raftpb::Snapshot;
use kvorum_v2_store::{V2Tree as _, snapshot};
use prost::Message as _;

use super::snap::encode_snap_file;
use super::v2_data::decode_snap_file;
use crate::backend::v2_store::{decode_membership, encode_membership};
use crate::cluster::ClusterMember;

/// Encodes a `.snap` file with a valid checksum.
#[must_use]
pub fn encode_valid_snap_file(snapshot: &Snapshot) -> Vec<u8> {
    encode_snap_file(snapshot)
}

/// Reads any bytes as a `.snap` file and, behind a valid checksum, as its Raft snapshot and as its v2 store.
/// Returns whether one of them was accepted.
///
/// # Panics
/// If an accepted store cannot be exported for etcd and read back.
pub fn fuzz_snap_file(bytes: &[u8]) -> bool {
    let bytes = Bytes::copy_from_slice(bytes);
    let check_snapshot = |snapshot: Snapshot| check_file(encode_snap_file(&snapshot).into());
    check_file(bytes.clone())
        || Snapshot::decode(bytes.clone()).is_ok_and(check_snapshot)
        || check_snapshot(Snapshot {
            data: Some(bytes),
            metadata: None,
        })
}

fn check_file(file: Bytes) -> bool {
    let Ok((store, membership)) = decode_snap_file(file) else {
        return false;
    };
    let mut json = encode_membership(&membership, None);
    let decoded =
        decode_membership(json.to_string().as_bytes()).expect("exported members must decode");
    let ids = decoded.members().map(ClusterMember::id);
    assert!(
        ids.eq(membership.members().map(ClusterMember::id))
            && decoded.removed_ids().eq(membership.removed_ids()),
        "member IDs must survive an export"
    );
    snapshot::add_client_data_to_store_json(&mut json, store.pairs());
    let decoded =
        snapshot::decode(json.to_string().as_bytes()).expect("an exported v2 store must decode");
    assert_eq!(decoded.pairs().index(), store.pairs().index());
    true
}
