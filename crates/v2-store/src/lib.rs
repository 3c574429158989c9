//! The tree of etcd's v2 API, stored in v3 keys.
//!
//! The tree consists of [`Node`]s: files and directories. Clients' nodes are below `/1`, users and roles below `/2`.
//! Every successful [`Write`] takes the next *index* and leaves one [`Event`].
//!
//! A [`Tree`] reads that state from keys ([`layout`]). A [`Batch`] runs writes on top of it and returns the keys to
//! change. The server commits them as a v3 transaction; a [`LegacyStore`] applies them to a map in memory.
//!
//! Source: etcd v3.4.23, `etcdserver/api/v2store`.

mod batch;
mod deadlines;
mod error;
pub mod layout;
mod legacy;
mod node;
pub mod path;
pub mod snapshot;
mod tree;
mod write;

pub use batch::{Batch, KeyChange};
pub use deadlines::Deadlines;
pub use error::{Code, Error};
pub use legacy::LegacyStore;
pub use node::{Action, Event, NANOS_PER_SECOND, Node, format_time};
pub use tree::Tree;
pub use write::Write;
