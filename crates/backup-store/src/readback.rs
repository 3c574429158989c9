//! Reads objects back, and compares their stored bytes with the checksums of the uploads.

use std::io;
use std::time::Duration;

use futures_util::TryStreamExt as _;
use kvorum_backup::{ChainId, Object, ObjectName, Obstacle, READ_BYTES_PER_REQUEST, Reading};
use object_store::GetOptions;
use tokio::time::{Instant, sleep_until};
use tracing::warn;

use crate::bucket::{Bucket, BucketKind, run_blocking};
use crate::digest::Digest;
use crate::failure::{FailureCause, describe_error};

/// The rate at which a base is uploaded while clients write. At full speed, it would fill a link that Raft needs too.
const BYTES_PER_SECOND_MAX: f64 = 25e6;

impl Bucket {
    /// Carries out [`Action::ReadBack`](kvorum_backup::Action::ReadBack). Ends early once `is_stopping` says so.
    ///
    /// # Errors
    /// A request failed, which proves nothing about the object.
    pub async fn read_back(
        &self,
        chain: ChainId,
        objects: &[Object],
        is_stopping: impl Fn() -> bool,
    ) -> io::Result<Reading> {
        let mut reading = Reading::default();
        for name in objects.iter().map(|it| chain.name(*it)) {
            let checksums = self.uploads.checksums_of(name);
            if checksums.is_empty() {
                reading.obstacle = Some(Obstacle::NoChecksum);
                break;
            }
            let digest = match self.read_whole(name, &is_stopping).await {
                Err(error) if FailureCause::of(&error) == FailureCause::Permission => {
                    reading.obstacle = Some(Obstacle::Denied);
                    break;
                }
                _ if is_stopping() => break,
                digest => digest?,
            };
            reading.bytes += digest.map_or(0, |it| it.bytes);
            if !digest.is_some_and(|it| checksums.contains(&it.checksum)) {
                warn!(%name, "a backup object is gone, or differs from its upload");
                reading.obstacle = Some(Obstacle::Damaged);
                break;
            }
            reading.intact += 1;
            if reading.bytes >= READ_BYTES_PER_REQUEST {
                break;
            }
        }
        Ok(reading)
    }

    /// Returns `None` if the object is gone, or the disk cannot read it.
    async fn read_whole(
        &self,
        name: ObjectName,
        is_stopping: impl Fn() -> bool,
    ) -> io::Result<Option<Digest>> {
        let mut digest = Digest::default();
        loop {
            let (started, before) = (Instant::now(), digest.bytes);
            let read = match &self.kind {
                BucketKind::S3(_) => self.read_range_from_s3(name, digest).await,
                BucketKind::Folder(folder) => {
                    run_blocking(folder, move |it| it.read_range(name, digest)).await
                }
            };
            let Some(next) = read? else {
                return Ok(None);
            };
            digest = next;
            let seconds = (digest.bytes - before) as f64 / BYTES_PER_SECOND_MAX;
            sleep_until(started + Duration::from_secs_f64(seconds)).await;
            // An object that ends before its size does not match its checksum.
            if digest.bytes >= digest.size || digest.bytes == before || is_stopping() {
                return Ok(Some(digest));
            }
        }
    }

    async fn read_range_from_s3(
        &self,
        name: ObjectName,
        mut digest: Digest,
    ) -> io::Result<Option<Digest>> {
        let options = GetOptions {
            range: Some(digest.next_range().into()),
            ..GetOptions::default()
        };
        let path = self.path(&name.to_string());
        let response = match self.store.get_opts(&path, options).await {
            Err(object_store::Error::NotFound { .. }) => return Ok(None),
            response => response.map_err(describe_error)?,
        };
        digest.size = response.meta.size;
        let mut chunks = response.into_stream();
        while let Some(chunk) = chunks.try_next().await.map_err(describe_error)? {
            digest.append(&chunk);
        }
        Ok(Some(digest))
    }
}
