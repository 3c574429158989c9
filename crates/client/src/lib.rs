//! Client library for Kvorum and every other server that speaks etcd's API.
//!
//! ```no_run
#![doc = include_str!("../docs/first_steps.rs")]
//! ```
//!
//! The examples are files in `docs`. Tests run them against both etcd and Kvorum.
//!
//! - Calls are distributed round-robin over the endpoints that respond. Writes are retried only if they
//!   cannot have been executed.
//! - A [`Watcher`] survives broken connections without missing or repeating events.
//! - [`Session`], [`Mutex`] and [`Election`] interoperate with the recipes of etcd's own client. A [`Fence`] keeps
//!   a former holder from writing.
//! - [`Diff`] compares two revisions, and [`UndoPlan`] reverts the difference.
//! - [`Mirror`] copies keys and follows updates, [`Namespace`] confines a client to a prefix, and
//!   [`discover`] finds endpoints in DNS.
//! - [`FluentClient`] builds requests from plain arguments; [`Client`] takes [`kvorum_proto`] messages. Both
//!   return those messages as responses.
//! - Every future may be dropped at any time.
//!
//! The client supports TCP and unix sockets, plaintext and [`Tls`], and authentication with [`Credentials`].
//! Like etcd's own client, it honours `HTTPS_PROXY` and `NO_PROXY`.
//!
//! # Why not tonic
//!
//! A client needs little of gRPC: a five-byte frame header, three headers and a trailer. That is one file on
//! top of `h2`. The hard parts (failover, retries, resuming streams) are specific to etcd and would be needed
//! with a framework too. Using `h2` directly also tells the client whether a request was sent before the
//! connection broke, which decides whether a put can be retried.

mod auth;
#[doc(hidden)]
pub mod bulk;
mod client;
mod config;
mod connection;
mod dial;
mod diff;
mod discovery;
mod endpoint;
mod error;
mod fence;
mod fluent;
mod identity;
#[doc(hidden)]
pub mod key_prefix;
mod kv;
mod lease;
mod liveness;
mod maintenance;
mod mirror;
mod namespace;
mod page;
mod page_cursor;
mod pool;
mod range_at;
mod recipes;
mod relay;
mod snapshot;
mod tls;
mod transfer;
mod txn;
mod undo;
mod watch;

pub use client::Client;
pub use config::Config;
pub use diff::{Diff, KeyChange};
pub use discovery::{
    SrvPreference, discover, discover_with_preferences, look_up_srv, reverse_lookup,
};
pub use endpoint::Endpoint;
pub use error::{Code, Error, Status};
pub use fence::{Fence, FenceError};
pub use fluent::{DeleteBuilder, FluentClient, GetBuilder, PutBuilder, TxnBuilder, WatchBuilder};
pub use identity::Credentials;
pub use kv::{KeyRange, prefix_end};
pub use kvorum_proto::authpb::permission::Type as PermissionType;
pub use kvorum_proto::etcdserverpb::compare::CompareResult;
pub use kvorum_proto::etcdserverpb::downgrade_request::DowngradeAction;
pub use kvorum_proto::etcdserverpb::range_request::{SortOrder, SortTarget};
pub use kvorum_proto::ids::LeaseId;
pub use kvorum_proto::mvccpb::event::EventType;
pub use lease::LeaseKeeper;
pub use mirror::Mirror;
pub use namespace::{Namespace, NamespaceWatcher};
pub use page::{fetch_page, fetch_page_directly};
pub use range_at::{RangeAt, RangePages, RangeSource};
pub use recipes::{Election, ElectionObserver, Mutex, Session};
pub use relay::RelayedCall;
pub use snapshot::Snapshot;
pub use tls::{Tls, TlsOptions};
pub use txn::{
    Operation, Txn, compare_create_revision, compare_lease, compare_mod_revision, compare_value,
    compare_version,
};
pub use undo::{UndoAction, UndoError, UndoOptions, UndoPlan, UndoReview, UndoRules};
pub use watch::Watcher;
