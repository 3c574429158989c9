//! Finds the entries in a voter's WAL that no voter has proposed.
//!
//! A request's ID begins with the last 16 bits of its member's ID. etcd's learner proposes only its name and client URLs.

use std::fs;
use std::path::Path;

use kvorum_proto::etcdserverpb::internal_raft_request::Payload;
use kvorum_proto::etcdserverpb::{InternalRaftRequest, Request};
use kvorum_proto::raftpb::{ConfChange, Entry, EntryType};
use kvorum_proto::walpb::Record;
use prost::Message as _;

const ENTRY_RECORD: i64 = 2;

/// Returns the number of entries, and how many of them are a learner's attributes.
///
/// # Panics
/// If there is any other entry that no voter has proposed.
pub(super) fn check_wal(folder: &Path, voters: &[u64]) -> (usize, usize) {
    let entries = read_entries(folder);
    assert_eq!(entries[0].index(), 1, "the WAL is incomplete");
    let mut publications = 0;
    for pair in entries.windows(2) {
        let entry = &pair[1];
        // Nobody proposes the founding entries, or the first entry of a term.
        if entry.index() <= voters.len() as u64 || entry.term() != pair[0].term() {
            continue;
        }
        let (id, payload) = decode_request(entry);
        if voters.iter().any(|voter| voter & 0xffff == id >> 48) {
            continue;
        }
        match payload {
            Some(Payload::ClusterMemberAttrSet(_)) => {}
            Some(Payload::V2(it)) if it.method == "PUT" && it.path.ends_with("/attributes") => {}
            other => panic!("the learner has proposed {other:?} in {entry:?}"),
        }
        publications += 1;
    }
    (entries.len(), publications)
}

fn decode_request(entry: &Entry) -> (u64, Option<Payload>) {
    if entry.r#type() != EntryType::EntryNormal {
        let change = ConfChange::decode(entry.data()).expect("a membership change");
        return (change.id(), None);
    }
    if let Ok(request) = InternalRaftRequest::decode(entry.data()) {
        return (
            request.header.map_or(request.id, |it| it.id),
            request.payload,
        );
    }
    let request = Request::decode(entry.data()).expect("a v2 request of etcd 3.5");
    (request.id, Some(Payload::V2(request)))
}

/// Unlike a member's reader, this keeps the entries before the last snapshot.
fn read_entries(folder: &Path) -> Vec<Entry> {
    let files = fs::read_dir(folder).expect("the voter has a WAL");
    let mut files = Vec::from_iter(files.map(|it| it.expect("a file").path()));
    files.retain(|it| it.extension().is_some_and(|it| it == "wal"));
    files.sort();
    let mut entries = Vec::new();
    for file in files {
        let bytes = fs::read(file).expect("the WAL is readable");
        let mut rest = &bytes[..];
        while let Some((frame, tail)) = rest.split_first_chunk::<8>().filter(|it| *it.0 != [0; 8]) {
            // The highest byte describes the padding.
            let length = (u64::from_le_bytes(*frame) & (u64::MAX >> 8)) as usize;
            let record = Record::decode(&tail[..length]).expect("a record");
            if record.r#type() == ENTRY_RECORD {
                entries.push(Entry::decode(record.data()).expect("an entry"));
            }
            rest = &tail[length.next_multiple_of(8)..];
        }
    }
    entries
}
