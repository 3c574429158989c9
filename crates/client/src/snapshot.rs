//! Downloads a member's snapshot in etcd's database format.

use bytes::Bytes;
use kvorum_proto::etcdserverpb::{SnapshotRequest, SnapshotResponse};

use crate::client::{Client, RetryPolicy};
use crate::connection::GrpcCall;
use crate::error::Error;

const SNAPSHOT: &str = "/etcdserverpb.Maintenance/Snapshot";

/// A snapshot download. A snapshot comes from one member, so use a client with only that member's endpoint.
/// The last 32 bytes are the SHA-256 of the preceding data.
///
/// ```no_run
#[doc = include_str!("../docs/snapshot.rs")]
/// ```
pub struct Snapshot {
    stream: GrpcCall,
    first: Option<SnapshotResponse>,
    version: String,
    remaining_bytes: u64,
}

impl Client {
    /// Requests a snapshot and waits for the first chunk.
    ///
    /// # Errors
    /// The server rejects the request, or [`Error::DeadlineExceeded`]. The call is retried
    /// while the server is unavailable, as it is until it has had a quorum; see [`Client::with_stale_snapshots`].
    pub async fn snapshot(&self) -> Result<Snapshot, Error> {
        let opening = self.open_and_receive_first::<SnapshotResponse>(
            SNAPSHOT,
            RetryPolicy::Repeatable,
            &SnapshotRequest {},
            true,
        );
        let (stream, first) = self.within_timeout(SNAPSHOT, opening).await?;
        let head = first.as_ref();
        Ok(Snapshot {
            version: head.map(|first| first.version.clone()).unwrap_or_default(),
            remaining_bytes: head
                .map_or(0, |first| first.remaining_bytes + first.blob.len() as u64),
            first,
            stream,
        })
    }
}

impl Snapshot {
    /// The storage version, such as `3.6.0`. Empty for servers before 3.6.
    pub fn version(&self) -> &str {
        &self.version
    }

    /// Snapshot bytes left to download, excluding the checksum.
    pub fn remaining_bytes(&self) -> u64 {
        self.remaining_bytes
    }

    /// Returns the next chunk of the snapshot, or `None` at the end. Cancel safe.
    ///
    /// # Errors
    /// The stream broke. Downloads cannot be resumed.
    pub async fn next(&mut self) -> Result<Option<Bytes>, Error> {
        let chunk = match self.first.take() {
            Some(first) => Some(first),
            None => self.stream.receive::<SnapshotResponse>().await?,
        };
        Ok(chunk.map(|chunk| {
            self.remaining_bytes = chunk.remaining_bytes;
            chunk.blob
        }))
    }
}
