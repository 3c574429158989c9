//! Logins, users and roles.

use bytes::Bytes;
use kvorum_insight::key_spans_readable_by;
use kvorum_member::auth::Principal;
use kvorum_proto::etcdserverpb::{AuthenticateRequest, AuthenticateResponse};
use kvorum_transport::Status;
use serde::Deserialize;
use serde_json::{Value, json};

use super::encoding::to_base64;
use crate::sessions::Sessions;
use crate::viewer::DashboardUserContext;

#[derive(Deserialize)]
pub(crate) struct LoginRequest {
    name: String,
    password: String,
}

pub(crate) async fn log_in(
    viewer: &DashboardUserContext,
    sessions: &Sessions,
    LoginRequest { name, password }: LoginRequest,
) -> Result<Value, Status> {
    let reply: AuthenticateResponse = viewer
        .call_grpc(
            "/etcdserverpb.Auth/Authenticate",
            AuthenticateRequest { name, password },
        )
        .await?;
    Ok(json!({ "token": sessions.open(reply.token) }))
}

/// Lists users and roles from the local view, because the RPCs for users and roles write a log entry each and
/// need a quorum.
pub(crate) fn list_users_and_roles(viewer: &DashboardUserContext) -> Result<Value, Status> {
    viewer.check_root()?;
    let store = &viewer.view.cluster.auth;
    let user = |name: Bytes| {
        let text = String::from_utf8_lossy(&name);
        let roles: Value = store
            .user(&text)
            .into_iter()
            .flat_map(|user| &user.roles)
            .map(to_base64)
            .collect();
        let readable = key_spans_readable_by(store, Principal::valid_at_any_revision(&text));
        let ranges = readable.ranges().iter().map(
            |span| json!({ "key": to_base64(&span.start), "end": to_base64(span.range_end()) }),
        );
        json!({ "name": to_base64(&name), "roles": roles, "readable": ranges.collect::<Value>() })
    };
    let role = |name: Bytes| {
        let permissions = store
            .permissions(&String::from_utf8_lossy(&name))
            .unwrap_or_default();
        let ranges = permissions.iter().map(|it| json!({ "key": to_base64(&it.key), "end": to_base64(&it.range_end), "type": it.perm_type }));
        json!({ "name": to_base64(&name), "permissions": ranges.collect::<Value>() })
    };
    Ok(json!({
        "users": store.user_names().into_iter().map(user).collect::<Value>(),
        "roles": store.role_names().into_iter().map(role).collect::<Value>(),
    }))
}
