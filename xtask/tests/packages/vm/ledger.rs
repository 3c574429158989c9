//! Makes writes, and remembers outside the guest which of them were acknowledged.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard};

use anyhow::{Result, ensure};
use kvorum_e2e::grpc::{RawGrpcConnection, block_on};
use kvorum_proto::etcdserverpb::{PutRequest, PutResponse, RangeRequest, RangeResponse};
use kvorum_proto::prefix_end;
use prost::Message;
use prost::bytes::Bytes;

/// All keys of a ledger begin with this.
pub(super) const ALL_KEYS: &str = "/";

/// The revision and the value of the last acknowledged put of each key.
type Writes = BTreeMap<Bytes, (i64, Bytes)>;

/// Clones share their writes.
#[derive(Clone, Default)]
pub(super) struct Ledger(Arc<Mutex<Writes>>);

impl Ledger {
    /// Returns a ledger that starts with the same writes, and goes on by itself.
    pub(super) fn fork(&self) -> Self {
        Self(Arc::new(Mutex::new(self.lock().clone())))
    }

    pub(super) fn count(&self) -> usize {
        self.lock().len()
    }

    /// Puts a value that has the key, and then `filler` up to its length.
    pub(super) async fn put(
        &self,
        member: &RawGrpcConnection,
        key: String,
        (filler, bytes): (u8, usize),
    ) -> Result<()> {
        let value = [key.as_bytes(), &vec![filler; bytes - key.len()]].concat();
        let put = PutRequest {
            key: key.into(),
            value: value.into(),
            ..PutRequest::default()
        };
        let reply: PutResponse = member.call("etcdserverpb.KV/Put", &put).await?;
        let revision = reply.header.unwrap_or_default().revision;
        self.lock().insert(put.key, (revision, put.value));
        Ok(())
    }

    /// Counts the acknowledged writes below `prefix` that a member lacks, or has with another value or revision.
    pub(super) fn count_lost(&self, port: u16, prefix: &str) -> Result<usize> {
        // A load may still be running, and the list need not have its later writes.
        let writes = self.lock().clone();
        let found = list(port, prefix)?.kvs.into_iter();
        let found = Writes::from_iter(found.map(|it| (it.key, (it.mod_revision, it.value))));
        let expected = writes
            .iter()
            .filter(|it| it.0.starts_with(prefix.as_bytes()));
        let expected = Vec::from_iter(expected);
        ensure!(!expected.is_empty(), "nothing was written below {prefix}");
        let is_lost = |(key, write): &(&Bytes, &(i64, Bytes))| found.get(*key) != Some(*write);
        Ok(expected.into_iter().filter(is_lost).count())
    }

    pub(super) fn verify(&self, port: u16, prefix: &str) -> Result<()> {
        let lost = self.count_lost(port, prefix)?;
        ensure!(lost == 0, "{lost} acknowledged writes are lost");
        Ok(())
    }

    fn lock(&self) -> MutexGuard<'_, Writes> {
        self.0.lock().expect("a writer has panicked")
    }
}

/// Calls a method of the KV service, on a new connection.
pub(super) fn call<Reply: Message + Default>(
    port: u16,
    method: &str,
    request: &impl Message,
) -> Result<Reply> {
    let method = format!("etcdserverpb.KV/{method}");
    block_on(async {
        let member = RawGrpcConnection::open(port).await?;
        Ok(member.call(&method, request).await?)
    })
}

/// A linearizable read of all keys below `prefix`.
pub(super) fn list(port: u16, prefix: &str) -> Result<RangeResponse> {
    let request = RangeRequest {
        key: prefix.to_owned().into(),
        range_end: prefix_end(prefix.as_bytes()),
        ..RangeRequest::default()
    };
    call(port, "Range", &request)
}

/// The store's revision, which a member tells only if it has a quorum.
pub(super) fn revision(port: u16) -> Result<i64> {
    Ok(list(port, "none")?.header.unwrap_or_default().revision)
}
