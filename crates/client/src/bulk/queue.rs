//! Keeps writes in batches, in a file without a name.

use std::collections::HashSet;
use std::io::{self, Read as _, Seek as _, SeekFrom, Write as _};
use std::ops::Range;

use bytes::Bytes;
use kvorum_proto::etcdserverpb::compare::CompareResult;
use kvorum_proto::etcdserverpb::{DeleteRangeRequest, PutRequest, RangeRequest};
use prost::Message;
use tempfile::SpooledTempFile;

use crate::txn::{Txn, compare_mod_revision};

/// A longer queue moves to a temporary file.
const MEMORY_BYTES_MAX: usize = 4 << 20;

/// A put or delete of one key.
#[derive(Clone, PartialEq, Message)]
pub struct KeyWrite {
    /// The key.
    #[prost(bytes = "bytes", tag = "1")]
    pub key: Bytes,
    /// `None` deletes the key.
    #[prost(bytes = "bytes", optional, tag = "2")]
    pub value: Option<Bytes>,
    /// The mod revision that the key must have, which is zero if it must not exist. `None` writes in any case.
    #[prost(int64, optional, tag = "3")]
    pub guard: Option<i64>,
    /// The key is known to be missing, so it counts against a limit on keys.
    #[prost(bool, tag = "4")]
    pub is_new: bool,
}

impl KeyWrite {
    /// A read of the key.
    pub fn to_get(&self) -> RangeRequest {
        RangeRequest::for_key(self.key.clone())
    }

    pub(super) fn to_put(&self) -> Option<PutRequest> {
        Some(PutRequest::for_key(self.key.clone(), self.value.clone()?))
    }

    pub(super) fn to_delete(&self) -> DeleteRangeRequest {
        DeleteRangeRequest::for_key(self.key.clone())
    }

    pub(super) fn add_to(&self, mut txn: Txn) -> Txn {
        if let Some(revision) = self.guard {
            let key = self.key.clone();
            txn = txn.when(compare_mod_revision(key, CompareResult::Equal, revision));
        }
        match self.to_put() {
            Some(put) => txn.and_then(put),
            None => txn.and_then(self.to_delete()),
        }
    }
}

/// Batches of writes to distinct keys. It is filled first, and can then be read several times. File calls block.
pub struct WriteQueue {
    keys_max: usize,
    txn_bytes_max: usize,
    file: SpooledTempFile,
    /// Where the file has each batch but the last.
    stored: Vec<Range<u64>>,
    last: OpenBatch,
    batches_loaded: usize,
    /// The remaining parts of the batch that was loaded last, in reverse order. None is empty.
    parts: Vec<Vec<KeyWrite>>,
}

#[derive(Default)]
struct OpenBatch {
    encoded: Vec<u8>,
    keys: HashSet<Vec<u8>>,
    txn_bytes: usize,
}

impl WriteQueue {
    /// The limits are those of one batch. A larger write gets a batch of its own.
    pub fn new(keys_max: usize, txn_bytes_max: usize) -> Self {
        Self {
            keys_max,
            txn_bytes_max,
            file: SpooledTempFile::new(MEMORY_BYTES_MAX),
            stored: Vec::new(),
            last: OpenBatch::default(),
            batches_loaded: 0,
            parts: Vec::new(),
        }
    }

    /// Appends a write.
    ///
    /// # Errors
    /// The temporary file fails.
    ///
    /// # Panics
    /// The queue is being read.
    pub fn push(&mut self, write: &KeyWrite) -> io::Result<()> {
        assert_eq!(
            self.batches_loaded, 0,
            "a queue must be filled before it is read"
        );
        let txn_bytes = write.add_to(Txn::new()).build().encoded_len();
        let fits = self.last.keys.len() < self.keys_max
            && self.last.txn_bytes + txn_bytes <= self.txn_bytes_max
            && !self.last.keys.contains(&write.key[..]);
        if !fits && !self.last.keys.is_empty() {
            let encoded = std::mem::take(&mut self.last).encoded;
            let start = self.file.seek(SeekFrom::End(0))?;
            self.file.write_all(&encoded)?;
            self.stored.push(start..start + encoded.len() as u64);
        }
        self.last.keys.insert(write.key.to_vec());
        self.last.txn_bytes += txn_bytes;
        write
            .encode_length_delimited(&mut self.last.encoded)
            .map_err(io::Error::other)
    }

    /// Removes the front batch.
    pub fn pop_front(&mut self) {
        self.parts.pop();
    }

    /// Makes `batch` the front one, until the queue is read from the start again.
    pub fn push_front(&mut self, batch: Vec<KeyWrite>) {
        if !batch.is_empty() {
            self.parts.push(batch);
        }
    }

    pub(crate) fn batches(&self) -> usize {
        self.stored.len() + usize::from(!self.last.keys.is_empty())
    }

    /// The batch stays in the queue, so that a failed or dropped call loses nothing.
    pub(super) fn front(&mut self) -> io::Result<Option<Vec<KeyWrite>>> {
        if self.parts.is_empty() && self.batches_loaded < self.batches() {
            let batch = self.read_batch(self.batches_loaded)?;
            self.parts.push(batch);
            self.batches_loaded += 1;
        }
        Ok(self.parts.last().cloned())
    }

    pub(super) fn halve_front(&mut self) {
        let mut first = self.parts.pop().unwrap_or_default();
        assert!(first.len() > 1, "both halves must have a write");
        let second = first.split_off(first.len() / 2);
        self.parts.extend([second, first]);
    }

    pub(crate) fn rewind(&mut self) {
        self.batches_loaded = 0;
        self.parts.clear();
    }

    pub(super) fn read_batch(&mut self, number: usize) -> io::Result<Vec<KeyWrite>> {
        let mut encoded = Bytes::from(match self.stored.get(number) {
            Some(place) => {
                let mut encoded = vec![0; (place.end - place.start) as usize];
                self.file.seek(SeekFrom::Start(place.start))?;
                self.file.read_exact(&mut encoded)?;
                encoded
            }
            None => self.last.encoded.clone(),
        });
        let mut batch = Vec::new();
        while !encoded.is_empty() {
            batch.push(KeyWrite::decode_length_delimited(&mut encoded).map_err(io::Error::other)?);
        }
        Ok(batch)
    }
}
