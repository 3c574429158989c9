//! Blocking access to a backup for tools. Downloads run ahead in the background.

use std::io::{self, Read};
use std::ops::Range;
use std::os::unix::fs::FileExt as _;
use std::sync::Arc;

use bytes::{Buf as _, Bytes};
use futures_util::{Stream, StreamExt as _, stream};
use kvorum_backup::{Catalog, ObjectName, ObjectSource};
use kvorum_proto::progress::Progress;
use object_store::path::Path;
use object_store::{GetOptions, GetResult, GetResultPayload, ObjectStore, ObjectStoreExt as _};
use tokio::runtime::{Builder, Runtime};
use tokio::sync::{OwnedSemaphorePermit, Semaphore, watch};

use crate::bucket::Bucket;
use crate::codec;
use crate::failure::describe_error;
use crate::keys::Identities;

const RECEIPTS: &str = "restores";
/// A base is fetched in ranges, each with its own timeout and retries. One more range is being read.
const CONCURRENT_RANGES: usize = 4;
const CONCURRENT_LOGS: usize = 32;
/// Log objects in memory after decompression: one is replayed while the next is unpacked.
const UNPACKED_LOGS: usize = 2;
/// Stored bytes that are downloaded ahead. They take memory and share the link, and each request has only 30 s.
const DOWNLOAD_BYTES_MAX: u64 = 20 << 20;
const DOWNLOAD_BYTES_MIN: u64 = 1 << 20;
/// More than a log object with the largest possible request. It bounds what a damaged object can unpack to.
const LOG_BYTES_MAX: u64 = 3 << 30;

/// Lists and reads a backup.
pub struct BackupReader {
    runtime: Runtime,
    bucket: Bucket,
    identities: Identities,
    download_bytes_max: u64,
}

impl BackupReader {
    /// Creates a reader.
    ///
    /// # Errors
    /// Threads cannot be started.
    pub fn new(mut bucket: Bucket, identities: Identities) -> io::Result<Self> {
        bucket.is_awaited = true;
        Ok(Self {
            // glibc keeps freed memory for each thread that has allocated an object's buffer, so only one does.
            runtime: Builder::new_multi_thread()
                .worker_threads(1)
                .enable_all()
                .build()?,
            bucket,
            identities,
            download_bytes_max: DOWNLOAD_BYTES_MAX,
        })
    }

    /// Downloads at most about this many bytes ahead, if that is less than the default.
    #[must_use]
    pub fn with_download_bytes_max(mut self, bytes: u64) -> Self {
        self.download_bytes_max = bytes.clamp(DOWNLOAD_BYTES_MIN, DOWNLOAD_BYTES_MAX);
        self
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
        self.runtime.block_on(self.bucket.has_file(RECEIPTS, name))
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
        self.bucket.path(&format!("{RECEIPTS}/{name}"))
    }

    fn fetch_ahead(
        &self,
        requests: impl Stream<Item = impl Future<Output = io::Result<Bytes>> + Send + 'static> + Unpin,
        concurrency: usize,
    ) -> impl Iterator<Item = io::Result<Bytes>> {
        let mut results = requests.map(tokio::spawn).buffered(concurrency);
        std::iter::from_fn(move || self.runtime.block_on(results.next())).map(|joined| joined?)
    }
}

impl ObjectSource for BackupReader {
    fn open_base(&self, name: ObjectName) -> io::Result<impl Read> {
        let path = self.bucket.path(&name.to_string());
        let size = self
            .runtime
            .block_on(self.bucket.store.head(&path))
            .map_err(|error| self.bucket.describe_read_error(&path, error))?
            .size;
        let range_bytes = self.download_bytes_max / (CONCURRENT_RANGES as u64 + 1);
        let offsets = (0..size).step_by(range_bytes as usize);
        let requests = offsets.map(move |offset| {
            let (store, path) = (self.bucket.store.clone(), path.clone());
            let range = offset..size.min(offset + range_bytes);
            let options = GetOptions {
                range: Some(range.into()),
                ..GetOptions::default()
            };
            async move {
                let response = store.get_opts(&path, options).await;
                read_body(response.map_err(describe_error)?).await
            }
        });
        let mut progress = Progress::bytes("Loading the base", size);
        let chunks = self.fetch_ahead(stream::iter(requests), CONCURRENT_RANGES);
        let chunks = chunks.inspect(move |it| progress.add(it.as_ref().map_or(0, Bytes::len)));
        codec::decode(
            ChunkReader {
                chunks,
                current: Bytes::new(),
            },
            &self.identities,
        )
    }

