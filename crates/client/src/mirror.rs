//! Mirrors a key prefix: copies its keys, then follows their changes.
//!
//! A mirror reads all keys at one revision, page by page, and then watches from the next revision, so there
//! are no gaps or overlaps. Concurrent writes do not affect the pages.
//!
//! Source: v3.7.1 `client/v3/mirror/syncer.go`.

use bytes::Bytes;
use kvorum_proto::etcdserverpb::RangeRequest;
use kvorum_proto::mvccpb::KeyValue;

use crate::client::Client;
use crate::error::Error;
use crate::kv::KeyRange;
use crate::watch::Watcher;

/// Keys per request of the initial copy, as in etcd's client.
const KEYS_PER_PAGE: i64 = 1000;

/// Reads all keys under a prefix, then watches them.
///
/// ```no_run
#[doc = include_str!("../docs/mirror.rs")]
/// ```
pub struct Mirror {
    client: Client,
    range: KeyRange,
    /// The revision at which the mirror reads its pages of keys; 0 before the first page.
    revision: i64,
    /// First key of the next page to mirror, or `None` after the last page.
    next_key: Option<Bytes>,
    count: u64,
}

impl Mirror {
    /// Mirrors the current keys under `prefix` and all later changes.
    pub fn new(client: &Client, prefix: impl Into<Bytes>) -> Self {
        let range = KeyRange::prefix(prefix);
        Self {
            client: client.clone(),
            next_key: Some(range.key.clone()),
            range,
            revision: 0,
            count: 0,
        }
    }

    /// Mirrors only the changes under `prefix`, starting at `revision`.
    pub fn changes_from(client: &Client, prefix: impl Into<Bytes>, revision: i64) -> Self {
        Self {
            next_key: None,
            revision: revision.saturating_sub(1).max(0),
            ..Self::new(client, prefix)
        }
    }

    /// Returns the next page of mirrored keys in key order, or `None` after the last one.
    ///
    /// # Errors
    /// The server rejects the request, for example because the revision has been compacted in the meantime.
    pub async fn next_page(&mut self) -> Result<Option<Vec<KeyValue>>, Error> {
        let Some(key) = self.next_key.clone() else {
            return Ok(None);
        };
        let request = RangeRequest {
            key,
            range_end: self.range.range_end.clone(),
            limit: KEYS_PER_PAGE,
            revision: self.revision,
            ..RangeRequest::default()
        };
        let page = self.client.range(&request).await?;
        if self.revision == 0 {
            self.revision = page.header.as_ref().map_or(0, |header| header.revision);
            self.count = page.count.max(0).unsigned_abs();
        }
        self.next_key = match page.kvs.last() {
            // The next page starts at the smallest key after this page's last key.
            Some(last) if page.more => Some([&last.key[..], &[0]].concat().into()),
            _ => None,
        };
        Ok(Some(page.kvs))
    }

    /// Total number of keys to copy; 0 before the first page.
    pub fn count(&self) -> u64 {
        self.count
    }

    /// The revision at which the keys are mirrored, 0 before the first page.
    pub fn revision(&self) -> i64 {
        self.revision
    }

    /// Watches for changes after the copied revision.
    ///
    /// # Errors
    /// See [`Client::watch`].
    pub async fn changes(self) -> Result<Watcher, Error> {
        let request = self.range.into_watch_request(self.revision + 1);
        self.client.watch(request).await
    }
}
