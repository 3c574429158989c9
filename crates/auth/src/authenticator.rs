//! Maps a call's credentials to its user.

use std::sync::Arc;
use std::time::{Duration, Instant, SystemTime};

use aws_lc_rs::digest;
use kvorum_config::Config;
use kvorum_member::apply::RequestError;
use kvorum_member::auth::{AuthStore, TokenChange};
use kvorum_metrics::Metrics;
use kvorum_proto::ids::LogIndex;
use tracing::warn;

use crate::jwt::JwtIssuerAndVerifier;
use crate::options::{self, AuthConfigError, TokenOptions};
use crate::passwords::PasswordHasher;
use crate::simple::{self, SimpleTokens};
use crate::user::CallUser;

/// The lifetime of simple tokens if `--auth-token-ttl` is 0.
const SIMPLE_TTL_SECONDS_DEFAULT: u64 = 300;

/// How often the JWT key files are read again.
const KEY_RELOAD_INTERVAL: Duration = Duration::from_secs(1);

/// The credentials that came with a call.
#[derive(Clone, Copy)]
pub struct CallCredentials<'a> {
    /// The auth token, with or without `Bearer ` in front.
    pub token: Option<&'a [u8]>,
    /// The common name of the verified client certificate.
    pub certificate_name: Option<&'a str>,
}

/// The kind of token that this member issues and accepts (`--auth-token`).
pub enum TokenProvider {
    /// No tokens: only certificates identify users.
    Disabled,
    /// Random tokens that members learn from the Raft log.
    Simple(SimpleTokens),
    /// Signed JSON Web Tokens.
    Jwt(Box<JwtIssuerAndVerifier>),
}

/// Authenticates the clients that call one member.
pub struct Authenticator {
    /// Issues and checks auth tokens.
    pub tokens: TokenProvider,
    /// Hashes and checks passwords.
    pub passwords: PasswordHasher,
    /// Whether a certificate's common name identifies a user (`--client-cert-auth`).
    trusts_certificate_names: bool,
}

impl Authenticator {
    /// Reads the auth flags and the key files that they name.
    ///
    /// # Errors
    /// `--auth-token` cannot be used.
    pub fn open(config: &Config, metrics: Arc<Metrics>) -> Result<Self, AuthConfigError> {
        let simple_ttl = Duration::from_secs(match config.auth_token_ttl_seconds {
            0 => SIMPLE_TTL_SECONDS_DEFAULT,
            seconds => seconds,
        });
        let tokens = match options::parse_auth_token_flag(&config.auth_token)? {
            TokenOptions::Disabled => TokenProvider::Disabled,
            TokenOptions::Simple => TokenProvider::Simple(SimpleTokens::new(simple_ttl)),
            TokenOptions::Jwt(options) => {
                TokenProvider::Jwt(Box::new(JwtIssuerAndVerifier::open(options)?))
            }
        };
        Ok(Self {
            tokens,
            passwords: PasswordHasher::new(config.bcrypt_cost, metrics),
            trusts_certificate_names: config.client_tls.client_cert_auth,
        })
    }

    /// Returns the user of the token, or without a token that of the certificate. Tokens are ignored while
    /// authentication is disabled.
    ///
    /// # Errors
    /// `InvalidAuthToken` if the token is unknown or expired, even if the call also has a valid certificate.
    /// `AuthOldRevision` for a JWT whose password is no longer in force.
    pub fn identify_user(
        &self,
        credentials: CallCredentials<'_>,
        store: &AuthStore,
    ) -> Result<CallUser, RequestError> {
        let status = store.status();
        let current = |name| CallUser::new(name, status.revision);
        let Some(token) = credentials.token.filter(|_| status.enabled) else {
            let name = credentials
                .certificate_name
                .filter(|_| self.trusts_certificate_names);
            return Ok(name.map(Arc::from).map(current).unwrap_or_default());
        };
        let token = token.strip_prefix(b"Bearer ").unwrap_or(token);
        let user = match &self.tokens {
            TokenProvider::Disabled => None,
            TokenProvider::Simple(tokens) => tokens
                .validate_and_refresh(token, Instant::now())
                .map(|name| CallUser::logged_in(name, status.revision, None)),
            TokenProvider::Jwt(tokens) => tokens.verify_token(token, SystemTime::now()),
        };
        // Calls about keys get this error for any outdated JWT, so clients know that they have to log in again.
        if (user.as_ref()).is_some_and(|it| it.has_outlived_password(store)) {
            return Err(RequestError::AuthOldRevision);
        }
        user.ok_or_else(|| {
            warn!(
                token_fingerprint = token_fingerprint_for_log(token),
                "invalid auth token"
            );
            RequestError::InvalidAuthToken
        })
    }

    /// Whether a simple token claims to come from a log entry after `applied`. The member has to catch up before it
    /// can judge such a token.
    #[must_use]
    pub fn is_token_newer_than(&self, token: &[u8], applied: LogIndex) -> bool {
        matches!(self.tokens, TokenProvider::Simple(_))
            && simple::split_secret_and_index(token)
                .is_some_and(|(_, before_login)| before_login >= applied)
    }

    /// Applies a change from the Raft log to the table of simple auth tokens.
    pub fn update_tokens(&self, change: &TokenChange) {
        if let TokenProvider::Simple(tokens) = &self.tokens {
            tokens.apply(change, Instant::now());
        }
    }

    /// Keeps the JWT keys up to date with their files. Returns at once if there are none.
    pub async fn reload_jwt_keys_periodically(self: Arc<Self>) {
        while let TokenProvider::Jwt(tokens) = &self.tokens {
            tokio::time::sleep(KEY_RELOAD_INTERVAL).await;
            tokens.reload_keys(SystemTime::now());
        }
    }
}

/// Names a token in the log without revealing it: the first 12 hex digits of its SHA-256.
fn token_fingerprint_for_log(token: &[u8]) -> String {
    let hash = digest::digest(&digest::SHA256, token);
    hash.as_ref()[..6]
        .iter()
        .map(|byte| format!("{byte:02x}"))
        .collect()
}
