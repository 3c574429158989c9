//! Client calls that enable authentication and manage users, roles and permissions.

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

use crate::client::{Client, RetryPolicy, RpcMethod};
use crate::error::Error;
use crate::kv::KeyRange;

const AUTH_ENABLE: RpcMethod<AuthEnableRequest, AuthEnableResponse> =
    RpcMethod::new("/etcdserverpb.Auth/AuthEnable", RetryPolicy::AtMostOnce);
const AUTH_DISABLE: RpcMethod<AuthDisableRequest, AuthDisableResponse> =
    RpcMethod::new("/etcdserverpb.Auth/AuthDisable", RetryPolicy::AtMostOnce);
const AUTH_STATUS: RpcMethod<AuthStatusRequest, AuthStatusResponse> =
    RpcMethod::new("/etcdserverpb.Auth/AuthStatus", RetryPolicy::Repeatable);
const USER_DELETE: RpcMethod<AuthUserDeleteRequest, AuthUserDeleteResponse> =
    RpcMethod::new("/etcdserverpb.Auth/UserDelete", RetryPolicy::AtMostOnce);
const USER_GET: RpcMethod<AuthUserGetRequest, AuthUserGetResponse> =
    RpcMethod::new("/etcdserverpb.Auth/UserGet", RetryPolicy::Repeatable);
const USER_LIST: RpcMethod<AuthUserListRequest, AuthUserListResponse> =
    RpcMethod::new("/etcdserverpb.Auth/UserList", RetryPolicy::Repeatable);
const USER_CHANGE_PASSWORD: RpcMethod<
    AuthUserChangePasswordRequest,
    AuthUserChangePasswordResponse,
> = RpcMethod::new(
    "/etcdserverpb.Auth/UserChangePassword",
    RetryPolicy::AtMostOnce,
);
const USER_GRANT_ROLE: RpcMethod<AuthUserGrantRoleRequest, AuthUserGrantRoleResponse> =
    RpcMethod::new("/etcdserverpb.Auth/UserGrantRole", RetryPolicy::AtMostOnce);
const USER_REVOKE_ROLE: RpcMethod<AuthUserRevokeRoleRequest, AuthUserRevokeRoleResponse> =
    RpcMethod::new("/etcdserverpb.Auth/UserRevokeRole", RetryPolicy::AtMostOnce);
const ROLE_ADD: RpcMethod<AuthRoleAddRequest, AuthRoleAddResponse> =
    RpcMethod::new("/etcdserverpb.Auth/RoleAdd", RetryPolicy::AtMostOnce);
const ROLE_GET: RpcMethod<AuthRoleGetRequest, AuthRoleGetResponse> =
    RpcMethod::new("/etcdserverpb.Auth/RoleGet", RetryPolicy::Repeatable);
const ROLE_LIST: RpcMethod<AuthRoleListRequest, AuthRoleListResponse> =
    RpcMethod::new("/etcdserverpb.Auth/RoleList", RetryPolicy::Repeatable);
const ROLE_DELETE: RpcMethod<AuthRoleDeleteRequest, AuthRoleDeleteResponse> =
    RpcMethod::new("/etcdserverpb.Auth/RoleDelete", RetryPolicy::AtMostOnce);
const USER_ADD: RpcMethod<AuthUserAddRequest, AuthUserAddResponse> =
    RpcMethod::new("/etcdserverpb.Auth/UserAdd", RetryPolicy::AtMostOnce);
const ROLE_GRANT_PERMISSION: RpcMethod<
    AuthRoleGrantPermissionRequest,
    AuthRoleGrantPermissionResponse,
> = RpcMethod::new(
    "/etcdserverpb.Auth/RoleGrantPermission",
    RetryPolicy::AtMostOnce,
);
const ROLE_REVOKE_PERMISSION: RpcMethod<
    AuthRoleRevokePermissionRequest,
    AuthRoleRevokePermissionResponse,
> = RpcMethod::new(
    "/etcdserverpb.Auth/RoleRevokePermission",
    RetryPolicy::AtMostOnce,
);

impl Client {
    /// Enables authentication. Requires a user `root` with the role `root`.
    ///
    /// # Errors
    /// The server rejects the request.
    pub async fn auth_enable(&self) -> Result<AuthEnableResponse, Error> {
        let request = AuthEnableRequest {};
        self.call_unary(&AUTH_ENABLE, &request).await
    }

    /// Disables authentication.
    ///
    /// # Errors
    /// The server rejects the request.
    pub async fn auth_disable(&self) -> Result<AuthDisableResponse, Error> {
        let request = AuthDisableRequest {};
        self.call_unary(&AUTH_DISABLE, &request).await
    }

    /// Returns whether authentication is enabled, and the auth revision.
    ///
    /// # Errors
    /// The server rejects the request.
    pub async fn auth_status(&self) -> Result<AuthStatusResponse, Error> {
        let request = AuthStatusRequest {};
        self.call_unary(&AUTH_STATUS, &request).await
    }

    /// Deletes a user.
    ///
    /// # Errors
    /// The server rejects the request.
    pub async fn user_delete(&self, name: &str) -> Result<AuthUserDeleteResponse, Error> {
        let request = AuthUserDeleteRequest {
            name: name.to_owned(),
        };
        self.call_unary(&USER_DELETE, &request).await
    }

    /// Returns a user's roles.
    ///
    /// # Errors
    /// The server rejects the request.
    pub async fn user_get(&self, name: &str) -> Result<AuthUserGetResponse, Error> {
        let request = AuthUserGetRequest {
            name: name.to_owned(),
        };
        self.call_unary(&USER_GET, &request).await
    }

    /// Lists all user names.
    ///
    /// # Errors
    /// The server rejects the request.
    pub async fn user_list(&self) -> Result<AuthUserListResponse, Error> {
        let request = AuthUserListRequest {};
        self.call_unary(&USER_LIST, &request).await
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
        self.call_unary(&USER_CHANGE_PASSWORD, &request).await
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
        self.call_unary(&USER_GRANT_ROLE, &request).await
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
        self.call_unary(&USER_REVOKE_ROLE, &request).await
    }

    /// Creates a role with no permissions.
    ///
    /// # Errors
    /// The server rejects the request.
    pub async fn role_add(&self, name: &str) -> Result<AuthRoleAddResponse, Error> {
        let request = AuthRoleAddRequest {
            name: name.to_owned(),
        };
        self.call_unary(&ROLE_ADD, &request).await
    }

    /// Returns a role's permissions.
    ///
    /// # Errors
    /// The server rejects the request.
    pub async fn role_get(&self, role: &str) -> Result<AuthRoleGetResponse, Error> {
        let request = AuthRoleGetRequest {
            role: role.to_owned(),
        };
        self.call_unary(&ROLE_GET, &request).await
    }

    /// Lists all role names.
    ///
    /// # Errors
    /// The server rejects the request.
    pub async fn role_list(&self) -> Result<AuthRoleListResponse, Error> {
        let request = AuthRoleListRequest {};
        self.call_unary(&ROLE_LIST, &request).await
    }

    /// Deletes a role and revokes it from all users.
    ///
    /// # Errors
    /// The server rejects the request.
    pub async fn role_delete(&self, role: &str) -> Result<AuthRoleDeleteResponse, Error> {
        let request = AuthRoleDeleteRequest {
            role: role.to_owned(),
        };
        self.call_unary(&ROLE_DELETE, &request).await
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
        self.call_unary(&USER_ADD, &request).await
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
        self.call_unary(&ROLE_GRANT_PERMISSION, &request).await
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
        self.call_unary(&ROLE_REVOKE_PERMISSION, &request).await
    }
}
