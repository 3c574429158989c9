//! Users, roles and permissions: the replicated half of authentication.
//!
//! The member that receives a call identifies the caller and writes that [`Principal`] into the log entry's
//! header. Every member checks the entry against its [`AuthStore`] when applying it, so all reach the same
//! verdict. Reads are checked against the store in their view. Both use [`PermissionChecker`].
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
#[cfg(test)]
mod tests;
mod token_change;

pub use access::{PermissionChecker, Principal};
pub use store::{AuthStatus, AuthStore, ROOT, StoredUser};
pub use token_change::{TokenChange, TokenSecret};
