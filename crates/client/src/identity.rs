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
    /// An externally issued token. It is never refreshed.
    Token(String),
}

impl fmt::Debug for Credentials {
    /// Omits secrets.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Credentials::Password { user, .. } => write!(f, "Password of {user:?}"),
            Credentials::Token(_) => f.write_str("Token"),
        }
    }
}

#[derive(Clone, Debug, Default, PartialEq)]
enum Held {
    #[default]
    Nothing,
    /// Authentication is disabled on the cluster.
    NotNeeded,
    Token(HeaderValue),
}

/// Shared by a client and its clones.
#[derive(Default)]
pub(crate) struct Identity {
    credentials: Option<Credentials>,
    /// Locked while a token is being fetched.
    held: Mutex<Held>,
}

impl Identity {
    pub(crate) fn new(credentials: Option<Credentials>) -> Self {
        Self {
            credentials,
            held: Mutex::default(),
        }
    }

    /// Returns `None` if no token is needed. `fetch` exchanges the user name and password for a token.
    pub(crate) async fn token(
        &self,
        fetch: impl AsyncFnOnce(&str, &str) -> Result<String, Status>,
    ) -> Result<Option<HeaderValue>, Status> {
        let (user, password) = match &self.credentials {
            None => return Ok(None),
            Some(Credentials::Token(token)) => return value(token).map(Some),
            Some(Credentials::Password { user, password }) => (user, password),
        };
        let mut cached = self.held.lock().await;
        if *cached == Held::Nothing {
            *cached = match fetch(user, password).await {
                Ok(token) => Held::Token(value(&token)?),
                Err(status) if status.message == AUTH_NOT_ENABLED => Held::NotNeeded,
                Err(status) => return Err(status),
            };
        }
        Ok(match &*cached {
            Held::Token(token) => Some(token.clone()),
            Held::Nothing | Held::NotNeeded => None,
        })
    }

    /// Returns whether a rejected call should be retried, and invalidates the token that it used if so.
    pub(crate) async fn is_worth_another(&self, used: Option<&HeaderValue>, message: &str) -> bool {
        match &self.credentials {
            // Users changed while a certificate-authenticated call was in flight.
            None => message == OLD_AUTH_REVISION,
            Some(Credentials::Token(_)) => false,
            Some(Credentials::Password { .. }) => {
                if ![INVALID_TOKEN, OLD_AUTH_REVISION, NO_USER].contains(&message) {
                    return false;
                }
                let mut cached = self.held.lock().await;
                // Another task may have refreshed it already.
                let is_current = match &*cached {
                    Held::Token(token) => Some(token) == used,
                    Held::NotNeeded => used.is_none(),
                    Held::Nothing => false,
                };
                if is_current {
                    *cached = Held::Nothing;
                }
                true
            }
        }
    }
}

fn value(token: &str) -> Result<HeaderValue, Status> {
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

    fn run<T>(future: impl Future<Output = T>) -> T {
        let runtime = tokio::runtime::Builder::new_current_thread().build();
        runtime.expect("failed to build runtime").block_on(future)
    }

    fn user() -> Identity {
        Identity::new(Some(Credentials::Password {
            user: "root".to_owned(),
            password: "secret".to_owned(),
        }))
    }

    #[test]
    fn a_token_is_bought_once_and_again_when_it_is_refused() {
        run(async {
            let identity = user();
            let first = identity.token(async |_, _| Ok("one".to_owned())).await;
            let again = identity.token(async |_, _| Ok("two".to_owned())).await;
            assert_eq!(first, again);
            let used = first.expect("token fetch should succeed");
            assert!(
                !identity
                    .is_worth_another(used.as_ref(), "etcdserver: no leader")
                    .await
            );
            assert!(
                identity
                    .is_worth_another(used.as_ref(), INVALID_TOKEN)
                    .await
            );
            let next = identity.token(async |_, _| Ok("three".to_owned())).await;
            assert_eq!(next, Ok(Some(HeaderValue::from_static("three"))));
            // A late rejection of the old token must not invalidate the new one.
            assert!(
                identity
                    .is_worth_another(used.as_ref(), INVALID_TOKEN)
                    .await
            );
            let kept = identity.token(async |_, _| Ok("four".to_owned())).await;
            assert_eq!(kept, next);
        });
    }

    #[test]
    fn members_without_users_want_no_token_until_they_do() {
        run(async {
            let identity = user();
            let refuse = async |_: &str, _: &str| {
                Err(Status::new(Code::FAILED_PRECONDITION, AUTH_NOT_ENABLED))
            };
            assert_eq!(identity.token(refuse).await, Ok(None));
            assert!(identity.is_worth_another(None, NO_USER).await);
            let token = identity.token(async |_, _| Ok("one".to_owned())).await;
            assert_eq!(token, Ok(Some(HeaderValue::from_static("one"))));
        });
    }

    #[test]
    fn a_given_token_is_sent_as_it_is() {
        run(async {
            let identity = Identity::new(Some(Credentials::Token("jwt".to_owned())));
            let token = identity.token(async |_, _| Ok("fetched".to_owned())).await;
            assert_eq!(token, Ok(Some(HeaderValue::from_static("jwt"))));
            assert!(!identity.is_worth_another(None, INVALID_TOKEN).await);
            let bad = Identity::new(Some(Credentials::Token("a\nb".to_owned())));
            assert!(bad.token(async |_, _| Ok(String::new())).await.is_err());
        });
    }

    #[test]
    fn secrets_are_not_shown() {
        let credentials = user().credentials;
        assert_eq!(format!("{credentials:?}"), "Some(Password of \"root\")");
    }
}
