//! Keeps the puts of an import in a file without a name, grouped into transactions.

use std::collections::BTreeSet;
use std::fs::File;
use std::io::{self, BufReader, BufWriter, Read as _, Seek as _, Write as _};

use kvorum_client::Txn;
use kvorum_proto::etcdserverpb::{PutRequest, TxnRequest};
use prost::Message as _;

/// Below the default of `--max-request-bytes`. A larger key goes into a transaction of its own.
const BATCH_BYTES_MAX: usize = 1 << 20;

pub(super) struct BatchWriter {
    file: BufWriter<File>,
    /// The bytes of each transaction.
    sizes: Vec<usize>,
    /// The keys of the last one, which must differ.
    keys: BTreeSet<bytes::Bytes>,
    keys_max: usize,
}

pub(super) struct Batches {
    file: BufReader<File>,
    sizes: std::vec::IntoIter<usize>,
}

impl BatchWriter {
    pub(super) fn new(keys_max: usize) -> io::Result<Self> {
        Ok(Self {
            file: BufWriter::new(tempfile::tempfile()?),
            sizes: Vec::new(),
            keys: BTreeSet::new(),
            keys_max,
        })
    }

    pub(super) fn push(&mut self, put: PutRequest) -> io::Result<()> {
        let key = put.key.clone();
        // In protobuf, the concatenation of transactions is a larger transaction.
        let encoded = Txn::new().and_then(put).build().encode_to_vec();
        let has_place = self.keys.len() < self.keys_max && !self.keys.contains(&key);
        // The request also has each key in a comparison and a read.
        let key_bytes = 2 * (key.len() + self.keys.iter().map(bytes::Bytes::len).sum::<usize>());
        match self.sizes.last_mut() {
            Some(size) if has_place && *size + encoded.len() + key_bytes <= BATCH_BYTES_MAX => {
                *size += encoded.len();
            }
            _ => {
                self.sizes.push(encoded.len());
                self.keys.clear();
            }
        }
        self.keys.insert(key);
        self.file.write_all(&encoded)
    }

    pub(super) fn finish(self) -> io::Result<Batches> {
        let mut file = self.file.into_inner()?;
        file.rewind()?;
        Ok(Batches {
            file: BufReader::new(file),
            sizes: self.sizes.into_iter(),
        })
    }
}

impl Batches {
    pub(super) fn next(&mut self) -> io::Result<Option<Vec<PutRequest>>> {
        use kvorum_proto::etcdserverpb::request_op::Request::RequestPut;
        let Some(size) = self.sizes.next() else {
            return Ok(None);
        };
        let mut encoded = vec![0; size];
        self.file.read_exact(&mut encoded)?;
        let operations = TxnRequest::decode(&encoded[..])
            .map_err(io::Error::other)?
            .success;
        let puts = operations.into_iter().filter_map(|it| match it.request? {
            RequestPut(put) => Some(put),
            _ => None,
        });
        Ok(Some(puts.collect()))
    }
}
