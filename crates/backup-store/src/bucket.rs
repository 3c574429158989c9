//! Uploads objects.

use std::pin::pin;
use std::sync::Arc;
use std::{io, iter};

use bytes::Bytes;
use futures_util::{Stream, StreamExt as _, TryStreamExt as _, future, stream};
use kvorum_backup::{ChainId, Marker, ObjectName, format};
use object_store::local::LocalFileSystem;
use object_store::path::Path;
use object_store::{ObjectStore, ObjectStoreExt as _};
use tokio::sync::mpsc;

use crate::failure::{FailureCause, describe_error, describe_file_error};
use crate::folder::{Folder, FolderAccess};
use crate::location::Location;
use crate::s3::S3;
use crate::uploads::Uploads;

const RECEIPT_TEXT: &str =
    "This object keeps a forgotten setting from restoring this backup again.\n";

/// Parts of one base that are uploaded at a time.
const CONCURRENT_PARTS: usize = 2;

/// A backup's place in a bucket or folder. Clones share their connections.
#[derive(Clone)]
pub struct Bucket {
    /// In a folder, it only reads.
    pub(crate) store: Arc<dyn ObjectStore>,
    prefix: Path,
    pub(crate) kind: BucketKind,
    pub(crate) uploads: Arc<Uploads>,
    /// Whether an operator waits for its listings, which then count their progress.
    pub(crate) is_awaited: bool,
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
        let uploads = Arc::default();
        Ok(match location {
            Location::S3 { bucket, prefix } => {
                let s3 = Arc::new(S3::new(bucket)?);
                Self {
                    store: Arc::clone(&s3.full),
                    prefix: prefix.clone(),
                    kind: BucketKind::S3(s3),
                    uploads,
                    is_awaited: false,
                }
            }
            Location::Folder(folder) => Self {
                store: Arc::new(LocalFileSystem::new()),
                prefix: Path::from_absolute_path(folder).map_err(io::Error::other)?,
                kind: BucketKind::Folder(Arc::new(Folder::new(
                    folder.clone(),
                    Arc::clone(&uploads),
                ))),
                uploads,
                is_awaited: false,
            },
        })
    }

    /// What has been uploaded. A member keeps it across restarts.
    pub fn uploads(&self) -> &Uploads {
        &self.uploads
    }

    /// Makes requests to a folder fail while its disk is not mounted: the one that earlier [`uploads`](Self::uploads)
    /// went to, or one that the host lists.
    pub fn expect_mounts(&self) {
        if let BucketKind::Folder(folder) = &self.kind {
            folder.expect_mounts();
        }
    }

    /// What the last [survey](Self::survey) has found out about the members with other user IDs.
    pub fn folder_access(&self) -> FolderAccess {
        match &self.kind {
            BucketKind::S3(_) => FolderAccess::default(),
            BucketKind::Folder(folder) => folder.access(),
        }
    }

    /// The settings that are probably a mistake.
    pub fn warnings(&self) -> &[String] {
        match &self.kind {
            BucketKind::S3(s3) => &s3.warnings,
            BucketKind::Folder(_) => &[],
        }
    }

    /// Stores a log object, which the [`uploads`](Self::uploads) must know.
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
        let stored: Bytes = zstd::encode_all(&format::encode_header(&path)[..], 0)?.into();
        match &self.kind {
            BucketKind::Folder(folder) if matches!(marker, Marker::Period(_)) => {
                run_blocking(folder, move |it| it.put_if_owned(chain, &path, stored)).await
            }
            // A claim clears out unfinished files. These may be for another member's chain, or come while a base is written.
            BucketKind::Folder(folder) if !matches!(marker, Marker::Claim(_)) => {
                run_blocking(folder, move |it| it.put_unless_present(&path, stored)).await
            }
            _ => self.put_small(chain, &path, stored).await,
        }
    }

    pub(crate) async fn put_receipt(&self, path: &Path) -> io::Result<()> {
        let text = Bytes::from_static(RECEIPT_TEXT.as_bytes());
        match &self.kind {
            BucketKind::S3(s3) => learn_from(s3, s3.put(path, text)).await,
            BucketKind::Folder(folder) => {
                let name = self.relative(path).to_owned();
                run_blocking(folder, move |it| it.put_unless_present(&name, text)).await
            }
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
        let (mut bytes, mut checksum) = (0, 0);
        let parts = parts.inspect_ok(|part| {
            bytes += part.len() as u64;
            checksum = crc32c::crc32c_append(checksum, part);
        });
        self.put_base(name, parts).await?;
        self.uploads.note(name, bytes, checksum);
        Ok(())
    }

    async fn put_base(
        &self,
        name: ObjectName,
        parts: impl Stream<Item = io::Result<Bytes>>,
    ) -> io::Result<()> {
        let mut parts = pin!(parts);
        let s3 = match &self.kind {
            BucketKind::S3(s3) => s3,
            BucketKind::Folder(folder) => return put_base_in_folder(folder, name, parts).await,
        };
        let path = self.path(&name.to_string());
        let first = parts.try_next().await?.unwrap_or_default();
        match parts.try_next().await? {
            None => learn_from(s3, put_whole(s3, &path, first)).await,
            Some(second) => {
                let parts = stream::iter([Ok(first), Ok(second)]).chain(parts);
                learn_from(s3, put_in_parts(s3, &path, parts)).await
            }
        }
    }

    /// In a folder, a denial names the owner of the file.
    pub(crate) fn describe_read_error(&self, path: &Path, error: object_store::Error) -> io::Error {
        let error = describe_error(error);
        match (&self.kind, FailureCause::of(&error)) {
            (BucketKind::Folder(_), FailureCause::Permission) => {
                let file = std::path::PathBuf::from(format!("/{path}"));
                describe_file_error(&file, &io::ErrorKind::PermissionDenied.into())
            }
            _ => error,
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

    async fn put_small(&self, chain: ChainId, relative: &str, stored: Bytes) -> io::Result<()> {
        match &self.kind {
            BucketKind::S3(s3) => learn_from(s3, s3.put(&self.path(relative), stored)).await,
            // No timeout: a write to a file cannot be canceled, so each retry would block one more thread.
            BucketKind::Folder(folder) => {
                let name = relative.to_owned();
                run_blocking(folder, move |it| it.put(chain, name, stored)).await
            }
        }
    }
}

pub(crate) async fn run_blocking<T: Send + 'static>(
    folder: &Arc<Folder>,
    work: impl FnOnce(&Folder) -> io::Result<T> + Send + 'static,
) -> io::Result<T> {
    let folder = Arc::clone(folder);
    tokio::task::spawn_blocking(move || work(&folder)).await?
}

async fn put_base_in_folder(
    folder: &Arc<Folder>,
    name: ObjectName,
    mut parts: impl Stream<Item = io::Result<Bytes>> + Unpin,
) -> io::Result<()> {
    // `None` follows the last part. A channel that merely closes must not complete the upload.
    let (sender, mut receiver) = mpsc::channel(1);
    let closed = || Some(Err(io::ErrorKind::BrokenPipe.into()));
    let received = iter::from_fn(move || receiver.blocking_recv().unwrap_or_else(closed));
    let forward = async move {
        loop {
            let next = parts.try_next().await?;
            let is_last = next.is_none();
            if sender.send(next.map(Ok)).await.is_err() || is_last {
                return io::Result::Ok(());
            }
        }
    };
    let write = run_blocking(folder, move |it| it.put_base(name, received));
    future::try_join(write, forward).await.map(drop)
}

async fn put_whole(s3: &S3, path: &Path, stored: Bytes) -> io::Result<()> {
    let result = s3.uploader().put(path, stored.into()).await;
    result.map(drop).map_err(describe_error)
}

async fn put_in_parts(
    s3: &S3,
    path: &Path,
    parts: impl Stream<Item = io::Result<Bytes>>,
) -> io::Result<()> {
    let upload = s3.uploader().put_multipart(path).await;
    let mut upload = upload.map_err(describe_error)?;
    let requests = parts.map_ok(|part| upload.put_part(part.into()));
    let send = |request: object_store::UploadPart| async { request.await.map_err(describe_error) };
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

async fn learn_from(s3: &S3, upload: impl Future<Output = io::Result<()>>) -> io::Result<()> {
    let lacked_checksum = s3.lacks_checksums();
    (upload.await).inspect_err(|error| s3.learn_from(error, lacked_checksum))
}
