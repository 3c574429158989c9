//! A client for S3 that does without the features that a server lacks.

mod connections;
mod credentials;
mod deletion;
mod foreign_keys;
mod http;
mod pages;
mod settings;

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, Instant};

use bytes::Bytes;
use object_store::path::Path;
use object_store::{ObjectStore, ObjectStoreExt as _};
use tracing::warn;

use crate::failure::{FailureCause, describe_error};
use deletion::delete_paths;
use settings::S3Settings;

/// The time for a log object's upload, plus a second per MB. All later objects wait for it, so a stalled request is
/// given up long before the client's 30 s.
const PUT_TIMEOUT_MIN: Duration = Duration::from_secs(2);

pub(crate) struct S3 {
    /// Sends checksums, and deletes many objects at once.
    pub(crate) full: Arc<dyn ObjectStore>,
    /// Does neither.
    plain: Arc<dyn ObjectStore>,
    /// The settings say never to send checksums.
    omits_checksums: bool,
    lacks_checksums: AtomicBool,
    lacks_bulk_delete: AtomicBool,
    /// How long the last `put` took, successful or not.
    last_put_millis: AtomicU64,
    pub(crate) warnings: Vec<String>,
}

impl S3 {
    /// Sends no request.
    pub(crate) fn new(bucket: &str) -> io::Result<Self> {
        let settings = S3Settings::from_environment(bucket)?;
        Ok(Self {
            full: Arc::new(settings.full_client()?),
            plain: Arc::new(settings.plain_client()?),
            omits_checksums: settings.omits_checksums,
            lacks_checksums: settings.omits_checksums.into(),
            lacks_bulk_delete: false.into(),
            last_put_millis: AtomicU64::default(),
            warnings: settings.warnings,
        })
    }

    pub(crate) fn uploader(&self) -> &Arc<dyn ObjectStore> {
        match self.lacks_checksums() {
            true => &self.plain,
            false => &self.full,
        }
    }

    pub(crate) async fn put(&self, path: &Path, stored: Bytes) -> io::Result<()> {
        let previous = Duration::from_millis(self.last_put_millis.load(Ordering::Relaxed));
        let (limit, started) = (put_timeout(stored.len(), previous), Instant::now());
        let result = tokio::time::timeout(limit, self.uploader().put(path, stored.into())).await;
        (self.last_put_millis).store(started.elapsed().as_millis() as u64, Ordering::Relaxed);
        let text = || format!("the bucket did not store {path} within {limit:.1?}");
        let result = result.map_err(|_| FailureCause::Unreachable.error(text()))?;
        result.map(drop).map_err(describe_error)
    }

    pub(crate) fn lacks_checksums(&self) -> bool {
        self.lacks_checksums.load(Ordering::Relaxed)
    }

    /// Servers refuse checksums in many words, and some demand them. So a refusal of one way is followed by the other.
    /// The signature covers the content either way.
    pub(crate) fn learn_from(&self, error: &io::Error, lacked_checksum: bool) {
        let text = error.to_string();
        let is_refused = FailureCause::of(error) == FailureCause::Other
            && ["400 Bad Request", "501 Not Implemented"]
                .iter()
                .any(|it| text.contains(it));
        if is_refused && !self.omits_checksums {
            self.lacks_checksums
                .store(!lacked_checksum, Ordering::Relaxed);
            warn!(
                checksums = lacked_checksum,
                "the backup's server has refused an upload; trying another way"
            );
        }
    }

    pub(crate) async fn delete(&self, paths: Vec<Path>) -> io::Result<()> {
        let lacks_bulk_delete = self.lacks_bulk_delete.load(Ordering::Relaxed);
        if !lacks_bulk_delete && delete_paths(&self.full, paths.clone()).await.is_ok() {
            return Ok(());
        }
        // Servers refuse in too many ways to tell, but this works only if they lack the feature.
        delete_paths(&self.plain, paths).await?;
        if !self.lacks_bulk_delete.swap(true, Ordering::Relaxed) {
            warn!(
                "the backup's server refuses to delete many objects at once; deleting one at a time"
            );
        }
        Ok(())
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
