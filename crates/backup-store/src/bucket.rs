//! Uploads objects.

use std::io;
use std::pin::pin;
use std::sync::Arc;

use bytes::Bytes;
use futures_util::{Stream, StreamExt as _, TryStreamExt as _, stream};
use kvorum_backup::{ChainId, Marker, ObjectName, format};
use object_store::local::LocalFileSystem;
use object_store::path::Path;
use object_store::{ObjectStore, ObjectStoreExt as _};

use crate::failure::describe_error;
use crate::folder::Folder;
use crate::location::Location;
use crate::s3::S3;

const RECEIPT_TEXT: &str =
    "This object keeps a forgotten setting from restoring this backup again.\n";

/// Parts of one base that are uploaded at a time.
const CONCURRENT_PARTS: usize = 2;

/// A backup's place in a bucket or folder. Clones share their connections.
#[derive(Clone)]
pub struct Bucket {
    pub(crate) store: Arc<dyn ObjectStore>,
    prefix: Path,
    pub(crate) kind: BucketKind,
}

#[derive(Clone)]
pub(crate) enum BucketKind {
    S3(Arc<S3>),
    Folder(Arc<Folder>),
}

impl Bucket {
    /// Prepares access, without a request: a member must start while its bucket is down.
    ///
    /// # Errors
    /// The path or an `AWS_*` variable is malformed.
    pub fn new(location: &Location) -> io::Result<Self> {
        Ok(match location {
            Location::S3 { bucket, prefix } => {
                let s3 = Arc::new(S3::new(bucket)?);
                Self {
                    store: Arc::clone(&s3.full),
                    prefix: prefix.clone(),
                    kind: BucketKind::S3(s3),
                }
            }
            Location::Folder(folder) => Self {
                store: Arc::new(LocalFileSystem::new().with_fsync(true)),
                prefix: Path::from_absolute_path(folder).map_err(io::Error::other)?,
                kind: BucketKind::Folder(Arc::new(Folder::new(folder.clone()))),
            },
        })
    }

    /// The settings that are probably a mistake.
    pub fn warnings(&self) -> &[String] {
        match &self.kind {
            BucketKind::S3(s3) => &s3.warnings,
            BucketKind::Folder(_) => &[],
        }
    }

    /// Stores a log object.
    ///
    /// # Errors
    /// The request failed or timed out. The object may be stored all the same.
    pub async fn put(&self, name: ObjectName, stored: Bytes) -> io::Result<()> {
        self.put_small(name.chain, &name.to_string(), stored).await
    }

    /// Stores a marker.
    ///
    /// # Errors
    /// As for [`put`](Self::put).
    pub async fn put_marker(&self, chain: ChainId, marker: Marker) -> io::Result<()> {
        let path = marker.path(chain);
        let stored = zstd::encode_all(&format::encode_header(&path)[..], 0)?.into();
        match (marker, &self.kind) {
            // The chain may be another member's.
            (Marker::Keep, BucketKind::Folder(_)) => {
                self.put_whole(&self.path(&path), stored).await
            }
            _ => self.put_small(chain, &path, stored).await,
        }
    }

    pub(crate) async fn put_receipt(&self, path: &Path) -> io::Result<()> {
        let text = Bytes::from_static(RECEIPT_TEXT.as_bytes());
        match &self.kind {
            BucketKind::S3(s3) => self.learn_from(s3.put(path, text)).await,
            BucketKind::Folder(_) => self.put_whole(path, text).await,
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
        self.in_folder(move |folder| {
            folder.prepare_chain(name.chain, true)?;
            folder.remove_unfinished_files(&name.chain.base_folder())
        })
        .await?;
        let (path, mut parts) = (self.path(&name.to_string()), pin!(parts));
        let first = parts.try_next().await?.unwrap_or_default();
        match parts.try_next().await? {
            None => self.learn_from(self.put_whole(&path, first)).await,
            Some(second) => {
                let parts = stream::iter([Ok(first), Ok(second)]).chain(parts);
                self.learn_from(self.put_in_parts(&path, parts)).await
            }
        }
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

    /// Runs `work` on the backup's folder. Returns `None` for S3, which has none.
    pub(crate) async fn in_folder<T: Send + 'static>(
        &self,
        work: impl FnOnce(&Folder) -> io::Result<T> + Send + 'static,
    ) -> io::Result<Option<T>> {
        let BucketKind::Folder(folder) = self.kind.clone() else {
            return Ok(None);
        };
        let result = tokio::task::spawn_blocking(move || work(&folder)).await?;
        result.map(Some)
    }

    async fn put_small(&self, chain: ChainId, relative: &str, stored: Bytes) -> io::Result<()> {
        let path = self.path(relative);
        if let BucketKind::S3(s3) = &self.kind {
            return self.learn_from(s3.put(&path, stored)).await;
        }
        self.in_folder(move |folder| folder.prepare_chain(chain, false))
            .await?;
        // No timeout: a write to a file cannot be canceled, so each retry would block one more thread.
        self.put_whole(&path, stored).await
    }

    async fn put_whole(&self, path: &Path, stored: Bytes) -> io::Result<()> {
        let result = self.uploader().put(path, stored.into()).await;
        result.map(drop).map_err(describe_error)
    }

    async fn put_in_parts(
        &self,
        path: &Path,
        parts: impl Stream<Item = io::Result<Bytes>>,
    ) -> io::Result<()> {
        let upload = self.uploader().put_multipart(path).await;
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

    fn uploader(&self) -> &Arc<dyn ObjectStore> {
        match &self.kind {
            BucketKind::S3(s3) => s3.uploader(),
            BucketKind::Folder(_) => &self.store,
        }
    }

    async fn learn_from(&self, upload: impl Future<Output = io::Result<()>>) -> io::Result<()> {
        let BucketKind::S3(s3) = &self.kind else {
            return upload.await;
        };
        let lacked_checksum = s3.lacks_checksums();
        (upload.await).inspect_err(|error| s3.learn_from(error, lacked_checksum))
    }
}
