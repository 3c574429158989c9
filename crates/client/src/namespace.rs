//! Confines a client to a key prefix.
//!
//! The prefix is added to keys in requests and stripped from keys in responses, so unrelated applications can
//! share a cluster.
//!
//! Source: v3.7.1 `client/v3/namespace`.

use bytes::Bytes;
use kvorum_proto::etcdserverpb::request_op::Request;
use kvorum_proto::etcdserverpb::response_op::Response;
use kvorum_proto::etcdserverpb::{
    DeleteRangeRequest, DeleteRangeResponse, LeaseTimeToLiveResponse, PutRequest, PutResponse,
    RangeRequest, RangeResponse, TxnRequest, TxnResponse, WatchCreateRequest, WatchResponse,
};
use kvorum_proto::ids::LeaseId;
use kvorum_proto::mvccpb::KeyValue;

use crate::client::Client;
use crate::error::Error;
use crate::kv::prefix_end;
use crate::watch::Watcher;

/// A client that transparently prefixes all keys.
///
/// ```no_run
#[doc = include_str!("../docs/namespace.rs")]
/// ```
#[derive(Clone)]
pub struct Namespace {
    client: Client,
    prefix: Bytes,
}

impl Namespace {
    /// Confines `client` to `prefix`.
    pub fn new(client: &Client, prefix: impl Into<Bytes>) -> Self {
        Self {
            client: client.clone(),
            prefix: prefix.into(),
        }
    }

    /// Like [`Client::range`], within the namespace's prefix.
    ///
    /// # Errors
    /// See [`Client::range`].
    pub async fn range(&self, request: &RangeRequest) -> Result<RangeResponse, Error> {
        let mut request = request.clone();
        self.add_prefix(&mut request.key, &mut request.range_end);
        let mut response = self.client.range(&request).await?;
        self.strip_prefix_from_range(&mut response);
        Ok(response)
    }

    /// Like [`Client::put`], within the namespace's prefix.
    ///
    /// # Errors
    /// See [`Client::put`].
    pub async fn put(&self, request: &PutRequest) -> Result<PutResponse, Error> {
        let mut request = request.clone();
        self.add_prefix(&mut request.key, &mut Bytes::new());
        let mut response = self.client.put(&request).await?;
        self.strip_prefix_from_keys(response.prev_kv.as_mut());
        Ok(response)
    }

    /// Like [`Client::delete`], within the namespace's prefix.
    ///
    /// # Errors
    /// See [`Client::delete`].
    pub async fn delete(&self, request: &DeleteRangeRequest) -> Result<DeleteRangeResponse, Error> {
        let mut request = request.clone();
        self.add_prefix(&mut request.key, &mut request.range_end);
        let mut response = self.client.delete(&request).await?;
        self.strip_prefix_from_keys(&mut response.prev_kvs);
        Ok(response)
    }

    /// Like [`Client::txn`], within the namespace's prefix.
    ///
    /// # Errors
    /// See [`Client::txn`].
    pub async fn txn(&self, request: &TxnRequest) -> Result<TxnResponse, Error> {
        let mut request = request.clone();
        self.add_prefix_to_txn(&mut request);
        let mut response = self.client.txn(&request).await?;
        self.strip_prefix_from_txn(&mut response);
        Ok(response)
    }

    /// Like [`Client::watch`], within the namespace's prefix.
    ///
    /// # Errors
    /// See [`Client::watch`].
    pub async fn watch(&self, request: WatchCreateRequest) -> Result<NamespaceWatcher, Error> {
        let mut request = request;
        self.add_prefix(&mut request.key, &mut request.range_end);
        Ok(NamespaceWatcher {
            watcher: self.client.watch(request).await?,
            namespace: self.clone(),
        })
    }

    /// Like [`Client::lease_time_to_live`], but lists only keys in this namespace.
    ///
    /// # Errors
    /// See [`Client::lease_time_to_live`].
    pub async fn lease_time_to_live(
        &self,
        lease: LeaseId,
        keys: bool,
    ) -> Result<LeaseTimeToLiveResponse, Error> {
        let mut response = self.client.lease_time_to_live(lease, keys).await?;
        response.keys.retain(|key| key.starts_with(&self.prefix));
        for key in &mut response.keys {
            *key = key.slice(self.prefix.len()..);
        }
        Ok(response)
    }

    fn add_prefix(&self, key: &mut Bytes, range_end: &mut Bytes) {
        let prefixed = |key: &[u8]| Bytes::from([&self.prefix, key].concat());
        // An unbounded range (`\0`) stops at the end of the namespace's prefix.
        *key = prefixed(key);
        *range_end = match range_end.as_ref() {
            [] => Bytes::new(),
            [0] => prefix_end(&self.prefix),
            end => prefixed(end),
        };
    }

