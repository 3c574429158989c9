//! Identifies callers and checks their permissions.

use base64::prelude::{BASE64_STANDARD, Engine as _};
use kvorum_auth::Credentials;
use kvorum_member::auth::Principal;
use kvorum_runtime::Member;
use kvorum_transport::{HttpRequest, HttpResponse};
use kvorum_v2_store::{Code, Error};

use super::records::{GUEST, Record as _, Role, User, is_enabled, names};
use crate::responses::{key_error, message, server_error};
use crate::state::State;

const DENIED: &str = "Insufficient credentials";

/// A caller's use of one key. A watch checks it again for each event.
pub(crate) struct KeyAccess {
    /// `None` for a guest.
    user: Option<String>,
    /// As in the URL: a trailing slash counts when it is matched against patterns.
    key: Vec<u8>,
    is_write: bool,
    is_recursive: bool,
}

impl KeyAccess {
    pub(crate) async fn check(
        member: &Member,
        request: &HttpRequest,
        key: &[u8],
        is_recursive: bool,
    ) -> Result<Self, Error> {
        let mut access = Self {
            user: None,
            key: if key.is_empty() {
                b"/".to_vec()
            } else {
                key.to_vec()
            },
            is_write: !matches!(request.method.as_str(), "GET" | "HEAD"),
            is_recursive,
        };
        if !member.look(|view| is_enabled(&view.keys)) {
            return Ok(access);
        }
        access.user = Box::pin(v2_user(member, request))
            .await
            .map(|user| user.user);
        let login_failed = access.user.is_none() && request.header("authorization").is_some();
        if login_failed || !access.is_allowed(member) {
            return Err(Code::Unauthorized.because(DENIED));
        }
        Ok(access)
    }

    pub(crate) fn is_allowed(&self, member: &Member) -> bool {
        member.look(|view| {
            let view = &view.keys;
            match &self.user {
                _ if !is_enabled(view) => true,
                None => Role::load(view, GUEST).is_some_and(|role| self.is_granted_by(&role)),
                Some(name) => User::load(view, name).is_some_and(|user| {
                    user.load_roles(view)
                        .iter()
                        .any(|role| self.is_granted_by(role))
                }),
            }
        })
    }

    fn is_granted_by(&self, role: &Role) -> bool {
        let patterns = &role.permissions.kv;
        let patterns = if self.is_write {
            &patterns.write
        } else {
            &patterns.read
        };
        names(patterns).iter().any(|pattern| self.matches(pattern))
    }

    /// `*` matches the rest of the key, and `\` escapes the next character. Recursive access needs a `*`.
    fn matches(&self, pattern: &str) -> bool {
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
pub(crate) async fn require_root(state: &State, request: &HttpRequest) -> Result<(), HttpResponse> {
    let member = &state.member;
    state.tree_is_ready().await.map_err(key_error)?;
    member.confirm_read().await.map_err(server_error)?;
    let (v2, v3) = (is_enabled(&member.view()), member.is_auth_enabled());
    let is_root = (v2
        && v2_user(member, request)
            .await
            .is_some_and(|user| user.is_root()))
        || (v3 && is_v3_root(member, request).await);
    if (v2 || v3) && !is_root {
        return Err(message(401, DENIED));
    }
    Ok(())
}

/// Authenticates by password or, without an `Authorization` header, by client certificate.
async fn v2_user(member: &Member, request: &HttpRequest) -> Option<User> {
    let authenticator = member.authenticator();
    if request.header("authorization").is_none() {
        let view = member.read_view();
        let caller = authenticator
            .identify(credentials(request), &view.cluster.auth)
            .ok()?;
        return User::load(&view.keys, caller.principal().name);
    }
    let (name, password) = basic_credentials(request)?;
    let user = User::load(&member.view(), &name)?;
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
async fn is_v3_root(member: &Member, request: &HttpRequest) -> bool {
    let (authenticator, cluster) = (member.authenticator(), member.read_view().cluster);
    let is_root = |principal: Principal<'_>| cluster.auth.access(principal).check_root().is_ok();
    let Some((name, password)) = basic_credentials(request) else {
        let caller = authenticator.identify(credentials(request), &cluster.auth);
        return caller.is_ok_and(|caller| is_root(caller.principal()));
    };
    let Ok(hash) = cluster.auth.login_hash(&name) else {
        return false;
    };
    authenticator
        .passwords
        .verify(&name, &hash, &password)
        .await
        .is_ok()
        && is_root(Principal::lasting(&name))
}

fn credentials(request: &HttpRequest) -> Credentials<'_> {
    Credentials {
        token: request.header("authorization").map(str::as_bytes),
        certificate_name: request.peer.certificate_name.as_deref(),
    }
}

fn basic_credentials(request: &HttpRequest) -> Option<(String, Vec<u8>)> {
    let header = request.header("authorization")?.split_once(' ');
    let (_, encoded) = header.filter(|(scheme, _)| scheme.eq_ignore_ascii_case("basic"))?;
    let decoded = BASE64_STANDARD.decode(encoded.trim()).ok()?;
    let mut parts = decoded.splitn(2, |byte| *byte == b':');
    Some((
        str::from_utf8(parts.next()?).ok()?.to_owned(),
        parts.next()?.to_vec(),
    ))
}
