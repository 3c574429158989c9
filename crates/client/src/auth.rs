//! Users, roles and permissions.

use kvorum_proto::authpb::permission::Type as PermissionType;
use kvorum_proto::authpb::{Permission, UserAddOptions};
use kvorum_proto::etcdserverpb::{
    AuthDisableRequest, AuthDisableResponse, AuthEnableRequest, AuthEnableResponse,
    AuthRoleAddRequest, AuthRoleAddResponse, AuthRoleDeleteRequest, AuthRoleDeleteResponse,
    AuthRoleGetRequest, AuthRoleGetResponse, AuthRoleGrantPermissionRequest,
    AuthRoleGrantPermissionResponse, AuthRoleListRequest, AuthRoleListResponse,
    AuthRoleRevokePermissionRequest, AuthRoleRevokePermissionResponse, AuthStatusRequest,
    AuthStatusResponse, AuthUserAddRequest, AuthUserAddResponse, AuthUserChangePasswordRequest,
    AuthUserChangePasswordResponse, AuthUserDeleteRequest, AuthUserDeleteResponse,
    AuthUserGetRequest, AuthUserGetResponse, AuthUserGrantRoleRequest, AuthUserGrantRoleResponse,
    AuthUserListRequest, AuthUserListResponse, AuthUserRevokeRoleRequest,
    AuthUserRevokeRoleResponse,
};

use crate::client::{Client, Method, Retry};
use crate::error::Error;
use crate::kv::KeyRange;

const AUTH_ENABLE: Method<AuthEnableRequest, AuthEnableResponse> =
    Method::new("/etcdserverpb.Auth/AuthEnable", Retry::Once);
const AUTH_DISABLE: Method<AuthDisableRequest, AuthDisableResponse> =
    Method::new("/etcdserverpb.Auth/AuthDisable", Retry::Once);
const AUTH_STATUS: Method<AuthStatusRequest, AuthStatusResponse> =
    Method::new("/etcdserverpb.Auth/AuthStatus", Retry::Repeatable);
const USER_DELETE: Method<AuthUserDeleteRequest, AuthUserDeleteResponse> =
    Method::new("/etcdserverpb.Auth/UserDelete", Retry::Once);
const USER_GET: Method<AuthUserGetRequest, AuthUserGetResponse> =
    Method::new("/etcdserverpb.Auth/UserGet", Retry::Repeatable);
const USER_LIST: Method<AuthUserListRequest, AuthUserListResponse> =
    Method::new("/etcdserverpb.Auth/UserList", Retry::Repeatable);
const USER_CHANGE_PASSWORD: Method<AuthUserChangePasswordRequest, AuthUserChangePasswordResponse> =
    Method::new("/etcdserverpb.Auth/UserChangePassword", Retry::Once);
const USER_GRANT_ROLE: Method<AuthUserGrantRoleRequest, AuthUserGrantRoleResponse> =
    Method::new("/etcdserverpb.Auth/UserGrantRole", Retry::Once);
const USER_REVOKE_ROLE: Method<AuthUserRevokeRoleRequest, AuthUserRevokeRoleResponse> =
    Method::new("/etcdserverpb.Auth/UserRevokeRole", Retry::Once);
const ROLE_ADD: Method<AuthRoleAddRequest, AuthRoleAddResponse> =
    Method::new("/etcdserverpb.Auth/RoleAdd", Retry::Once);
const ROLE_GET: Method<AuthRoleGetRequest, AuthRoleGetResponse> =
    Method::new("/etcdserverpb.Auth/RoleGet", Retry::Repeatable);
const ROLE_LIST: Method<AuthRoleListRequest, AuthRoleListResponse> =
    Method::new("/etcdserverpb.Auth/RoleList", Retry::Repeatable);
const ROLE_DELETE: Method<AuthRoleDeleteRequest, AuthRoleDeleteResponse> =
    Method::new("/etcdserverpb.Auth/RoleDelete", Retry::Once);
const USER_ADD: Method<AuthUserAddRequest, AuthUserAddResponse> =
    Method::new("/etcdserverpb.Auth/UserAdd", Retry::Once);
const ROLE_GRANT_PERMISSION: Method<
    AuthRoleGrantPermissionRequest,
    AuthRoleGrantPermissionResponse,
> = Method::new("/etcdserverpb.Auth/RoleGrantPermission", Retry::Once);
const ROLE_REVOKE_PERMISSION: Method<
    AuthRoleRevokePermissionRequest,
    AuthRoleRevokePermissionResponse,
> = Method::new("/etcdserverpb.Auth/RoleRevokePermission", Retry::Once);

impl Client {
    /// Enables authentication. Requires a user `root` with the role `root`.
    ///
    /// # Errors
    /// The server rejects the request.
    pub async fn auth_enable(&self) -> Result<AuthEnableResponse, Error> {
        let request = AuthEnableRequest {};
        self.call(&AUTH_ENABLE, &request).await
    }

    /// Disables authentication.
    ///
    /// # Errors
    /// The server rejects the request.
    pub async fn auth_disable(&self) -> Result<AuthDisableResponse, Error> {
        let request = AuthDisableRequest {};
        self.call(&AUTH_DISABLE, &request).await
    }

    /// Returns whether authentication is enabled, and the auth revision.
    ///
    /// # Errors
    /// The server rejects the request.
    pub async fn auth_status(&self) -> Result<AuthStatusResponse, Error> {
        let request = AuthStatusRequest {};
        self.call(&AUTH_STATUS, &request).await
    }

