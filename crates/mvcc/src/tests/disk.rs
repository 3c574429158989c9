//! Runs the store's jobs against in-memory files, and simulates crashes.

use std::collections::{BTreeMap, VecDeque};

use bytes::{Bytes, BytesMut};
use kvorum_storage::segment::{Segment, SegmentChunk, SegmentId};

use crate::{SegmentEncoder, Store, StoreImage, StoreJob};

/// The byte budget per step. Small, so that encoding a segment takes many steps.
const STEP_BYTES: usize = 100;

#[derive(Debug, Default)]
pub(super) struct FakeSegmentDisk {
    pub(super) files: BTreeMap<SegmentId, Bytes>,
    pub(super) hashes: Vec<u8>,
    jobs: VecDeque<StoreJob>,
    /// The last durable checkpoint.
    pub(super) durable: Option<StoreImage>,
    /// A checkpoint whose segments are not all written.
    pub(super) pending_checkpoint: Option<StoreImage>,
}

impl FakeSegmentDisk {
    /// Runs the queued job at `index` modulo the queue length, if there is one.
    pub(super) fn run_one_job(&mut self, store: &mut Store, index: usize) {
        self.jobs.extend(std::iter::from_fn(|| store.take_job()));
        if self.jobs.is_empty() {
            return;
        }
        match self.jobs.remove(index % self.jobs.len()) {
            Some(StoreJob::Write(image)) => {
                let id = image.id();
                let file = encode_segment(image);
                if let Some(file) = file.clone() {
                    self.files.insert(id, file);
                }
                store.on_segment_written(id, file.map(|file| open_segment(id, file)));
            }
            Some(StoreJob::Remove(ids)) => {
                for id in ids {
                    assert!(self.files.remove(&id).is_some(), "file removed twice");
                }
            }
            None => {}
        }
    }

    pub(super) fn run_all_jobs(&mut self, store: &mut Store) {
        self.run_one_job(store, 0);
        while !self.jobs.is_empty() {
            self.run_one_job(store, 0);
        }
    }

    /// Makes a checkpoint durable if its segments are; returns whether it did.
    pub(super) fn try_commit_checkpoint(&mut self, store: &mut Store) -> bool {
        let unwritten = &store.segments.unwritten;
        let written =
            |image: &mut StoreImage| !image.segments.iter().any(|id| unwritten.contains(id));
        let Some(image) = self.pending_checkpoint.take_if(written) else {
            return false;
        };
        store.on_checkpoint_durable(&image.segments);
        if let Some(hashes) = store.take_hashes_to_save(&image.segments) {
            self.hashes = hashes.encode(None).flatten().collect();
        }
        self.durable = Some(image);
        true
    }

    /// Restores the store from the last durable checkpoint.
    pub(super) fn crash_and_restore(&mut self) -> Store {
        self.jobs.clear();
        self.pending_checkpoint = None;
        let Some(image) = &self.durable else {
            self.files.clear();
            return Store::new();
        };
        self.files.retain(|id, _| image.segments.contains(id));
        let segments = image.segments.iter();
        let segments = segments.map(|id| open_segment(*id, self.files[id].clone()));
        let mut store = Store::restore(image, segments.collect()).expect("checkpoint is valid");
        store.load_hashes(&self.hashes);
        store
    }
}

/// Encodes a whole segment file. Returns `None` if the segment is empty.
pub(super) fn encode_segment(mut image: SegmentEncoder) -> Option<Bytes> {
    let mut file = BytesMut::new();
    loop {
        match image.next_chunk(STEP_BYTES).expect("undamaged") {
            SegmentChunk::Chunk(chunk) => file.extend_from_slice(&chunk),
            SegmentChunk::Last(chunk) => {
                file.extend_from_slice(&chunk);
                return Some(file.freeze());
            }
            SegmentChunk::Empty => return None,
        }
    }
}

pub(super) fn open_segment(id: SegmentId, file: Bytes) -> Segment {
    Segment::open(id, file).expect("segment is valid")
}
