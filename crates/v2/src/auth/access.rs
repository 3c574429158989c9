//! Identifies callers and checks their permissions.

use base64::prelude::{BASE64_STANDARD, Engine as _};
use kvorum_auth::CallCredentials;
use kvorum_member::auth::Principal;
use kvorum_proto::grpc::PROXIED_HEADER;
use kvorum_runtime::MemberHandle;
use kvorum_transport::{HttpRequest, HttpResponse};
use kvorum_v2_store::{Error, V2ErrorCode};

use super::records::{AuthRecord as _, GUEST, V2Role, V2User, is_enabled, strings_or_empty};
use crate::responses::{key_error_response, refuse, server_error};
use crate::state::V2State;

const DENIED: &str = "Insufficient credentials";

/// The access to one v2 key that a caller requests. A watch rechecks its permission and its password for each event.
pub(crate) struct KeyAccess {
    /// The authenticated user's name; `None` for a guest.
    user: Option<String>,
    /// The hash of the password that the caller has sent; `None` for a guest or a certificate.
    password: Option<String>,
    /// The key as written in the URL: a trailing slash counts when it is matched against permission patterns.
    key: Vec<u8>,
    is_write: bool,
    is_recursive: bool,
}

impl KeyAccess {
    pub(crate) async fn authenticate_and_authorize(
        member: &MemberHandle,
        request: &HttpRequest,
        key: &[u8],
        is_recursive: bool,
    ) -> Result<Self, Error> {
        let mut access = Self {
            user: None,
            password: None,
            key: if key.is_empty() {
                b"/".to_vec()
            } else {
                key.to_vec()
            },
            is_write: !matches!(request.method.as_str(), "GET" | "HEAD"),
            is_recursive,
        };
        if !member.with_read_view(|view| is_enabled(&view.keys)) {
            return Ok(access);
        }
        let has_password = request.header("authorization").is_some();
        if let Some(user) = Box::pin(authenticate_v2_user(member, request)).await {
            access.user = Some(user.user);
            access.password = user.password.filter(|_| has_password);
        }
        let login_failed = access.user.is_none() && has_password;
        if login_failed || !access.is_allowed(member) {
            return Err(V2ErrorCode::Unauthorized.with_cause(DENIED));
        }
        Ok(access)
    }

    pub(crate) fn user(&self) -> Option<&str> {
        self.user.as_deref()
    }

    pub(crate) fn is_allowed(&self, member: &MemberHandle) -> bool {
        member.with_read_view(|view| {
            let view = &view.keys;
            match &self.user {
                _ if !is_enabled(view) => true,
                None => V2Role::load(view, GUEST).is_some_and(|role| self.is_granted_by(&role)),
                Some(name) => V2User::load(view, name).is_some_and(|user| {
                    (self.password.is_none() || self.password == user.password)
                        && (user.load_roles(view).iter()).any(|role| self.is_granted_by(role))
                }),
            }
        })
    }

    fn is_granted_by(&self, role: &V2Role) -> bool {
        let patterns = &role.permissions.kv;
        let patterns = if self.is_write {
            &patterns.write
        } else {
            &patterns.read
        };
        strings_or_empty(patterns)
            .iter()
            .any(|pattern| self.key_matches_pattern(pattern))
    }

    /// `*` matches the rest of the key, and `\` escapes the next character. Recursive access needs a `*`.
    fn key_matches_pattern(&self, pattern: &str) -> bool {
        let (mut pattern, mut key) = (pattern.bytes(), self.key.iter().copied());
        while let Some(byte) = pattern.next() {
            let literal = match byte {
                b'*' => return true,
                b'\\' => pattern.next(),
                _ => Some(byte),
            };
            if literal.is_none() || literal != key.next() {
                return false;
            }
        }
        key.next().is_none() && !self.is_recursive
    }
}

/// Requires the root role under v2 or v3 authentication, whichever is enabled. Waits for a read index first.
pub(crate) async fn require_root(
    state: &V2State,
    request: &HttpRequest,
) -> Result<(), HttpResponse> {
    let member = &state.member;
    state.wait_until_ready().await.map_err(key_error_response)?;
    member.wait_for_read_index().await.map_err(server_error)?;
    let (v2, v3) = (is_enabled(&member.keys_view()), member.is_auth_enabled());
    let is_root = (v2
        && authenticate_v2_user(member, request)
            .await
            .is_some_and(|user| user.is_root()))
        || (v3 && is_v3_root(member, request).await);
    if (v2 || v3) && !is_root {
        return refuse(401, DENIED);
    }
    Ok(())
}

