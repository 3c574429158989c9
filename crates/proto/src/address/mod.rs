//! Parsing and validation of hosts and URLs.
//!
//! An unreachable member URL can cost a cluster its quorum, and etcd members exit on an unparsable one in
//! their log. All addresses from flags, requests, discovery and clients are therefore validated here first.
//! URLs already in the log are applied unchanged.

mod host;
mod punycode;
mod url;

pub use host::{Authority, Host};
pub use url::{Scheme, Url, UrlError};
