//! The tree of etcd's v2 API, stored in v3 keys.
//!
//! The tree consists of [`V2Node`]s: files and directories. Clients' nodes are below `/1`, users and roles below `/2`.
//! Every successful [`V2Write`] takes the next *index* and leaves one [`V2Event`].
//!
//! A [`V2Tree`] reads that state from keys ([`layout`]). A [`V2WriteBatch`] runs writes on top of it and returns the keys to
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

pub use batch::{KeyChange, V2WriteBatch};
pub use deadlines::NodeExpiries;
pub use error::{Error, V2ErrorCode};
pub use legacy::LegacyStore;
pub use node::{Action, NANOS_PER_SECOND, V2Event, V2Node, format_time};
pub use tree::{V2Tree, children_lazily};
pub use write::V2Write;
