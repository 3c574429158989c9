//! The target and seeds for a member's saved state. The first byte of an input selects the parser.

use std::path::Path;

use bytes::Bytes;
use kvorum_member::backend::BackendExport;
use kvorum_member::checkpoint::fuzzing::{LOCAL, fuzz_body};
use kvorum_member::checkpoint::stream::{SendStep, SnapshotStreamDecoder, SnapshotStreamEncoder};
use kvorum_member::checkpoint::{StateJobExecutor, import_snapshot};
use kvorum_member::official::fuzzing::{encode_valid_snap_file, fuzz_snap_file};
use kvorum_member::repair::fuzzing::fuzz_marker_names;
use kvorum_proto::raftpb::{ConfState, Snapshot, SnapshotMetadata};
use kvorum_storage::checkpoint::{CheckpointDir, Manifest};
use kvorum_storage::segment::HISTORY_SEGMENT_BYTES;
use kvorum_storage::vfs::{OsVfs, SyncMode};
use prost::Message as _;

use crate::seeds::{self, APPLIED};

const BODY: u8 = 0;
const STREAM: u8 = 1;
const SNAP_FILE: u8 = 2;
const MARKERS: u8 = 3;
const PARSERS: u8 = 4;

/// Size of a chunk's kind, length and checksum; see `docs/formats/stream.md`.
pub(crate) const CHUNK_HEADER_BYTES: usize = 9;

const MARKER_NAMES: &str =
    "damaged\ndiverged-7\nrepaired-1799999999-diverged-5\nrepaired-1800000000-damaged\nmanifest";

/// A member, a removed member, a key with a TTL, and its event.
const V2_STORE: &str = r#"{"Root":{"Path":"/",@,"Children":{
"0":{"Path":"/0",@,"Children":{
"members":{"Path":"/0/members",@,"Children":{"a":{"Path":"/0/members/a",@,"Children":{
"raftAttributes":{"Path":"/0/members/a/raftAttributes","CreatedIndex":1,"ModifiedIndex":1,
"ExpireTime":"0001-01-01T00:00:00Z","Value":"{\"peerURLs\":[\"http://a:2380\"]}"}}}}},
"removed_members":{"Path":"/0/removed_members",@,"Children":{"b":{"Path":"/0/removed_members/b",@}}}}},
"1":{"Path":"/1",@,"Children":{"k":{"Path":"/1/k","CreatedIndex":4,"ModifiedIndex":5,
"ExpireTime":"2027-01-10T11:58:30.25+01:00","Value":"v","Children":null}}}}},
"WatcherHub":{"EventHistory":{"Queue":{"Events":[null,{"action":"update","refresh":true,
"node":{"key":"/1/k","value":"v","expiration":"2027-01-10T10:58:30.25Z","modifiedIndex":5,"createdIndex":4},
"prevNode":{"key":"/1/k","dir":false,"modifiedIndex":4,"createdIndex":4}}]}}},"CurrentIndex":5}"#;
/// Replaces each `@` in [`V2_STORE`].
const V2_NODE_FIELDS: &str =
    r#""CreatedIndex":1,"ModifiedIndex":1,"ExpireTime":"0001-01-01T00:00:00Z","Value":"""#;

pub(crate) fn fuzz_saved_state(input: &[u8]) -> bool {
    let Some((selector, bytes)) = input.split_first() else {
        return false;
    };
    match *selector % PARSERS {
        BODY => fuzz_body(bytes),
        STREAM => fuzz_stream(bytes),
        SNAP_FILE => fuzz_snap_file(bytes),
        _ => fuzz_marker_names(bytes),
    }
}

/// Returns the snapshot stream in an input, or `None` if the input is for another parser.
pub(crate) fn stream_in(input: &mut [u8]) -> Option<&mut [u8]> {
    let (selector, bytes) = input.split_first_mut()?;
    (*selector % PARSERS == STREAM).then_some(bytes)
}

fn fuzz_stream(stream: &[u8]) -> bool {
    let is_accepted = receive_in_chunks(stream, usize::MAX);
    assert_eq!(
        is_accepted,
        receive_in_chunks(stream, 7),
        "the result must not depend on how a snapshot stream is split"
    );
    is_accepted
}

