//! Changes to users and roles. Checks come in etcd's order, and a change that fails leaves the store as it was.

use std::sync::Arc;

use bytes::Bytes;
use kvorum_proto::authpb::Permission;
use kvorum_proto::etcdserverpb::{
    AuthRoleGrantPermissionRequest, AuthRoleRevokePermissionRequest, AuthUserAddRequest,
    AuthUserChangePasswordRequest,
};
use tracing::info;

use super::password;
use super::role::{GrantedRange, StoredRole};
use super::store::{AuthStore, ROOT, StoredUser};
use crate::request_error::RequestError;

type ChangeResult = Result<(), RequestError>;

impl AuthStore {
    pub(crate) fn enable(&mut self) -> ChangeResult {
        if self.status.enabled {
            return Ok(());
        }
        let root = self.user(ROOT).ok_or(RequestError::RootUserNotExist)?;
        if !root.has_role(ROOT) {
            return Err(RequestError::RootRoleNotExist);
        }
        // Enabling authentication is the only change that does not increment the auth revision.
        self.status.enabled = true;
        info!("enabled authentication");
        Ok(())
    }

    pub(crate) fn disable(&mut self) {
        if self.status.enabled {
            self.status.enabled = false;
            self.status.revision += 1;
            info!("disabled authentication");
        }
    }

    pub(crate) fn add_user(&mut self, request: &AuthUserAddRequest) -> ChangeResult {
        let name = request.name.as_str();
        if name.is_empty() {
            return Err(RequestError::UserEmpty);
        }
        if self.user(name).is_some() {
            return Err(RequestError::UserAlreadyExist);
        }
        let user = StoredUser {
            name: to_bytes(name),
            options: Some(request.options.unwrap_or_default()),
            ..StoredUser::default()
        };
        self.save_user_with_password(name, user, &request.password, &request.hashed_password)?;
        info!(user_name = name, "added a user");
        Ok(())
    }

    pub(crate) fn delete_user(&mut self, name: &str) -> ChangeResult {
        self.reject_root_removal_if_auth_enabled(name == ROOT)?;
        let removed = self.users.remove(name.as_bytes());
        for role in &removed.ok_or(RequestError::UserNotFound)?.roles {
            self.remove_holder(role, name.as_bytes());
        }
        self.status.revision += 1;
        info!(user_name = name, "deleted a user");
        Ok(())
    }

    pub(crate) fn change_password(
        &mut self,
        request: &AuthUserChangePasswordRequest,
    ) -> ChangeResult {
        let name = request.name.as_str();
        let user = self.copy_user(name)?;
        self.save_user_with_password(name, user, &request.password, &request.hashed_password)?;
        info!(user_name = name, "changed a password of a user");
        Ok(())
    }

    pub(crate) fn grant_role(&mut self, name: &str, role: &str) -> ChangeResult {
        let mut user = self.copy_user(name)?;
        // The root role needs no entry in the store, because the permission checks go by its name alone.
        if role != ROOT {
            self.role(role)?;
        }
        if !user.has_role(role) {
            user.roles.push(to_bytes(role));
            user.roles.sort();
            self.add_holder(role.as_bytes(), name.as_bytes());
            self.save_user(name, user);
            info!(
                user_name = name,
                added_role_name = role,
                "granted a role to a user"
            );
        }
        Ok(())
    }

    pub(crate) fn revoke_role(&mut self, name: &str, role: &str) -> ChangeResult {
        self.reject_root_removal_if_auth_enabled(name == ROOT && role == ROOT)?;
        let mut user = self.copy_user(name)?;
        if !user.has_role(role) {
            return Err(RequestError::RoleNotGranted);
        }
        user.roles.retain(|granted| granted != role.as_bytes());
        self.remove_holder(role.as_bytes(), name.as_bytes());
        self.save_user(name, user);
        info!(
            user_name = name,
            revoked_role_name = role,
            "revoked a role from a user"
        );
        Ok(())
    }

