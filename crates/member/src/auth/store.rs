//! The users and roles of a cluster, and their form in checkpoints and snapshots.

use std::sync::Arc;

use bytes::Bytes;
use kvorum_mvcc::SharedMap;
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
    pub(super) users: SharedMap<Arc<StoredUser>>,
    pub(super) roles: SharedMap<Arc<StoredRole>>,
    /// The names of the users that have each role; never an empty set.
    pub(super) holders: SharedMap<SharedMap<()>>,
}

impl AuthStore {
    /// Whether authentication is enabled, and the auth revision.
    pub fn status(&self) -> AuthStatus {
        self.status
    }

    /// About the size of all users and roles when they are encoded. Visits each of them.
    pub fn encoded_bytes(&self) -> u64 {
        let users = self.users.iter().map(|(_, user)| user.encoded_len());
        let roles = (self.roles.iter()).map(|(name, role)| {
            name.len() + role.permissions().map(Message::encoded_len).sum::<usize>()
        });
        users.chain(roles).sum::<usize>() as u64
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
        self.users.iter().map(|(name, _)| name.to_bytes()).collect()
    }

    /// The names of all roles, sorted.
    pub fn role_names(&self) -> Vec<Bytes> {
        self.roles.iter().map(|(name, _)| name.to_bytes()).collect()
    }

    /// The permissions of a role as clients see them.
    ///
    /// # Errors
    /// `RoleNotFound`.
    pub fn permissions(&self, role: &str) -> Result<Vec<Permission>, RequestError> {
        let stored = self.role(role)?;
        // The root role may do everything whatever has been granted to it, so it is shown with access to all keys.
        if role != ROOT {
            return Ok(stored.permissions().cloned().collect());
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

    pub(super) fn add_holder(&mut self, role: &[u8], user: &[u8]) {
        let mut users = self.holders.remove(role).unwrap_or_default();
        users.insert(user, ());
        self.holders.insert(role, users);
    }

    pub(super) fn remove_holder(&mut self, role: &[u8], user: &[u8]) {
        let mut users = self.holders.remove(role).unwrap_or_default();
        users.remove(user);
        if users.iter().next().is_some() {
            self.holders.insert(role, users);
        }
    }

    /// Exports the users as key-value pairs of etcd's `authUsers` bucket.
    pub(crate) fn export_users(&self) -> impl Iterator<Item = (Vec<u8>, Vec<u8>)> {
        let users = self.users.iter();
        users.map(|(name, user)| (name.parts().concat(), user.encode_to_vec()))
    }

    /// Exports the roles as key-value pairs of etcd's `authRoles` bucket.
    pub(crate) fn export_roles(&self) -> impl Iterator<Item = (Vec<u8>, Vec<u8>)> {
        self.roles.iter().map(|(name, role)| {
            let stored = authpb::Role {
                name: name.to_bytes(),
                key_permission: role.permissions().cloned().collect(),
            };
            (name.parts().concat(), stored.encode_to_vec())
        })
    }

    /// Imports a user from etcd's `authUsers` bucket.
    pub(crate) fn import_user(&mut self, name: Bytes, stored: &[u8]) -> Result<(), DecodeError> {
        let user = StoredUser::decode(stored)?;
        for role in &user.roles {
            self.add_holder(role, &name);
        }
        self.users.insert(name, Arc::new(user));
        Ok(())
    }

    /// Imports a role from etcd's `authRoles` bucket.
    pub(crate) fn import_role(&mut self, name: Bytes, stored: &[u8]) -> Result<(), DecodeError> {
        let role = StoredRole::new(authpb::Role::decode(stored)?.key_permission);
        self.roles.insert(name, Arc::new(role));
        Ok(())
    }
}
