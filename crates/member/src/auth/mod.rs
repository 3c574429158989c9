//! Users, roles and permissions: the replicated half of authentication.
//!
//! The member that takes a call finds out who is calling and writes that [`Principal`] into the header of the log
//! entry. Every member checks the entry against its [`AuthStore`] when it applies it, so all reach the same verdict.
//! Reads are checked against the store of the view that they read. Both go through [`Access`].
//!
//! Permissions are looked up through the user's roles on every check. There is no per-user cache that a restart or a
//! snapshot could leave stale.
//!
//! Tokens and password checks are local to a member and live in the `auth` crate.
//!
//! Source: etcd v3.7.1 `server/auth/store.go`, `server/etcdserver/apply/auth.go`.

mod access;
mod changes;
mod inverted_range;
pub mod password;
mod permission_order;
mod role;
mod store;
mod token_change;

pub use access::{Access, Principal};
pub use store::{AuthStore, ROOT, Status, User};
pub use token_change::{TokenChange, TokenSecret};
