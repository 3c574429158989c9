//! Constructors for the plain forms of key requests.

use bytes::Bytes;

use crate::etcdserverpb::{DeleteRangeRequest, PutRequest, RangeRequest};

impl RangeRequest {
    /// Creates a linearizable read of one key.
    pub fn for_key(key: Bytes) -> Self {
        Self {
            key,
            ..Self::default()
        }
    }
}

impl PutRequest {
    /// Creates a put without a lease.
    pub fn for_key(key: Bytes, value: Bytes) -> Self {
        Self {
            key,
            value,
            ..Self::default()
        }
    }
}

impl DeleteRangeRequest {
    /// Creates a delete of one key.
    pub fn for_key(key: Bytes) -> Self {
        Self {
            key,
            ..Self::default()
        }
    }
}
