//! Blocking access to a backup for tools. Downloads run ahead in the background.

use std::io::{self, Read};
use std::sync::Arc;

use bytes::{Buf as _, Bytes};
use futures_util::{StreamExt as _, stream};
use kvorum_backup::{Catalog, ObjectName, ObjectSource};
use object_store::path::Path;
use object_store::{ObjectStore, ObjectStoreExt as _};
use tokio::runtime::Runtime;
use tokio::sync::Semaphore;

use crate::bucket::Bucket;
use crate::codec;
use crate::failure::describe_error;
use crate::keys::Identities;

/// A base is fetched in ranges, each with its own timeout and retries.
const RANGE_BYTES: u64 = 8 << 20;
const CONCURRENT_RANGES: usize = 4;
const CONCURRENT_LOGS: usize = 32;
/// Log bytes that are downloaded at a time, as for a base. They share the link, and each request has only 30 s.
const DOWNLOAD_BYTES_MAX: u64 = RANGE_BYTES * CONCURRENT_RANGES as u64;
/// More than a log object with the largest possible request. It bounds what a damaged object can unpack to.
const LOG_BYTES_MAX: u64 = 3 << 30;

/// How much of a download has been consumed, and its total. Each download begins with 0.
#[derive(Clone, Copy, Debug)]
pub enum ReadProgress {
    /// Stored bytes of a base.
    Base(u64, u64),
    /// Log objects.
    Log(u64, u64),
}

/// Lists and reads a backup.
pub struct BackupReader<'a> {
    runtime: Runtime,
    bucket: Bucket,
    identities: Identities,
    report: &'a dyn Fn(ReadProgress),
}

impl<'a> BackupReader<'a> {
    /// Creates a reader that tells `report` how far it has come.
    ///
    /// # Errors
    /// Threads cannot be started.
    pub fn new(
        bucket: Bucket,
        identities: Identities,
        report: &'a dyn Fn(ReadProgress),
    ) -> io::Result<Self> {
        Ok(Self {
            runtime: Runtime::new()?,
            bucket,
            identities,
            report,
        })
    }

    /// Lists all chains of all clusters.
    ///
    /// # Errors
    /// A request failed.
    pub fn list(&self) -> io::Result<Catalog> {
        self.runtime.block_on(self.bucket.list_all())
    }

    /// Whether a restore has left the receipt `name`.
    ///
    /// # Errors
    /// The request failed.
    pub fn has_receipt(&self, name: &str) -> io::Result<bool> {
        match self
            .runtime
            .block_on(self.bucket.store.head(&self.receipt_path(name)))
        {
            Err(object_store::Error::NotFound { .. }) => Ok(false),
            found => found.map(|_| true).map_err(describe_error),
        }
    }

    /// Stores the receipt `name`. Retention never deletes it.
    ///
    /// # Errors
    /// The request failed.
    pub fn leave_receipt(&self, name: &str) -> io::Result<()> {
        self.runtime
            .block_on(self.bucket.put_receipt(&self.receipt_path(name)))
    }

    fn receipt_path(&self, name: &str) -> Path {
        self.bucket.path(&format!("restores/{name}"))
    }

    fn fetch_ahead(
        &self,
        requests: impl Iterator<Item = impl Future<Output = io::Result<Bytes>> + Send + 'static>,
        concurrency: usize,
    ) -> impl Iterator<Item = io::Result<Bytes>> {
        let mut results = stream::iter(requests)
            .map(tokio::spawn)
            .buffered(concurrency);
        std::iter::from_fn(move || self.runtime.block_on(results.next())).map(|joined| joined?)
    }
}

