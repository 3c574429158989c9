//! Client calls that read, write, delete and compact keys.
//!
//! Requests are the protobuf messages of etcd's API. [`KeyRange`] builds `key` and `range_end`, which are
//! easy to get wrong.

use bytes::Bytes;
use kvorum_proto::etcdserverpb::{
    CompactionRequest, CompactionResponse, DeleteRangeRequest, DeleteRangeResponse, PutRequest,
    PutResponse, RangeRequest, RangeResponse, RangeStreamResponse, TxnRequest, TxnResponse,
    WatchCreateRequest,
};
pub use kvorum_proto::prefix_end;

use crate::client::{Client, RetryPolicy};
use crate::error::Error;

const RANGE_STREAM: &str = "/etcdserverpb.KV/RangeStream";

/// The `key` and `range_end` fields of a request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct KeyRange {
    /// The first key of the range.
    pub key: Bytes,
    /// Exclusive end of the key range. Empty selects only `key`; a single zero byte means unbounded.
    pub range_end: Bytes,
}

pub(crate) const UNBOUNDED: &[u8] = &[0];

impl KeyRange {
    /// A range that contains only `key`.
    pub fn single(key: impl Into<Bytes>) -> Self {
        Self::between(key, Bytes::new())
    }

    /// The range `[key, end)`.
    pub fn between(key: impl Into<Bytes>, end: impl Into<Bytes>) -> Self {
        Self {
            key: key.into(),
            range_end: end.into(),
        }
    }

    /// Keys that begin with `prefix`; all keys if it is empty.
    pub fn prefix(prefix: impl Into<Bytes>) -> Self {
        let prefix = prefix.into();
        if prefix.is_empty() {
            return Self::from_key(prefix);
        }
        let end = prefix_end(&prefix);
        Self::between(prefix, end)
    }

    /// `key` and all keys after it; all keys if it is empty.
    pub fn from_key(key: impl Into<Bytes>) -> Self {
        let key = key.into();
        match key.is_empty() {
            true => Self::between(UNBOUNDED, UNBOUNDED),
            false => Self::between(key, UNBOUNDED),
        }
    }

    /// Whether `key` is in the range.
    pub fn contains(&self, key: &[u8]) -> bool {
        match &self.range_end[..] {
            [] => *key == self.key,
            end => *key >= *self.key && (end == UNBOUNDED || key < end),
        }
    }

    pub(crate) fn into_watch_request(self, start_revision: i64) -> WatchCreateRequest {
        WatchCreateRequest {
            key: self.key,
            range_end: self.range_end,
            start_revision,
            ..WatchCreateRequest::default()
        }
    }
}

impl Client {
    /// Reads keys.
    ///
    /// # Errors
    /// The server rejects the request, or [`Error::DeadlineExceeded`].
    pub async fn range(&self, request: &RangeRequest) -> Result<RangeResponse, Error> {
        self.call_repeatable("/etcdserverpb.KV/Range", request)
            .await
    }

    /// Streams a range that is too large for one message and merges the chunks.
    ///
    /// # Errors
    /// The server rejects the request, or [`Error::DeadlineExceeded`]. The call is not retried.
    pub async fn range_stream(&self, request: &RangeRequest) -> Result<RangeResponse, Error> {
        self.within_timeout(RANGE_STREAM, self.merge_streamed_range(request))
            .await
    }

    async fn merge_streamed_range(&self, request: &RangeRequest) -> Result<RangeResponse, Error> {
        let opening = self.open_and_receive_first::<RangeStreamResponse>(
            RANGE_STREAM,
            RetryPolicy::AtMostOnce,
            request,
            true,
        );
        let (mut stream, mut next) = opening.await?;
        let mut merged = RangeResponse::default();
        while let Some(chunk) = next {
            if let Some(chunk) = chunk.range_response {
                // Only one chunk of a streamed range carries the header and count.
                merged.header = chunk.header.or(merged.header);
                merged.more |= chunk.more;
                merged.count = merged.count.max(chunk.count);
                merged.kvs.extend(chunk.kvs);
            }
            next = stream.receive().await?;
        }
        Ok(merged)
    }

    /// Writes a key.
    ///
    /// # Errors
    /// The server rejects the request. If the connection broke, the key may or may not have been written.
    pub async fn put(&self, request: &PutRequest) -> Result<PutResponse, Error> {
        self.call_method("/etcdserverpb.KV/Put", request).await
    }

    /// Deletes keys.
    ///
    /// # Errors
    /// See [`Client::put`].
    pub async fn delete(&self, request: &DeleteRangeRequest) -> Result<DeleteRangeResponse, Error> {
        self.call_method("/etcdserverpb.KV/DeleteRange", request)
            .await
    }

    /// Executes a transaction; [`crate::Txn`] builds one.
    ///
    /// # Errors
    /// See [`Client::put`].
    pub async fn txn(&self, request: &TxnRequest) -> Result<TxnResponse, Error> {
        self.call_method("/etcdserverpb.KV/Txn", request).await
    }

    /// Discards history below `revision`. With `physical`, waits until the space has been freed.
    ///
    /// # Errors
    /// See [`Client::put`].
    pub async fn compact(
        &self,
        revision: i64,
        physical: bool,
    ) -> Result<CompactionResponse, Error> {
        self.call_method(
            "/etcdserverpb.KV/Compact",
            &CompactionRequest { revision, physical },
        )
        .await
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn empty_prefix_selects_all_keys() {
        assert_eq!(KeyRange::prefix(""), KeyRange::between("\0", "\0"));
    }
}
