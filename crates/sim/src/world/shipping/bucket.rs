//! A bucket in memory.

use std::collections::BTreeMap;
use std::io::{self, Read};

use bytes::Bytes;
use kvorum_backup::{
    Catalog, Chain, ChainId, Expired, Object, ObjectName, ObjectSource, Outcome, Position, Sweep,
    format,
};
use kvorum_member::apply::Apply;
use kvorum_member::backend::BackendExport;
use kvorum_member::checkpoint::stream::{SendStep, SnapshotStreamEncoder};

pub(in crate::world) enum BucketCall {
    Put(ObjectName, Bytes),
    List(ChainId),
    Sweep(Sweep),
}

#[derive(Default)]
pub(super) struct SimBucket {
    pub(super) catalog: Catalog,
    /// The catalog as it would be without retention.
    pub(super) ever_stored: Catalog,
    contents: BTreeMap<ObjectName, Bytes>,
}

impl SimBucket {
    /// The chain stands for the backup of a cluster that has lost all its disks, long ago.
    pub(super) fn with_ancient_chain() -> Self {
        let mut bucket = Self::default();
        bucket.put(
            ChainId::default().name(Object::Base(Position::default())),
            Bytes::new(),
        );
        bucket
    }

    pub(super) fn chain(&self, id: ChainId) -> Chain {
        self.catalog.get(&id).cloned().unwrap_or_default()
    }

    pub(super) fn put(&mut self, name: ObjectName, content: Bytes) -> Outcome {
        for catalog in [&mut self.catalog, &mut self.ever_stored] {
            catalog.entry(name.chain).or_default().extend([name.object]);
        }
        self.contents.insert(name, content);
        match name.object {
            Object::Base(_) => Outcome::Base(Some(name)),
            Object::Log(_) => Outcome::Log(Some(name)),
        }
    }

    pub(super) fn delete(&mut self, id: ChainId, expired: &Expired, objects_max: usize) {
        let mut chain = self.catalog.remove(&id).unwrap_or_default();
        let bases = chain
            .bases
            .extract_if(.., |base| expired.bases.contains(base));
        let logs = chain
            .logs
            .extract_if(.., |log| log.last.index < expired.log_before);
        for object in bases
            .map(Object::Base)
            .chain(logs.map(Object::Log))
            .take(objects_max)
        {
            self.contents.remove(&id.name(object));
        }
        if chain != Chain::default() {
            self.catalog.insert(id, chain);
        }
    }
}

impl ObjectSource for SimBucket {
    fn open_base(&self, name: ObjectName) -> io::Result<impl Read> {
        Ok(&self.contents[&name][..])
    }

    fn read_logs(&self, names: &[ObjectName]) -> impl Iterator<Item = io::Result<Bytes>> {
        names.iter().map(|name| Ok(self.contents[name].clone()))
    }
}

/// Returns `None` if a segment is damaged.
pub(super) fn encode_base(name: ObjectName, state: &Apply) -> Option<Bytes> {
    let mut content = format::encode_header(&name);
    let mut stream = SnapshotStreamEncoder::new(&BackendExport::new(state));
    loop {
        match stream.step().ok()? {
            SendStep::Read(_) => {}
            SendStep::Bytes(bytes) => content.extend_from_slice(&bytes),
            SendStep::End => return Some(content.into()),
        }
    }
}
