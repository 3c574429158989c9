//! URL types, re-exported from [`kvorum_proto::address`].

pub use kvorum_proto::address::{Scheme, Url, UrlError};
