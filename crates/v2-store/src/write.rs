//! Requests that change the v2 tree.

use bytes::Bytes;

use crate::node::Action;

/// A request that changes the v2 tree.
///
/// etcd 3.4 and 3.5 log it in this form. The generated `etcdserverpb::Request` cannot replace it, because its paths and
/// values have to be UTF-8.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub struct V2Write {
    /// `PUT`, `POST` or `DELETE`; or `SYNC`, which removes a node that has expired by `time`.
    #[prost(string, tag = "2")]
    pub method: String,
    /// The path of the node to write, or for `POST` of its directory.
    #[prost(bytes = "bytes", tag = "3")]
    pub path: Bytes,
    /// The new value.
    #[prost(bytes = "bytes", tag = "4")]
    pub value: Bytes,
    /// Creates a directory, or allows deleting an empty one.
    #[prost(bool, tag = "5")]
    pub is_directory: bool,
    /// The value that the file must have; empty for any.
    #[prost(bytes = "bytes", tag = "6")]
    pub previous_value: Bytes,
    /// The modified index that the file must have; 0 for any.
    #[prost(uint64, tag = "7")]
    pub previous_index: u64,
    /// Whether the node must, or must not, exist.
    #[prost(bool, optional, tag = "8")]
    pub previous_exists: Option<bool>,
    /// When the node expires; 0 for never.
    #[prost(int64, tag = "9")]
    pub expiry: i64,
    /// Allows deleting a directory with its contents.
    #[prost(bool, tag = "12")]
    pub is_recursive: bool,
    /// When the request was made; 0 if that is unknown.
    #[prost(int64, tag = "15")]
    pub time: i64,
    /// Refreshes only the TTL: keeps the value and does not notify watchers.
    #[prost(bool, tag = "17")]
    pub is_refresh: bool,
}

impl V2Write {
    /// Creates a v2 write without options.
    pub fn new(method: &str, path: impl Into<Bytes>) -> Self {
        Self {
            method: method.to_owned(),
            path: path.into(),
            ..Self::default()
        }
    }

    /// The v2 action implied by the HTTP method and the preconditions.
    pub fn action(&self) -> Action {
        let compares = self.previous_index != 0 || !self.previous_value.is_empty();
        match (self.method.as_str(), self.previous_exists) {
            ("SYNC", _) => Action::Expire,
            ("DELETE", _) if compares => Action::CompareAndDelete,
            ("DELETE", _) => Action::Delete,
            ("POST", _) | (_, Some(false)) => Action::Create,
            _ if compares => Action::CompareAndSwap,
            (_, Some(true)) => Action::Update,
            (_, None) => Action::Set,
        }
    }
}
