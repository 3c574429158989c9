//! Builders for the gRPC requests that the auth tests send.

use bytes::Bytes;
use kvorum_proto::authpb::permission::Type;
use kvorum_proto::authpb::{Permission, UserAddOptions};
use kvorum_proto::etcdserverpb as pb;
use kvorum_proto::etcdserverpb::request_op::Request;
use kvorum_proto::etcdserverpb::watch_request::RequestUnion;
use kvorum_proto::v3lockpb::LockRequest;
use prost::Message;

/// A gRPC method and its encoded request.
pub(crate) struct RpcUnderTest {
    pub(crate) method: String,
    pub(crate) message: Vec<u8>,
    /// Describes the request in failure messages.
    pub(crate) description: String,
}

/// `method` is either fully qualified or relative to `etcdserverpb`, like `KV/Put`.
pub(crate) fn rpc(method: &str, message: impl Message + std::fmt::Debug) -> RpcUnderTest {
    let package = if method.contains('.') {
        ""
    } else {
        "etcdserverpb."
    };
    RpcUnderTest {
        method: format!("{package}{method}"),
        message: message.encode_to_vec(),
        description: format!("{method} {message:?}"),
    }
}

pub(crate) fn bytes(text: &str) -> Bytes {
    Bytes::copy_from_slice(text.as_bytes())
}

pub(crate) fn put_request(key: &str, lease: i64, prev_kv: bool) -> pb::PutRequest {
    pb::PutRequest {
        key: bytes(key),
        lease,
        prev_kv,
        ..Default::default()
    }
}

pub(crate) fn range_request(key: &str, end: &str) -> pb::RangeRequest {
    pb::RangeRequest {
        key: bytes(key),
        range_end: bytes(end),
        ..Default::default()
    }
}

pub(crate) fn delete_request(key: &str, end: &str, prev_kv: bool) -> pb::DeleteRangeRequest {
    pb::DeleteRangeRequest {
        key: bytes(key),
        range_end: bytes(end),
        prev_kv,
    }
}

/// A transaction with one operation, in the branch that does not run.
pub(crate) fn txn_with_failure_op(operation: Request) -> pb::TxnRequest {
    pb::TxnRequest {
        failure: vec![pb::RequestOp {
            request: Some(operation),
        }],
        ..Default::default()
    }
}

pub(crate) fn put(key: &str) -> RpcUnderTest {
    put_with_lease(key, 0)
}

pub(crate) fn put_with_lease(key: &str, lease: i64) -> RpcUnderTest {
    rpc("KV/Put", put_request(key, lease, false))
}

pub(crate) fn range(key: &str, end: &str) -> RpcUnderTest {
    rpc("KV/Range", range_request(key, end))
}

pub(crate) fn watch_request(key: &str, end: &str) -> pb::WatchRequest {
    let create = pb::WatchCreateRequest {
        key: bytes(key),
        range_end: bytes(end),
        ..Default::default()
    };
    pb::WatchRequest {
        request_union: Some(RequestUnion::CreateRequest(create)),
    }
}

pub(crate) fn watch(key: &str, end: &str) -> RpcUnderTest {
    rpc("Watch/Watch", watch_request(key, end))
}

pub(crate) fn grant_lease(id: i64, ttl: i64) -> RpcUnderTest {
    rpc("Lease/LeaseGrant", pb::LeaseGrantRequest { id, ttl })
}

pub(crate) fn revoke_lease(id: i64) -> RpcUnderTest {
    rpc("Lease/LeaseRevoke", pb::LeaseRevokeRequest { id })
}

pub(crate) fn keep_alive(id: i64) -> RpcUnderTest {
    rpc("Lease/LeaseKeepAlive", pb::LeaseKeepAliveRequest { id })
}

pub(crate) fn time_to_live(id: i64, keys: bool) -> RpcUnderTest {
    rpc(
        "Lease/LeaseTimeToLive",
        pb::LeaseTimeToLiveRequest { id, keys },
    )
}

pub(crate) fn lock(name: &str, lease: i64) -> RpcUnderTest {
    rpc(
        "v3lockpb.Lock/Lock",
        LockRequest {
            name: bytes(name),
            lease,
        },
    )
}

/// Builds a call to an Auth method whose request has only a name, in protobuf field 1.
pub(crate) fn auth_rpc_with_name(method: &str, name: &str) -> RpcUnderTest {
    rpc(&format!("Auth/{method}"), name.to_owned())
}

pub(crate) fn login(name: &str, password: &str) -> RpcUnderTest {
    let (name, password) = (name.to_owned(), password.to_owned());
    rpc(
        "Auth/Authenticate",
        pb::AuthenticateRequest { name, password },
    )
}

pub(crate) fn add_user(name: &str, password: Option<&str>) -> RpcUnderTest {
    let request = pb::AuthUserAddRequest {
        name: name.to_owned(),
        password: password.unwrap_or_default().to_owned(),
        options: password
            .is_none()
            .then_some(UserAddOptions { no_password: true }),
        ..Default::default()
    };
    rpc("Auth/UserAdd", request)
}

pub(crate) fn change_password(name: &str, password: &str, hash: &str) -> RpcUnderTest {
    let [name, password, hashed_password] = [name, password, hash].map(str::to_owned);
    rpc(
        "Auth/UserChangePassword",
        pb::AuthUserChangePasswordRequest {
            name,
            password,
            hashed_password,
        },
    )
}

pub(crate) fn grant_role(user: &str, role: &str) -> RpcUnderTest {
    let (user, role) = (user.to_owned(), role.to_owned());
    rpc(
        "Auth/UserGrantRole",
        pb::AuthUserGrantRoleRequest { user, role },
    )
}

pub(crate) fn revoke_role(user: &str, role: &str) -> RpcUnderTest {
    let (name, role) = (user.to_owned(), role.to_owned());
    rpc(
        "Auth/UserRevokeRole",
        pb::AuthUserRevokeRoleRequest { name, role },
    )
}

pub(crate) fn grant_permission(role: &str, kind: Type, key: &str, end: &str) -> RpcUnderTest {
    let perm = Some(Permission {
        perm_type: kind as i32,
        key: bytes(key),
        range_end: bytes(end),
    });
    let name = role.to_owned();
    rpc(
        "Auth/RoleGrantPermission",
        pb::AuthRoleGrantPermissionRequest { name, perm },
    )
}

pub(crate) fn revoke_permission(role: &str, key: &str, end: &str) -> RpcUnderTest {
    let (role, key, range_end) = (role.to_owned(), bytes(key), bytes(end));
    rpc(
        "Auth/RoleRevokePermission",
        pb::AuthRoleRevokePermissionRequest {
            role,
            key,
            range_end,
        },
    )
}
