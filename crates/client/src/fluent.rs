//! A client whose key-value calls take plain arguments and chained options.
//!
//! [`Client::put`], [`Client::delete`], [`Client::txn`] and [`Client::watch`] take protobuf messages, and Rust has
//! no overloading. So the short forms belong to a second type, [`FluentClient`].

mod builders;

use std::ops::Deref;
use std::time::Duration;

use bytes::Bytes;
use kvorum_proto::etcdserverpb::{
    DeleteRangeRequest, PutRequest, RangeRequest, WatchCreateRequest,
};

pub use self::builders::{DeleteBuilder, GetBuilder, PutBuilder, TxnBuilder, WatchBuilder};
use crate::client::Client;
use crate::config::Config;
use crate::error::Error;
use crate::txn::Txn;

/// A [`Client`] with request builders. A request is sent when its builder is awaited.
///
/// ```no_run
/// # async fn example() -> Result<(), kvorum_client::Error> {
/// let client = kvorum_client::FluentClient::new(["127.0.0.1:2379"])?;
/// client.put("dir/key", "value").await?;
/// let first_ten = client.get("dir/").prefix().limit(10).await?;
/// let watcher = client.watch("dir/").prefix().from_revision(2).await?;
/// # Ok(()) }
/// ```
///
/// It dereferences to [`Client`] for all other calls and for recipes. For TLS or credentials, build a [`Client`] from
/// a [`Config`] and convert it with `into`.
#[derive(Clone)]
pub struct FluentClient(Client);

impl FluentClient {
    /// Creates a client with the default [`Config`]. It connects on the first call.
    ///
    /// # Errors
    /// See [`Client::new`].
    pub fn new(endpoints: impl IntoIterator<Item = impl AsRef<str>>) -> Result<Self, Error> {
        let endpoints = endpoints
            .into_iter()
            .map(|endpoint| endpoint.as_ref().to_owned());
        Client::new(&Config::new(endpoints)).map(Self)
    }

    /// The underlying client, whose methods take protobuf messages.
    pub fn raw(&self) -> &Client {
        &self.0
    }

    /// See [`Client::with_timeout`].
    #[must_use]
    pub fn with_timeout(&self, timeout: Duration) -> Self {
        Self(self.0.with_timeout(timeout))
    }

    /// See [`Client::with_require_leader`].
    #[must_use]
    pub fn with_require_leader(&self) -> Self {
        Self(self.0.with_require_leader())
    }

    /// See [`Client::with_write_retries`].
    #[must_use]
    pub fn with_write_retries(&self) -> Self {
        Self(self.0.with_write_retries())
    }

    /// Writes a key.
    pub fn put(&self, key: impl AsRef<[u8]>, value: impl AsRef<[u8]>) -> PutBuilder {
        let request = PutRequest::for_key(to_bytes(key), to_bytes(value));
        PutBuilder::new(self, request)
    }

    /// Reads a key, or a range that starts with it.
    pub fn get(&self, key: impl AsRef<[u8]>) -> GetBuilder {
        let request = RangeRequest::for_key(to_bytes(key));
        GetBuilder::new(self, request)
    }

    /// Deletes a key, or a range that starts with it.
    pub fn delete(&self, key: impl AsRef<[u8]>) -> DeleteBuilder {
        let request = DeleteRangeRequest::for_key(to_bytes(key));
        DeleteBuilder::new(self, request)
    }

    /// Watches a key, or a range that starts with it.
    pub fn watch(&self, key: impl AsRef<[u8]>) -> WatchBuilder {
        let request = WatchCreateRequest {
            key: to_bytes(key),
            ..WatchCreateRequest::default()
        };
        WatchBuilder::new(self, request)
    }

    /// Starts a transaction. Its operations are builders that have not been awaited, or protobuf messages.
    pub fn txn(&self) -> TxnBuilder {
        TxnBuilder::new(self, Txn::new())
    }
}

impl From<Client> for FluentClient {
    fn from(client: Client) -> Self {
        Self(client)
    }
}

impl Deref for FluentClient {
    type Target = Client;

    fn deref(&self) -> &Client {
        &self.0
    }
}

fn to_bytes(data: impl AsRef<[u8]>) -> Bytes {
    Bytes::copy_from_slice(data.as_ref())
}