    fn add_prefix_to_txn(&self, txn: &mut TxnRequest) {
        for compare in &mut txn.compare {
            self.add_prefix(&mut compare.key, &mut compare.range_end);
        }
        for operation in txn.success.iter_mut().chain(&mut txn.failure) {
            match &mut operation.request {
                Some(Request::RequestRange(range)) => {
                    self.add_prefix(&mut range.key, &mut range.range_end);
                }
                Some(Request::RequestPut(put)) => self.add_prefix(&mut put.key, &mut Bytes::new()),
                Some(Request::RequestDeleteRange(delete)) => {
                    self.add_prefix(&mut delete.key, &mut delete.range_end);
                }
                Some(Request::RequestTxn(txn)) => self.add_prefix_to_txn(txn),
                None => {}
            }
        }
    }

    fn strip_prefix_from_keys<'a>(&self, kvs: impl IntoIterator<Item = &'a mut KeyValue>) {
        for kv in kvs {
            // Don't panic if the server returns keys outside the namespace.
            if kv.key.starts_with(&self.prefix) {
                kv.key = kv.key.slice(self.prefix.len()..);
            }
        }
    }

    fn strip_prefix_from_range(&self, response: &mut RangeResponse) {
        self.strip_prefix_from_keys(&mut response.kvs);
    }

    fn strip_prefix_from_txn(&self, response: &mut TxnResponse) {
        for operation in &mut response.responses {
            match &mut operation.response {
                Some(Response::ResponseRange(range)) => self.strip_prefix_from_range(range),
                Some(Response::ResponsePut(put)) => {
                    self.strip_prefix_from_keys(put.prev_kv.as_mut());
                }
                Some(Response::ResponseDeleteRange(delete)) => {
                    self.strip_prefix_from_keys(&mut delete.prev_kvs);
                }
                Some(Response::ResponseTxn(txn)) => self.strip_prefix_from_txn(txn),
                None => {}
            }
        }
    }
}

/// A watcher that strips the prefix of its [`Namespace`] from events.
pub struct NamespaceWatcher {
    watcher: Watcher,
    namespace: Namespace,
}

impl NamespaceWatcher {
    /// Like [`Watcher::next`], with the namespace's prefix stripped from the keys.
    ///
    /// # Errors
    /// See [`Watcher::next`].
    pub async fn next(&mut self) -> Result<Option<WatchResponse>, Error> {
        let mut next = self.watcher.next().await?;
        for event in next.iter_mut().flat_map(|response| &mut response.events) {
            self.namespace.strip_prefix_from_keys(event.kv.as_mut());
            self.namespace
                .strip_prefix_from_keys(event.prev_kv.as_mut());
        }
        Ok(next)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::client::Config;
    use crate::txn::{Txn, compare_version};
    use kvorum_proto::etcdserverpb::compare::CompareResult;

    fn test_namespace(prefix: &'static [u8]) -> Namespace {
        let client = Client::new(&Config::new(["127.0.0.1:1"])).expect("valid client config");
        Namespace::new(&client, prefix)
    }

    fn assert_prefixed_range(
        prefix: &'static [u8],
        range: (&[u8], &[u8]),
        expected: (&[u8], &[u8]),
    ) {
        let (mut key, mut end) = (
            Bytes::copy_from_slice(range.0),
            Bytes::copy_from_slice(range.1),
        );
        test_namespace(prefix).add_prefix(&mut key, &mut end);
        assert_eq!((&key[..], &end[..]), expected);
    }

    #[test]
    fn ranges_are_confined_to_the_namespace_prefix() {
        assert_prefixed_range(b"app/", (b"k", b""), (b"app/k", b""));
        assert_prefixed_range(b"app/", (b"a", b"c"), (b"app/a", b"app/c"));
        assert_prefixed_range(b"app/", (b"a", b"\0"), (b"app/a", b"app0"));
        assert_prefixed_range(b"app/", (b"\0", b"\0"), (b"app/\0", b"app0"));
        assert_prefixed_range(b"\xff", (b"a", b"\0"), (b"\xffa", b"\0"));
    }

    #[test]
    fn namespace_prefix_is_added_to_nested_txns_and_stripped_from_keys() {
        let space = test_namespace(b"app/");
        let inner = Txn::new().and_then(RangeRequest {
            key: "deep".into(),
            ..RangeRequest::default()
        });
        let put = PutRequest {
            key: "k".into(),
            ..PutRequest::default()
        };
        let mut txn = Txn::new()
            .when(compare_version("c", CompareResult::Equal, 0))
            .and_then(put)
            .or_else(inner.build())
            .build();
        space.add_prefix_to_txn(&mut txn);
        assert_eq!(txn.compare[0].key, "app/c");
        let shown = format!("{txn:?}");
        assert!(
            shown.contains("app/k") && shown.contains("app/deep"),
            "{shown}"
        );
        let mut kv = KeyValue {
            key: "app/k".into(),
            ..KeyValue::default()
        };
        space.strip_prefix_from_keys([&mut kv]);
        assert_eq!(kv.key, "k");
    }
}