impl ObjectSource for BackupReader<'_> {
    fn open_base(&self, name: ObjectName) -> io::Result<impl Read> {
        let path = self.bucket.path(&name.to_string());
        let size = self
            .runtime
            .block_on(self.bucket.store.head(&path))
            .map_err(describe_error)?
            .size;
        let offsets = (0..size).step_by(RANGE_BYTES as usize);
        let requests = offsets.clone().map(move |offset| {
            let (store, path) = (self.bucket.store.clone(), path.clone());
            let range = offset..size.min(offset + RANGE_BYTES);
            async move { store.get_range(&path, range).await.map_err(describe_error) }
        });
        let progress = offsets.map(move |offset| (self.report)(ReadProgress::Base(offset, size)));
        let chunks = progress
            .zip(self.fetch_ahead(requests, CONCURRENT_RANGES))
            .map(|((), chunk)| chunk);
        codec::decode(
            ChunkReader {
                chunks,
                current: Bytes::new(),
            },
            &self.identities,
        )
    }

    fn read_logs(&self, names: &[ObjectName]) -> impl Iterator<Item = io::Result<Bytes>> {
        let budget = Arc::new(Semaphore::new(DOWNLOAD_BYTES_MAX as usize));
        let requests = names.iter().map(move |name| {
            read_log(
                self.bucket.clone(),
                *name,
                self.identities.clone(),
                Arc::clone(&budget),
            )
        });
        let progress = (0..).map(|done| (self.report)(ReadProgress::Log(done, names.len() as u64)));
        progress
            .zip(self.fetch_ahead(requests, CONCURRENT_LOGS))
            .map(|((), content)| content)
    }
}

/// Downloads an object once `budget` has a permit for each of its bytes.
async fn download(
    store: &Arc<dyn ObjectStore>,
    path: &Path,
    budget: &Semaphore,
) -> io::Result<Bytes> {
    let response = store.get(path).await.map_err(describe_error)?;
    let bytes = response.meta.size.min(DOWNLOAD_BYTES_MAX) as u32;
    if let Ok(_permit) = budget.try_acquire_many(bytes) {
        return response.bytes().await.map_err(describe_error);
    }
    // The request's timeout would run during the wait.
    drop(response);
    let _permit = budget.acquire_many(bytes).await.map_err(io::Error::other)?;
    let response = store.get(path).await.map_err(describe_error)?;
    response.bytes().await.map_err(describe_error)
}

async fn read_log(
    bucket: Bucket,
    name: ObjectName,
    identities: Identities,
    budget: Arc<Semaphore>,
) -> io::Result<Bytes> {
    let path = bucket.path(&name.to_string());
    let stored = download(&bucket.store, &path, &budget).await?;
    let mut content = Vec::new();
    let read = codec::decode(&stored[..], &identities)?
        .take(LOG_BYTES_MAX)
        .read_to_end(&mut content);
    read.map_err(|error| io::Error::other(format!("it is damaged: {error}")))?;
    Ok(content.into())
}

struct ChunkReader<I> {
    chunks: I,
    current: Bytes,
}

impl<I: Iterator<Item = io::Result<Bytes>>> Read for ChunkReader<I> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        if self.current.is_empty() {
            self.current = self.chunks.next().transpose()?.unwrap_or_default();
        }
        (&mut self.current).reader().read(buffer)
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt as _;
    use object_store::memory::InMemory;

    use super::*;

    /// Dozens of large downloads at once made each other time out on a slow link.
    #[tokio::test]
    async fn download_waits_until_its_size_fits_the_budget() {
        let store: Arc<dyn ObjectStore> = Arc::new(InMemory::new());
        let (path, budget) = (Path::from("log"), Semaphore::new(15));
        let content = Bytes::from_static(b"0123456789");
        store.put(&path, content.clone().into()).await.unwrap();
        let other = budget.try_acquire_many(10).unwrap();
        let mut waiting = Box::pin(download(&store, &path, &budget));
        assert!(waiting.as_mut().now_or_never().is_none());
        drop(other);
        assert_eq!(waiting.await.unwrap(), content);
        assert_eq!(budget.available_permits(), 15);
    }
}