/// A rejected snapshot must neither stop the member nor leave files.
fn receive_in_chunks(stream: &[u8], chunk_bytes: usize) -> bool {
    let directory = tempfile::tempdir().expect("the fuzzer needs a temporary directory");
    let mut decoder = SnapshotStreamDecoder::begin(&executor_in(directory.path()), APPLIED)
        .expect("the temporary directory must be readable")
        .expect("an empty directory has no newer checkpoint");
    let pushed = stream
        .chunks(chunk_bytes)
        .try_for_each(|chunk| decoder.push_bytes(chunk));
    let result = match pushed {
        Ok(()) => decoder.finish(LOCAL).map(drop),
        Err(error) => decoder.abort().and(Err(error)),
    };
    let Err(error) = result else {
        return true;
    };
    assert!(
        !error.is_fatal_disk_error(),
        "a peer's snapshot must not stop the member: {error}"
    );
    let files =
        std::fs::read_dir(directory.path()).expect("the temporary directory must be readable");
    assert_eq!(files.count(), 0, "a rejected snapshot must leave no files");
    false
}

fn executor_in(directory: &Path) -> StateJobExecutor<OsVfs> {
    let vfs = OsVfs::new(SyncMode::Never);
    StateJobExecutor::new(CheckpointDir::new(vfs, directory.to_owned()))
}

pub(crate) fn seed_inputs() -> Vec<Vec<u8>> {
    let chunks = encode_stream();
    let last = chunks.last().expect("a stream ends with its manifest");
    let manifest = Manifest::decode(&last.slice(CHUNK_HEADER_BYTES..))
        .expect("a small manifest fits in one chunk");
    // A v2 node with a TTL, and a cached segment hash; see `docs/formats/checkpoint.md`.
    let v2_key = [&[0xff; 16][..], b"n/1//k"].concat();
    let body = [
        manifest.body.to_vec(),
        encode_body_pair(254, &v2_key, b"\x18\x05"),
        encode_body_pair(255, &[1; 8], &[2; 12]),
    ];
    let store = V2_STORE.replace('@', V2_NODE_FIELDS).into_bytes();
    let snapshot = Snapshot {
        data: Some(store.clone().into()),
        metadata: Some(SnapshotMetadata {
            conf_state: Some(ConfState {
                learners: vec![0xa],
                ..ConfState::default()
            }),
            index: Some(APPLIED.0),
            term: Some(2),
        }),
    };
    let seeds = [
        (BODY, body.concat()),
        (STREAM, chunks.concat()),
        (SNAP_FILE, encode_valid_snap_file(&snapshot)),
        (SNAP_FILE, snapshot.encode_to_vec()),
        (SNAP_FILE, store),
        (MARKERS, Vec::from(MARKER_NAMES)),
    ];
    seeds
        .map(|(selector, bytes)| [vec![selector], bytes].concat())
        .into()
}

/// Returns the header and the chunks of a snapshot of [`seeds::member_database`].
fn encode_stream() -> Vec<Bytes> {
    let directory = tempfile::tempdir().expect("the fuzzer needs a temporary directory");
    let executor = executor_in(directory.path());
    let database = seeds::member_database().expect("the seed's buckets and keys are sorted");
    let state = import_snapshot(
        &executor,
        database.as_slice(),
        APPLIED,
        LOCAL,
        HISTORY_SEGMENT_BYTES,
    )
    .expect("the seed database must be valid")
    .expect("an empty directory has no newer checkpoint");
    let mut encoder = SnapshotStreamEncoder::new(&BackendExport::new(&state));
    let mut chunks = Vec::new();
    loop {
        match encoder.step().expect("records in memory cannot be damaged") {
            SendStep::Read(_) => {}
            SendStep::Bytes(chunk) => chunks.push(chunk),
            SendStep::End => return chunks,
        }
    }
}

fn encode_body_pair(bucket: u8, key: &[u8], value: &[u8]) -> Vec<u8> {
    let length = |bytes: &[u8]| (bytes.len() as u32).to_le_bytes();
    [&[bucket][..], &length(key), key, &length(value), value].concat()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::FuzzTarget;

    #[test]
    fn stream_with_the_state_of_another_index_is_rejected() {
        const KEY: &[u8] = b"consistent_index";
        let is_accepted = |index: u64| {
            let mut input = [vec![STREAM], encode_stream().concat()].concat();
            let key_at = input.windows(KEY.len()).position(|it| it == KEY).unwrap();
            let value_at = key_at + KEY.len() + size_of::<u32>();
            input[value_at..][..8].copy_from_slice(&index.to_be_bytes());
            FuzzTarget::Checkpoint.run_with_repair(&input)
        };
        assert!(is_accepted(APPLIED.0));
        assert!(!is_accepted(APPLIED.0 + 1));
    }
}
