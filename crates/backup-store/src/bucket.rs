//! Uploads and deletes objects.

use std::os::unix::fs::DirBuilderExt as _;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};
use std::{fs, io};

use bytes::Bytes;
use futures_util::{Stream, StreamExt as _, TryStreamExt as _};
use kvorum_backup::{ChainId, ObjectName};
use object_store::local::LocalFileSystem;
use object_store::path::Path;
use object_store::{ObjectStore, ObjectStoreExt as _};

use crate::location::Location;
use crate::s3::{self, describe_error};

/// Parts of one base that are uploaded at a time.
const CONCURRENT_PARTS: usize = 2;
/// The time for a log object's upload, plus a second per MB. All later objects wait for it, so a stalled request is
/// given up long before the client's 30 s.
const PUT_TIMEOUT_MIN: Duration = Duration::from_secs(2);

/// A backup's place in a bucket or folder. Clones share their connections.
#[derive(Clone)]
pub struct Bucket {
    pub(crate) store: Arc<dyn ObjectStore>,
    prefix: Path,
    pub(crate) folder: Option<PathBuf>,
    /// How long the last `put` to S3 took, successful or not.
    last_put_millis: Arc<AtomicU64>,
}

impl Bucket {
    /// Prepares access, without a request: a member must start while its bucket is down.
    ///
    /// # Errors
    /// The path or an `AWS_*` variable is malformed.
    pub fn new(location: &Location) -> io::Result<Self> {
        Ok(match location {
            Location::S3 { bucket, prefix } => Self {
                store: Arc::new(s3::create_client(bucket)?),
                prefix: prefix.clone(),
                folder: None,
                last_put_millis: Arc::default(),
            },
            Location::Folder(folder) => Self {
                store: Arc::new(LocalFileSystem::new().with_fsync(true)),
                prefix: Path::from_absolute_path(folder).map_err(io::Error::other)?,
                folder: Some(folder.clone()),
                last_put_millis: Arc::default(),
            },
        })
    }

    /// Stores a log object.
    ///
    /// # Errors
    /// The request failed or timed out. The object may be stored all the same.
    pub async fn put(&self, name: ObjectName, stored: Bytes) -> io::Result<()> {
        self.create_private_folder(name.chain).await?;
        let previous = Duration::from_millis(self.last_put_millis.load(Ordering::Relaxed));
        let limit = put_timeout(stored.len(), previous);
        let path = self.path(&name.to_string());
        let put = self.store.put(&path, stored.into());
        // A write to a file cannot be canceled, so each retry would block one more thread.
        if self.folder.is_some() {
            return put.await.map(drop).map_err(describe_error);
        }
        let started = Instant::now();
        let result = tokio::time::timeout(limit, put).await;
        self.last_put_millis
            .store(started.elapsed().as_millis() as u64, Ordering::Relaxed);
        match result {
            Ok(put) => put.map(drop).map_err(describe_error),
            Err(_) => Err(io::Error::other(format!(
                "the bucket did not store {name} within {limit:.1?}"
            ))),
        }
    }

    /// Stores a base, which becomes visible only when it is complete. All parts but the last need the same size.
    ///
    /// # Errors
    /// A request failed, or `parts` has an error.
    pub async fn put_parts(
        &self,
        name: ObjectName,
        parts: impl Stream<Item = io::Result<Bytes>>,
    ) -> io::Result<()> {
        self.create_private_folder(name.chain).await?;
        self.remove_unfinished_files(name.chain.base_folder())
            .await?;
        let upload = self
            .store
            .put_multipart(&self.path(&name.to_string()))
            .await;
        let mut upload = upload.map_err(describe_error)?;
        let requests = parts.map_ok(|part| upload.put_part(part.into()));
        let send =
            |request: object_store::UploadPart| async { request.await.map_err(describe_error) };
        let result = match requests
            .try_for_each_concurrent(CONCURRENT_PARTS, send)
            .await
        {
            Ok(()) => upload.complete().await.map(drop).map_err(describe_error),
            Err(error) => Err(error),
        };
        if result.is_err() {
            // The first error is the one to report. Parts that stay are left to the bucket's lifecycle rule.
            let _ = upload.abort().await;
        }
        result
    }