    fn read_logs(&self, names: &[ObjectName]) -> impl Iterator<Item = io::Result<Bytes>> {
        let (awaited, budget) = DownloadBudget::new(self.download_bytes_max);
        let downloads = names.iter().zip(0..).map(move |(name, number)| {
            let path = self.bucket.path(&name.to_string());
            download(self.bucket.store.clone(), path, number, budget.clone())
        });
        let downloads = stream::iter(downloads)
            .map(tokio::spawn)
            .buffered(CONCURRENT_LOGS);
        let contents = downloads.map(|joined| {
            let identities = self.identities.clone();
            async move {
                let (stored, _permit) = joined??;
                unpack_log(&stored, &identities)
            }
        });
        let mut progress = Progress::files("Replaying the log", names.len());
        let turns = (0..).map(move |done| {
            awaited.send_replace(done);
            progress.add(usize::from(done > 0));
        });
        turns
            .zip(self.fetch_ahead(contents, UNPACKED_LOGS))
            .map(|((), content)| content)
    }
}

/// Limits the log objects that are downloaded, but not unpacked yet.
#[derive(Clone)]
struct DownloadBudget {
    bytes: Arc<Semaphore>,
    bytes_max: u64,
    /// The number of the object that the reader has asked for last.
    awaited: watch::Receiver<u64>,
}

impl DownloadBudget {
    fn new(bytes_max: u64) -> (watch::Sender<u64>, Self) {
        let (sender, awaited) = watch::channel(0);
        let budget = Self {
            bytes: Arc::new(Semaphore::new(bytes_max as usize)),
            bytes_max,
            awaited,
        };
        (sender, budget)
    }
}

/// Downloads an object once `budget` has a permit for each of its bytes, or the reader waits for it.
async fn download(
    store: Arc<dyn ObjectStore>,
    path: Path,
    number: u64,
    mut budget: DownloadBudget,
) -> io::Result<(Bytes, Option<OwnedSemaphorePermit>)> {
    let mut response = store.get(&path).await.map_err(describe_error)?;
    let bytes = response.meta.size.min(budget.bytes_max) as u32;
    let mut permit = Arc::clone(&budget.bytes).try_acquire_many_owned(bytes).ok();
    if permit.is_none() {
        // The request's timeout would run during the wait.
        drop(response);
        permit = tokio::select! {
            permit = budget.bytes.acquire_many_owned(bytes) => permit.ok(),
            // Later objects may have all the permits, and keep them until this one has been read.
            turn = budget.awaited.wait_for(|awaited| *awaited >= number) => {
                turn.map(|_| None).map_err(io::Error::other)?
            }
        };
        response = store.get(&path).await.map_err(describe_error)?;
    }
    Ok((read_body(response).await?, permit))
}

/// Like [`GetResult::bytes`], which would allocate a file's buffer on one of many blocking threads.
async fn read_body(response: GetResult) -> io::Result<Bytes> {
    let GetResultPayload::File(file, _) = response.payload else {
        return response.bytes().await.map_err(describe_error);
    };
    let Range { start, end } = response.range;
    let mut buffer = vec![0; (end - start) as usize];
    let read = move || file.read_exact_at(&mut buffer, start).map(|()| buffer);
    Ok(tokio::task::spawn_blocking(read).await??.into())
}

fn unpack_log(stored: &[u8], identities: &Identities) -> io::Result<Bytes> {
    // Enough for random values, which would otherwise double the largest buffers.
    let mut content = Vec::with_capacity(stored.len() + stored.len() / 8);
    let read = codec::decode(stored, identities)?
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

    /// Dozens of large downloads at once made each other time out on a slow link, and filled the memory.
    #[tokio::test]
    async fn download_waits_until_its_size_fits_the_budget_or_it_is_needed() {
        let store: Arc<dyn ObjectStore> = Arc::new(InMemory::new());
        let (path, (awaited, budget)) = (Path::from("log"), DownloadBudget::new(15));
        let content = Bytes::from_static(b"0123456789");
        store.put(&path, content.clone().into()).await.unwrap();
        let start = |number| {
            Box::pin(download(
                store.clone(),
                path.clone(),
                number,
                budget.clone(),
            ))
        };
        let first = start(1).await.unwrap();
        let mut third = start(3);
        assert!(third.as_mut().now_or_never().is_none());
        drop(first);
        let third = third.await.unwrap();

        let mut second = start(2);
        assert!(second.as_mut().now_or_never().is_none());
        awaited.send_replace(2);
        assert_eq!(second.await.unwrap().0, content);
        drop(third);
        assert_eq!(budget.bytes.available_permits(), 15);
    }
}
