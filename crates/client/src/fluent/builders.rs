//! Request builders and their options.

use std::pin::Pin;

use bytes::Bytes;
use kvorum_proto::etcdserverpb::range_request::{SortOrder, SortTarget};
use kvorum_proto::etcdserverpb::{
    Compare, DeleteRangeRequest, DeleteRangeResponse, PutRequest, PutResponse, RangeRequest,
    RangeResponse, TxnResponse, WatchCreateRequest,
};
use kvorum_proto::ids::LeaseId;

use crate::client::Client;
use crate::error::Error;
use crate::kv::KeyRange;
use crate::txn::{Operation, Txn};
use crate::watch::Watcher;

/// Defines a request builder type that sends its request, by evaluating `$send`, when it is awaited.
macro_rules! builder {
    ($(#[$doc:meta])* $name:ident($request:ty) -> $response:ty, |$this:ident| $send:expr) => {
        $(#[$doc])*
        #[derive(Clone)]
        #[must_use = "a request is not sent until it is awaited"]
        pub struct $name {
            client: Client,
            request: $request,
        }

        impl $name {
            pub(super) fn new(client: &Client, request: $request) -> Self {
                Self { client: client.clone(), request }
            }
        }

        impl IntoFuture for $name {
            type Output = Result<$response, Error>;
            type IntoFuture = Pin<Box<dyn Future<Output = Self::Output> + Send>>;

            fn into_future(self) -> Self::IntoFuture {
                let $this = self;
                Box::pin(async move { $send.await })
            }
        }
    };
}

/// Defines the options that widen a request from one key to a range.
macro_rules! range_options {
    () => {
        /// Selects all keys that begin with the key; all keys if it is empty.
        pub fn prefix(self) -> Self {
            self.select(KeyRange::prefix)
        }

        /// Selects the key and all keys after it.
        pub fn and_after(self) -> Self {
            self.select(KeyRange::from_key)
        }

        /// Selects the range from the key up to, but not including, `end`.
        pub fn until(self, end: impl AsRef<[u8]>) -> Self {
            self.select(|key| KeyRange::between(key, end.as_ref().to_vec()))
        }

        fn select(mut self, range_from: impl FnOnce(Bytes) -> KeyRange) -> Self {
            let range = range_from(self.request.key);
            self.request.key = range.key;
            self.request.range_end = range.range_end;
            self
        }
    };
}

builder!(
    /// Calls [`Client::put`] when awaited.
    PutBuilder(PutRequest) -> PutResponse,
    |this| this.client.put(&this.request)
);

impl PutBuilder {
    /// Attaches the key to a lease, so that it is deleted when the lease ends.
    pub fn lease(mut self, lease: LeaseId) -> Self {
        self.request.lease = lease.0;
        self
    }

    /// Also returns the previous key-value pair.
    pub fn prev_kv(mut self) -> Self {
        self.request.prev_kv = true;
        self
    }
}

impl From<PutBuilder> for Operation {
    fn from(builder: PutBuilder) -> Self {
        builder.request.into()
    }
}

builder!(
    /// Calls [`Client::range`] when awaited.
    GetBuilder(RangeRequest) -> RangeResponse,
    |this| this.client.range(&this.request)
);

impl GetBuilder {
    range_options!();

    /// Returns at most `limit` keys; 0 means no limit.
    pub fn limit(mut self, limit: i64) -> Self {
        self.request.limit = limit;
        self
    }

    /// Reads at a past revision; 0 means the current one.
    pub fn at_revision(mut self, revision: i64) -> Self {
        self.request.revision = revision;
        self
    }

    /// Sorts the keys before the limit is applied.
    pub fn sort(mut self, target: SortTarget, order: SortOrder) -> Self {
        self.request.set_sort_target(target);
        self.request.set_sort_order(order);
        self
    }

    /// Returns the keys without their values.
    pub fn keys_only(mut self) -> Self {
        self.request.keys_only = true;
        self
    }

    /// Returns only the number of keys.
    pub fn count_only(mut self) -> Self {
        self.request.count_only = true;
        self
    }

    /// Lets a member answer without a quorum. The result may be stale.
    pub fn serializable(mut self) -> Self {
        self.request.serializable = true;
        self
    }

    /// Sends the request and returns the first key's value, or `None` if no key matches.
    ///
    /// # Errors
    /// See [`Client::range`].
    pub async fn value(self) -> Result<Option<Bytes>, Error> {
        Ok(self.await?.kvs.into_iter().next().map(|kv| kv.value))
    }
}

impl From<GetBuilder> for Operation {
    fn from(builder: GetBuilder) -> Self {
        builder.request.into()
    }
}

builder!(
    /// Calls [`Client::delete`] when awaited.
    DeleteBuilder(DeleteRangeRequest) -> DeleteRangeResponse,
    |this| this.client.delete(&this.request)
);

impl DeleteBuilder {
    range_options!();

    /// Also returns the deleted key-value pairs.
    pub fn prev_kv(mut self) -> Self {
        self.request.prev_kv = true;
        self
    }
}

impl From<DeleteBuilder> for Operation {
    fn from(builder: DeleteBuilder) -> Self {
        builder.request.into()
    }
}

builder!(
    /// Calls [`Client::watch`] when awaited.
    WatchBuilder(WatchCreateRequest) -> Watcher,
    |this| this.client.watch(this.request)
);

impl WatchBuilder {
    range_options!();

    /// Starts with the events of `revision`; 0 means the next change.
    pub fn from_revision(mut self, revision: i64) -> Self {
        self.request.start_revision = revision;
        self
    }

    /// Adds the previous key-value pair to each event.
    pub fn prev_kv(mut self) -> Self {
        self.request.prev_kv = true;
        self
    }
}

builder!(
    /// Calls [`Client::txn`] when awaited.
    TxnBuilder(Txn) -> TxnResponse,
    |this| this.client.txn(&this.request.build())
);

impl TxnBuilder {
    /// Adds a condition to the transaction.
    pub fn when(mut self, condition: Compare) -> Self {
        self.request = self.request.when(condition);
        self
    }

    /// Adds an operation that runs if all conditions hold.
    pub fn and_then(mut self, operation: impl Into<Operation>) -> Self {
        self.request = self.request.and_then(operation);
        self
    }

    /// Adds an operation that runs if any condition fails.
    pub fn or_else(mut self, operation: impl Into<Operation>) -> Self {
        self.request = self.request.or_else(operation);
        self
    }
}

impl From<TxnBuilder> for Operation {
    fn from(builder: TxnBuilder) -> Self {
        builder.request.build().into()
    }
}
