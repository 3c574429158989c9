//! Credentials and the auth token cache.
//!
//! A token is fetched before the first call and sent with every call. It becomes invalid when it expires, the
//! member restarts or users change. A call rejected for that reason was not executed, so it is retried with a
//! new token. Only one task fetches a token at a time; the others wait for it.
//!
//! Source: v3.7.1 `client/v3/client.go`, `getToken`; `client/v3/retry_interceptor.go`,
//! `shouldRefreshToken`.

use std::fmt;

use http::HeaderValue;
use tokio::sync::Mutex;

use crate::error::{AUTH_NOT_ENABLED, Code, INVALID_TOKEN, NO_USER, OLD_AUTH_REVISION, Status};

/// Credentials other than a client certificate.
#[derive(Clone, PartialEq, Eq)]
pub enum Credentials {
    /// User name and password. The password is sent unhashed, so use TLS.
    Password {
        /// Name of the user.
        user: String,
        /// Password of the user.
        password: String,
    },
    /// An externally issued auth token. It is never refreshed.
    Token(String),
}

impl fmt::Debug for Credentials {
    /// Formats the credentials without the password or token.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Credentials::Password { user, .. } => write!(f, "Password of {user:?}"),
            Credentials::Token(_) => f.write_str("Token"),
        }
    }
}

#[derive(Clone, Debug, Default, PartialEq)]
enum CachedToken {
    #[default]
    Missing,
    /// Authentication is disabled on the cluster.
    NotNeeded,
    Token(HeaderValue),
}

/// The cached auth token, shared by a client and its clones.
#[derive(Default)]
pub(crate) struct TokenCache {
    credentials: Option<Credentials>,
    /// The cached auth token, locked while a new one is being fetched.
    cached: Mutex<CachedToken>,
}

impl TokenCache {
    pub(crate) fn new(credentials: Option<Credentials>) -> Self {
        Self {
            credentials,
            cached: Mutex::default(),
        }
    }

    /// Returns the cached auth token, or `None` if none is needed. On a cache miss, `fetch` exchanges the
    /// user name and password for a token.
    pub(crate) async fn get_or_fetch(
        &self,
        fetch: impl AsyncFnOnce(&str, &str) -> Result<String, Status>,
    ) -> Result<Option<HeaderValue>, Status> {
        let (user, password) = match &self.credentials {
            None => return Ok(None),
            Some(Credentials::Token(token)) => return token_header_value(token).map(Some),
            Some(Credentials::Password { user, password }) => (user, password),
        };
        let mut cached = self.cached.lock().await;
        if *cached == CachedToken::Missing {
            *cached = match fetch(user, password).await {
                Ok(token) => CachedToken::Token(token_header_value(&token)?),
                Err(status) if status.message == AUTH_NOT_ENABLED => CachedToken::NotNeeded,
                Err(status) => return Err(status),
            };
        }
        Ok(match &*cached {
            CachedToken::Token(token) => Some(token.clone()),
            CachedToken::Missing | CachedToken::NotNeeded => None,
        })
    }

    /// Returns whether a rejected call should be retried, and invalidates the token that it used if so.
    pub(crate) async fn should_retry_with_new_token(
        &self,
        used: Option<&HeaderValue>,
        message: &str,
    ) -> bool {
        match &self.credentials {
            // Retry if users or roles changed while a certificate-authenticated call was in flight.
            None => message == OLD_AUTH_REVISION,
            Some(Credentials::Token(_)) => false,
            Some(Credentials::Password { .. }) => {
                if ![INVALID_TOKEN, OLD_AUTH_REVISION, NO_USER].contains(&message) {
                    return false;
                }
                let mut cached = self.cached.lock().await;
                // Another task may have refreshed the token already.
                let is_current = match &*cached {
                    CachedToken::Token(token) => Some(token) == used,
                    CachedToken::NotNeeded => used.is_none(),
                    CachedToken::Missing => false,
                };
                if is_current {
                    *cached = CachedToken::Missing;
                }
                true
            }
        }
    }
}

fn token_header_value(token: &str) -> Result<HeaderValue, Status> {
    let mut value = HeaderValue::from_str(token).map_err(|_| {
        Status::new(
            Code::UNAUTHENTICATED,
            "auth token is not a valid HTTP header value",
        )
    })?;
    value.set_sensitive(true);
    Ok(value)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn block_on<T>(future: impl Future<Output = T>) -> T {
        let runtime = tokio::runtime::Builder::new_current_thread().build();
        runtime.expect("failed to build runtime").block_on(future)
    }

    fn root_token_cache() -> TokenCache {
        TokenCache::new(Some(Credentials::Password {
            user: "root".to_owned(),
            password: "secret".to_owned(),
        }))
    }

    #[test]
    fn auth_token_is_cached_until_rejected() {
        block_on(async {
            let identity = root_token_cache();
            let first = identity
                .get_or_fetch(async |_, _| Ok("one".to_owned()))
                .await;
            let again = identity
                .get_or_fetch(async |_, _| Ok("two".to_owned()))
                .await;
            assert_eq!(first, again);
            let used = first.expect("token fetch should succeed");
            assert!(
                !identity
                    .should_retry_with_new_token(used.as_ref(), "etcdserver: no leader")
                    .await
            );
            assert!(
                identity
                    .should_retry_with_new_token(used.as_ref(), INVALID_TOKEN)
                    .await
            );
            let next = identity
                .get_or_fetch(async |_, _| Ok("three".to_owned()))
                .await;
            assert_eq!(next, Ok(Some(HeaderValue::from_static("three"))));
            // A late rejection of the old token must not invalidate the new one.
            assert!(
                identity
                    .should_retry_with_new_token(used.as_ref(), INVALID_TOKEN)
                    .await
            );
            let kept = identity
                .get_or_fetch(async |_, _| Ok("four".to_owned()))
                .await;
            assert_eq!(kept, next);
        });
    }

    #[test]
    fn token_is_fetched_once_auth_is_enabled() {
        block_on(async {
            let identity = root_token_cache();
            let refuse = async |_: &str, _: &str| {
                Err(Status::new(Code::FAILED_PRECONDITION, AUTH_NOT_ENABLED))
            };
            assert_eq!(identity.get_or_fetch(refuse).await, Ok(None));
            assert!(identity.should_retry_with_new_token(None, NO_USER).await);
            let token = identity
                .get_or_fetch(async |_, _| Ok("one".to_owned()))
                .await;
            assert_eq!(token, Ok(Some(HeaderValue::from_static("one"))));
        });
    }

    #[test]
    fn external_token_is_sent_unchanged() {
        block_on(async {
            let identity = TokenCache::new(Some(Credentials::Token("jwt".to_owned())));
            let token = identity
                .get_or_fetch(async |_, _| Ok("fetched".to_owned()))
                .await;
            assert_eq!(token, Ok(Some(HeaderValue::from_static("jwt"))));
            assert!(
                !identity
                    .should_retry_with_new_token(None, INVALID_TOKEN)
                    .await
            );
            let bad = TokenCache::new(Some(Credentials::Token("a\nb".to_owned())));
            assert!(
                bad.get_or_fetch(async |_, _| Ok(String::new()))
                    .await
                    .is_err()
            );
        });
    }

    #[test]
    fn debug_output_omits_password() {
        let credentials = root_token_cache().credentials;
        assert_eq!(format!("{credentials:?}"), "Some(Password of \"root\")");
    }
}