/// Authenticates by password or, without an `Authorization` header, by client certificate.
async fn authenticate_v2_user(member: &MemberHandle, request: &HttpRequest) -> Option<V2User> {
    let authenticator = member.authenticator();
    if request.header("authorization").is_none() {
        let view = member.read_view();
        let caller = authenticator
            .identify_user(credentials(request), &view.cluster.auth)
            .ok()?;
        return V2User::load(&view.keys, caller.principal().name);
    }
    let (name, password) = basic_credentials(request)?;
    let user = V2User::load(&member.keys_view(), &name)?;
    // A v3 user of the same name must not evict this one from the cache of logins.
    let (cache_key, hash) = (format!("v2:{name}"), user.password.clone()?.into());
    authenticator
        .passwords
        .verify(&cache_key, &hash, &password)
        .await
        .ok()?;
    Some(user)
}

/// v2 clients can only send a password, so that is accepted as well as a token or certificate.
async fn is_v3_root(member: &MemberHandle, request: &HttpRequest) -> bool {
    let (authenticator, cluster) = (member.authenticator(), member.read_view().cluster);
    let is_root = |principal: Principal<'_>| {
        cluster
            .auth
            .permission_checker(principal)
            .check_root()
            .is_ok()
    };
    let Some((name, password)) = basic_credentials(request) else {
        let caller = authenticator.identify_user(credentials(request), &cluster.auth);
        return caller.is_ok_and(|caller| is_root(caller.principal()));
    };
    let Ok(hash) = cluster.auth.password_hash_for_login(&name) else {
        return false;
    };
    authenticator
        .passwords
        .verify(&name, &hash, &password)
        .await
        .is_ok()
        && is_root(Principal::valid_at_any_revision(&name))
}

fn credentials(request: &HttpRequest) -> CallCredentials<'_> {
    // The certificate of a proxy would make each of its anonymous clients that user.
    let is_direct = request.header(PROXIED_HEADER).is_none();
    CallCredentials {
        token: request.header("authorization").map(str::as_bytes),
        certificate_name: (request.peer.certificate_name.as_deref()).filter(|_| is_direct),
    }
}

pub(crate) fn basic_credentials(request: &HttpRequest) -> Option<(String, Vec<u8>)> {
    let header = request.header("authorization")?.split_once(' ');
    let (_, encoded) = header.filter(|(scheme, _)| scheme.eq_ignore_ascii_case("basic"))?;
    let decoded = BASE64_STANDARD.decode(encoded.trim()).ok()?;
    let mut parts = decoded.splitn(2, |byte| *byte == b':');
    Some((
        str::from_utf8(parts.next()?).ok()?.to_owned(),
        parts.next()?.to_vec(),
    ))
}

#[cfg(test)]
mod tests {
    use super::KeyAccess;

    #[test]
    fn patterns_match_a_whole_key_or_everything_from_a_star() {
        // The verdicts for the key alone, and for recursive access.
        for (pattern, key, expected) in [
            ("/a", "/a", [true, false]),
            ("/a", "/ab", [false; 2]),
            ("/a", "/b", [false; 2]),
            ("/ab", "/a", [false; 2]),
            ("/a*", "/a", [true; 2]),
            ("/a*", "/a/b", [true; 2]),
            ("/a/*", "/a", [false; 2]),
            ("/b*", "/a", [false; 2]),
            (r"/\*", "/*", [true, false]),
            (r"/\*", "/a", [false; 2]),
            (r"/a\", "/a", [false; 2]),
        ] {
            let found = [false, true].map(|is_recursive| {
                let access = KeyAccess {
                    user: None,
                    password: None,
                    key: key.into(),
                    is_write: false,
                    is_recursive,
                };
                access.key_matches_pattern(pattern)
            });
            assert_eq!(found, expected, "{pattern} {key}");
        }
    }
}