    /// Deletes objects, and accepts that another member was faster.
    pub(crate) async fn delete(
        &self,
        names: impl Stream<Item = object_store::Result<ObjectName>> + Send + 'static,
    ) -> io::Result<()> {
        let bucket = self.clone();
        let paths = names.map_ok(move |name| bucket.path(&name.to_string()));
        let mut results = self.store.delete_stream(paths.boxed());
        while let Some(result) = results.next().await {
            match result {
                Ok(_) | Err(object_store::Error::NotFound { .. }) => {}
                Err(error) => return Err(describe_error(error)),
            }
        }
        Ok(())
    }

    /// Removes the directories of a deleted chain, unless they have other programs' files.
    pub(crate) async fn remove_chain_folder(&self, chain: ChainId) -> io::Result<()> {
        for folder in [chain.base_folder(), chain.log_folder(), chain.folder()] {
            self.remove_unfinished_files(folder.clone()).await?;
            let _ = self.in_folder(folder, fs::remove_dir).await;
        }
        Ok(())
    }

    pub(crate) fn path(&self, relative: &str) -> Path {
        self.prefix
            .parts()
            .chain(Path::from(relative).parts())
            .collect()
    }

    pub(crate) fn relative<'a>(&self, path: &'a Path) -> &'a str {
        let relative = path.as_ref().strip_prefix(self.prefix.as_ref());
        relative.unwrap_or_default().trim_start_matches('/')
    }

    /// Objects have all values and password hashes, but their files are created readable for everyone.
    async fn create_private_folder(&self, chain: ChainId) -> io::Result<()> {
        self.in_folder(chain.folder(), |path| {
            let missing = path.ancestors().take_while(|it| !it.exists()).count();
            fs::DirBuilder::new()
                .recursive(true)
                .mode(0o700)
                .create(&path)?;
            let mut parents = path.ancestors().skip(1).take(missing);
            parents.try_for_each(|parent| fs::File::open(parent)?.sync_all())
        })
        .await
    }

    /// A killed member leaves its upload behind as `NAME#1`, which listings do not show.
    async fn remove_unfinished_files(&self, folder: String) -> io::Result<()> {
        self.in_folder(folder.clone(), move |path| {
            for entry in fs::read_dir(path).into_iter().flatten().flatten() {
                let name = format!("{folder}/{}", entry.file_name().display());
                if name
                    .split_once('#')
                    .is_some_and(|(name, _)| ObjectName::parse(name).is_some())
                {
                    fs::remove_file(entry.path())?;
                }
            }
            Ok(())
        })
        .await
    }

    /// Runs `work` on a directory of the backup. Does nothing for S3, which has none.
    async fn in_folder(
        &self,
        relative: String,
        work: impl FnOnce(PathBuf) -> io::Result<()> + Send + 'static,
    ) -> io::Result<()> {
        let Some(folder) = &self.folder else {
            return Ok(());
        };
        let path = folder.join(relative);
        let result = tokio::task::spawn_blocking(|| work(path)).await?;
        result.map_err(|error| io::Error::other(format!("{}: {error}", folder.display())))
    }
}

/// Allows twice the time of the previous upload. So the limit doubles after a timeout, and stays up on a slow link.
fn put_timeout(bytes: usize, previous: Duration) -> Duration {
    (PUT_TIMEOUT_MIN + Duration::from_micros(bytes as u64)).max(previous * 2)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn put_timeout_grows_with_the_size_and_the_previous_upload() {
        for (bytes, previous, seconds) in [
            (0, 0, 2),
            (8_000_000, 1, 10),
            (0, 2, 4),
            (8_000_000, 10, 20),
        ] {
            assert_eq!(
                put_timeout(bytes, Duration::from_secs(previous)),
                Duration::from_secs(seconds)
            );
        }
    }
}