    pub(crate) fn add_role(&mut self, name: &str) -> ChangeResult {
        if name.is_empty() {
            return Err(RequestError::RoleEmpty);
        }
        if self.role(name).is_ok() {
            return Err(RequestError::RoleAlreadyExist);
        }
        self.save_role(name, StoredRole::default());
        info!(role_name = name, "created a role");
        Ok(())
    }

    pub(crate) fn delete_role(&mut self, name: &str) -> ChangeResult {
        self.reject_root_removal_if_auth_enabled(name == ROOT)?;
        let removed = self.roles.remove(name.as_bytes());
        removed.ok_or(RequestError::RoleNotFound)?;
        let holders = self.holders.remove(name.as_bytes()).unwrap_or_default();
        for (holder, ()) in holders.iter() {
            let holder = holder.to_slice();
            let user = self
                .users
                .get(&holder)
                .expect("the holder of a role must be a user");
            let mut user = StoredUser::clone(user);
            user.roles.retain(|granted| granted != name.as_bytes());
            self.users.insert(holder, Arc::new(user));
        }
        self.status.revision += 1;
        info!(role_name = name, "deleted a role");
        Ok(())
    }

    pub(crate) fn grant_permission(
        &mut self,
        request: &AuthRoleGrantPermissionRequest,
    ) -> ChangeResult {
        let new = request.perm.as_ref();
        let new = new.ok_or(RequestError::PermissionNotGiven)?;
        GrantedRange::from_permission(new).ok_or(RequestError::InvalidAuthManagement)?;
        let mut role = self.role(&request.name)?.clone();
        // Copy the permission's keys, because a slice would keep the buffer of the whole batch alive.
        role.grant(Permission {
            perm_type: new.perm_type,
            key: Bytes::copy_from_slice(&new.key),
            range_end: Bytes::copy_from_slice(&new.range_end),
        });
        self.save_role(&request.name, role);
        info!(
            role_name = request.name,
            "granted/updated a permission to a user"
        );
        Ok(())
    }

    pub(crate) fn revoke_permission(
        &mut self,
        request: &AuthRoleRevokePermissionRequest,
    ) -> ChangeResult {
        let mut role = self.role(&request.role)?.clone();
        if !role.revoke(&request.key, &request.range_end) {
            return Err(RequestError::PermissionNotGranted);
        }
        self.save_role(&request.role, role);
        info!(role_name = request.role, "revoked a permission on range");
        Ok(())
    }

    /// Rejects removal of the root user or role while authentication is enabled.
    fn reject_root_removal_if_auth_enabled(&self, removes_root: bool) -> ChangeResult {
        if self.status.enabled && removes_root {
            return Err(RequestError::InvalidAuthManagement);
        }
        Ok(())
    }

    fn copy_user(&self, name: &str) -> Result<StoredUser, RequestError> {
        self.user(name).cloned().ok_or(RequestError::UserNotFound)
    }

    fn save_user_with_password(
        &mut self,
        name: &str,
        mut user: StoredUser,
        plaintext: &str,
        encoded_hash: &str,
    ) -> ChangeResult {
        user.password_hash = match user.is_passwordless() {
            true => Bytes::new(),
            false => password::password_hash_from_log_entry(
                plaintext,
                encoded_hash,
                (name, self.status.revision),
            )?,
        };
        self.save_user(name, user);
        Ok(())
    }

    fn save_user(&mut self, name: &str, user: StoredUser) {
        self.users.insert(name, Arc::new(user));
        self.status.revision += 1;
    }

    fn save_role(&mut self, name: &str, role: StoredRole) {
        self.roles.insert(name, Arc::new(role));
        self.status.revision += 1;
    }
}

fn to_bytes(name: &str) -> Bytes {
    Bytes::copy_from_slice(name.as_bytes())
}