    /// Deletes a user.
    ///
    /// # Errors
    /// The server rejects the request.
    pub async fn user_delete(&self, name: &str) -> Result<AuthUserDeleteResponse, Error> {
        let request = AuthUserDeleteRequest {
            name: name.to_owned(),
        };
        self.call(&USER_DELETE, &request).await
    }

    /// Returns a user's roles.
    ///
    /// # Errors
    /// The server rejects the request.
    pub async fn user_get(&self, name: &str) -> Result<AuthUserGetResponse, Error> {
        let request = AuthUserGetRequest {
            name: name.to_owned(),
        };
        self.call(&USER_GET, &request).await
    }

    /// Lists all user names.
    ///
    /// # Errors
    /// The server rejects the request.
    pub async fn user_list(&self) -> Result<AuthUserListResponse, Error> {
        let request = AuthUserListRequest {};
        self.call(&USER_LIST, &request).await
    }

    /// Changes a user's password. The password is sent unhashed, so use TLS.
    ///
    /// # Errors
    /// The server rejects the request.
    pub async fn user_change_password(
        &self,
        name: &str,
        password: &str,
    ) -> Result<AuthUserChangePasswordResponse, Error> {
        let request = AuthUserChangePasswordRequest {
            name: name.to_owned(),
            password: password.to_owned(),
            ..Default::default()
        };
        self.call(&USER_CHANGE_PASSWORD, &request).await
    }

    /// Grants a role to a user.
    ///
    /// # Errors
    /// The server rejects the request.
    pub async fn user_grant_role(
        &self,
        user: &str,
        role: &str,
    ) -> Result<AuthUserGrantRoleResponse, Error> {
        let request = AuthUserGrantRoleRequest {
            user: user.to_owned(),
            role: role.to_owned(),
        };
        self.call(&USER_GRANT_ROLE, &request).await
    }

    /// Revokes a role from a user.
    ///
    /// # Errors
    /// The server rejects the request.
    pub async fn user_revoke_role(
        &self,
        user: &str,
        role: &str,
    ) -> Result<AuthUserRevokeRoleResponse, Error> {
        let request = AuthUserRevokeRoleRequest {
            name: user.to_owned(),
            role: role.to_owned(),
        };
        self.call(&USER_REVOKE_ROLE, &request).await
    }

    /// Creates a role with no permissions.
    ///
    /// # Errors
    /// The server rejects the request.
    pub async fn role_add(&self, name: &str) -> Result<AuthRoleAddResponse, Error> {
        let request = AuthRoleAddRequest {
            name: name.to_owned(),
        };
        self.call(&ROLE_ADD, &request).await
    }

    /// Returns a role's permissions.
    ///
    /// # Errors
    /// The server rejects the request.
    pub async fn role_get(&self, role: &str) -> Result<AuthRoleGetResponse, Error> {
        let request = AuthRoleGetRequest {
            role: role.to_owned(),
        };
        self.call(&ROLE_GET, &request).await
    }

    /// Lists all role names.
    ///
    /// # Errors
    /// The server rejects the request.
    pub async fn role_list(&self) -> Result<AuthRoleListResponse, Error> {
        let request = AuthRoleListRequest {};
        self.call(&ROLE_LIST, &request).await
    }

    /// Deletes a role and revokes it from all users.
    ///
    /// # Errors
    /// The server rejects the request.
    pub async fn role_delete(&self, role: &str) -> Result<AuthRoleDeleteResponse, Error> {
        let request = AuthRoleDeleteRequest {
            role: role.to_owned(),
        };
        self.call(&ROLE_DELETE, &request).await
    }

    /// Creates a user. A user without a password can only authenticate with a client certificate.
    ///
    /// # Errors
    /// The server rejects the request.
    pub async fn user_add(
        &self,
        name: &str,
        password: Option<&str>,
    ) -> Result<AuthUserAddResponse, Error> {
        let request = AuthUserAddRequest {
            name: name.to_owned(),
            password: password.unwrap_or_default().to_owned(),
            options: Some(UserAddOptions {
                no_password: password.is_none(),
            }),
            ..Default::default()
        };
        self.call(&USER_ADD, &request).await
    }

    /// Grants a role read, write or read-write access to a key range.
    ///
    /// # Errors
    /// The server rejects the request.
    pub async fn role_grant_permission(
        &self,
        role: &str,
        kind: PermissionType,
        range: KeyRange,
    ) -> Result<AuthRoleGrantPermissionResponse, Error> {
        let permission = Permission {
            perm_type: kind.into(),
            key: range.key,
            range_end: range.range_end,
        };
        let request = AuthRoleGrantPermissionRequest {
            name: role.to_owned(),
            perm: Some(permission),
        };
        self.call(&ROLE_GRANT_PERMISSION, &request).await
    }

    /// Revokes a permission from a role. The range must match a granted range exactly.
    ///
    /// # Errors
    /// The server rejects the request.
    pub async fn role_revoke_permission(
        &self,
        role: &str,
        range: KeyRange,
    ) -> Result<AuthRoleRevokePermissionResponse, Error> {
        let request = AuthRoleRevokePermissionRequest {
            role: role.to_owned(),
            key: range.key,
            range_end: range.range_end,
        };
        self.call(&ROLE_REVOKE_PERMISSION, &request).await
    }
}
