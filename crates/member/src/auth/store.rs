//! The users and roles of a cluster, and their form in checkpoints and snapshots.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use kvorum_proto::authpb::{self, Permission, UserAddOptions, permission};
use prost::{DecodeError, Message};

use super::role::{StoredRole, UNBOUNDED};
use crate::request_error::RequestError;

/// The name of the role that may do everything, and of the user who always has it while authentication is enabled.
pub const ROOT: &str = "root";

/// Whether authentication is enabled, and the auth revision.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct AuthStatus {
    /// Whether authentication is enabled.
    pub enabled: bool,
    /// Counts changes to users, roles and permissions; 1 in an empty store.
    pub revision: u64,
}

impl Default for AuthStatus {
    fn default() -> Self {
        Self {
            enabled: false,
            revision: 1,
        }
    }
}

/// A user. Encodes like `authpb.User`, but keeps role names as bytes: etcd before 3.7 accepts names that are not UTF-8.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct StoredUser {
    #[prost(bytes = "bytes", tag = "1")]
    pub(super) name: Bytes,
    /// The bcrypt hash; empty if the user cannot log in with a password.
    #[prost(bytes = "bytes", tag = "2")]
    pub password_hash: Bytes,
    /// The names of the user's roles, sorted.
    #[prost(bytes = "bytes", repeated, tag = "3")]
    pub roles: Vec<Bytes>,
    #[prost(message, optional, tag = "4")]
    pub(super) options: Option<UserAddOptions>,
}

impl StoredUser {
    /// Whether the user was created with `--no-password`.
    pub fn is_passwordless(&self) -> bool {
        self.options.is_some_and(|options| options.no_password)
    }

    /// Whether the user has this role.
    pub fn has_role(&self, role: &str) -> bool {
        self.roles.iter().any(|name| name == role.as_bytes())
    }
}

/// All users and roles. A clone shares them with the original.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct AuthStore {
    pub(crate) status: AuthStatus,
    pub(super) users: BTreeMap<Bytes, Arc<StoredUser>>,
    pub(super) roles: BTreeMap<Bytes, Arc<StoredRole>>,
}

impl AuthStore {
    /// Whether authentication is enabled, and the auth revision.
    pub fn status(&self) -> AuthStatus {
        self.status
    }

    /// Returns the user with this name.
    pub fn user(&self, name: &str) -> Option<&StoredUser> {
        self.users.get(name.as_bytes()).map(|user| &**user)
    }

    /// Returns the hash that a login as `name` is checked against.
    ///
    /// # Errors
    /// `AuthNotEnabled`, `AuthFailed` for an unknown user, or `NoPasswordUser`.
    pub fn password_hash_for_login(&self, name: &str) -> Result<Bytes, RequestError> {
        match self.user(name) {
            _ if !self.status.enabled => Err(RequestError::AuthNotEnabled),
            None => Err(RequestError::AuthFailed),
            Some(user) if user.is_passwordless() => Err(RequestError::NoPasswordUser),
            Some(user) => Ok(user.password_hash.clone()),
        }
    }

    /// The names of all users, sorted.
    pub fn user_names(&self) -> Vec<Bytes> {
        self.users.keys().cloned().collect()
    }

    /// The names of all roles, sorted.
    pub fn role_names(&self) -> Vec<Bytes> {
        self.roles.keys().cloned().collect()
    }

    /// The permissions of a role as clients see them.
    ///
    /// # Errors
    /// `RoleNotFound`.
    pub fn permissions(&self, role: &str) -> Result<Vec<Permission>, RequestError> {
        let stored = self.role(role)?;
        if role != ROOT {
            return Ok(stored.permissions().to_vec());
        }
        Ok(vec![Permission {
            perm_type: permission::Type::Readwrite as i32,
            key: Bytes::new(),
            range_end: Bytes::from_static(UNBOUNDED),
        }])
    }

    pub(super) fn role(&self, name: &str) -> Result<&StoredRole, RequestError> {
        let role = self.roles.get(name.as_bytes());
        Ok(role.ok_or(RequestError::RoleNotFound)?)
    }

    /// Exports the users as key-value pairs of etcd's `authUsers` bucket.
    pub(crate) fn export_users(&self) -> impl Iterator<Item = (Vec<u8>, Vec<u8>)> {
        let users = self.users.iter();
        users.map(|(name, user)| (name.to_vec(), user.encode_to_vec()))
    }

    /// Exports the roles as key-value pairs of etcd's `authRoles` bucket.
    pub(crate) fn export_roles(&self) -> impl Iterator<Item = (Vec<u8>, Vec<u8>)> {
        self.roles.iter().map(|(name, role)| {
            let stored = authpb::Role {
                name: name.clone(),
                key_permission: role.permissions().to_vec(),
            };
            (name.to_vec(), stored.encode_to_vec())
        })
    }

    /// Imports a user from etcd's `authUsers` bucket.
    pub(crate) fn import_user(&mut self, name: Bytes, stored: &[u8]) -> Result<(), DecodeError> {
        self.users
            .insert(name, Arc::new(StoredUser::decode(stored)?));
        Ok(())
    }

    /// Imports a role from etcd's `authRoles` bucket.
    pub(crate) fn import_role(&mut self, name: Bytes, stored: &[u8]) -> Result<(), DecodeError> {
        let role = StoredRole::new(authpb::Role::decode(stored)?.key_permission);
        self.roles.insert(name, Arc::new(role));
        Ok(())
    }
}
