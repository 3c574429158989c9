//! JSON Web Tokens with the claims `username`, `revision` and `exp`.
//!
//! Ours also have `kvorum_password`, which etcd ignores. It ends them when the password changes.
//!
//! Key files may change while the member runs. The new key signs from then on. The old one still verifies for one TTL,
//! until the last token that it signed has expired, so no request fails.
//!
//! Source: etcd v3.7.1 `server/auth/jwt.go`.

pub(crate) mod fuzzing;
mod key;
#[cfg(test)]
mod tests;

use std::collections::HashMap;
use std::sync::{Arc, PoisonError, RwLock};
use std::time::{SystemTime, UNIX_EPOCH};

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD as BASE64;
use kvorum_member::apply::RequestError;
use kvorum_threads::Mutex;
use serde::Deserialize;
use serde::de::DeserializeOwned;
use serde_json::json;
use tracing::{info, warn};

use crate::options::{AuthConfigError, JwtOptions};
use crate::user::{CallUser, password_mark};
use key::{JwtKey, JwtKeyFileContents};

/// Maximum number of cached JWT verifications. A full cache is emptied.
const CACHED_TOKENS_MAX: usize = 32_768;

/// How long a verified JWT is cached, and so how long it can outlive its signing key.
const CACHE_SECONDS: f64 = 5.0;

/// Signs and verifies JWTs.
pub struct JwtIssuerAndVerifier {
    options: JwtOptions,
    keys: Mutex<JwtKeyRing>,
    /// The user of each token and until when it needs no new check. A signature check costs as much as ten puts.
    verified: RwLock<HashMap<Vec<u8>, (CallUser, f64)>>,
}

struct JwtKeyRing {
    /// The outcome of the last read of the JWT key files, so that each change is handled and logged once.
    files: Result<JwtKeyFileContents, AuthConfigError>,
    current: Arc<JwtKey>,
    /// Replaced JWT keys, each with the Unix time until which it still verifies tokens.
    retired: Vec<(Arc<JwtKey>, f64)>,
}

#[derive(Deserialize)]
struct JwtHeader {
    alg: String,
}

#[derive(Deserialize)]
struct Claims {
    username: String,
    revision: f64,
    exp: Option<f64>,
    nbf: Option<f64>,
    /// The mark of the password, in hex.
    kvorum_password: Option<String>,
}

impl JwtIssuerAndVerifier {
    pub(crate) fn open(options: JwtOptions) -> Result<Self, AuthConfigError> {
        let files = JwtKeyFileContents::read(&options)?;
        let keys = JwtKeyRing {
            current: Arc::new(JwtKey::parse(&options.method, &files)?),
            files: Ok(files),
            retired: Vec::new(),
        };
        Ok(Self {
            options,
            keys: Mutex::new(keys),
            verified: RwLock::default(),
        })
    }

    /// Issues a JWT for a user who has this `password_hash` at an auth revision.
    ///
    /// # Errors
    /// `VerifyOnlyKey` if no private key is configured.
    pub fn issue(
        &self,
        user: &str,
        password_hash: &[u8],
        revision: u64,
        now: SystemTime,
    ) -> Result<String, RequestError> {
        let expiry = unix_seconds(now + self.options.ttl) as u64;
        let header = json!({"alg": self.options.method, "typ": "JWT"});
        let mark = format!("{:016x}", password_mark(password_hash));
        let claims =
            json!({"exp": expiry, "kvorum_password": mark, "revision": revision, "username": user});
        let message = [header, claims]
            .map(|part| BASE64.encode(part.to_string()))
            .join(".");
        let key = Arc::clone(&self.keys.lock().current);
        let signature = key.sign(message.as_bytes());
        let signature = signature.ok_or(RequestError::VerifyOnlyKey)?;
        Ok(format!("{message}.{}", BASE64.encode(signature)))
    }

    /// Returns the user of a valid JWT.
    pub(crate) fn verify_token(&self, token: &[u8], now: SystemTime) -> Option<CallUser> {
        let seconds = unix_seconds(now);
        let cache = self.verified.read().unwrap_or_else(PoisonError::into_inner);
        if let Some((user, _)) = cache.get(token).filter(|(_, until)| seconds < *until) {
            return Some(user.clone());
        }
        drop(cache);
        let claims = self.verify_signature_and_decode_claims(str::from_utf8(token).ok()?, now)?;
        let expiry = claims.exp.unwrap_or(f64::INFINITY);
        if !(claims.nbf.unwrap_or(0.0)..expiry).contains(&seconds) {
            return None;
        }
        let password = (claims.kvorum_password).and_then(|it| u64::from_str_radix(&it, 16).ok());
        let user = CallUser::logged_in(claims.username.into(), claims.revision as u64, password);
        let mut cache = self
            .verified
            .write()
            .unwrap_or_else(PoisonError::into_inner);
        if cache.len() >= CACHED_TOKENS_MAX {
            cache.clear();
        }
        cache.insert(
            token.to_vec(),
            (user.clone(), expiry.min(seconds + CACHE_SECONDS)),
        );
        Some(user)
    }

    /// Switches to the JWT keys in the files if they have changed and can be used.
    pub(crate) fn reload_keys(&self, now: SystemTime) {
        let mut keys = self.keys.lock();
        let files = JwtKeyFileContents::read(&self.options);
        if files == keys.files {
            return;
        }
        keys.files = files.clone();
        match files.and_then(|files| JwtKey::parse(&self.options.method, &files)) {
            Ok(key) => {
                let old = std::mem::replace(&mut keys.current, Arc::new(key));
                keys.retired
                    .push((old, unix_seconds(now + self.options.ttl)));
                info!("reloaded the JWT keys because their files changed");
            }
            Err(error) => warn!(%error, "cannot load changed JWT keys, keeping the previous ones"),
        }
    }

    fn verify_signature_and_decode_claims(&self, token: &str, now: SystemTime) -> Option<Claims> {
        let (message, signature) = token.rsplit_once('.')?;
        let (header, claims) = message.split_once('.')?;
        if decode_base64_json::<JwtHeader>(header)?.alg != self.options.method {
            return None;
        }
        let signature = BASE64.decode(signature).ok()?;
        let is_signed = || {
            let keys = self.verifying_keys(now);
            keys.iter()
                .any(|key| key.verify(message.as_bytes(), &signature))
        };
        if !is_signed() {
            // Another member may have noticed new JWT key files first.
            self.reload_keys(now);
            if !is_signed() {
                return None;
            }
        }
        decode_base64_json(claims)
    }

    fn verifying_keys(&self, now: SystemTime) -> Vec<Arc<JwtKey>> {
        let mut keys = self.keys.lock();
        keys.retired.retain(|(_, until)| unix_seconds(now) < *until);
        let retired = keys.retired.iter().map(|(key, _)| key);
        [&keys.current]
            .into_iter()
            .chain(retired)
            .cloned()
            .collect()
    }
}

fn decode_base64_json<T: DeserializeOwned>(part: &str) -> Option<T> {
    serde_json::from_slice(&BASE64.decode(part).ok()?).ok()
}

fn unix_seconds(time: SystemTime) -> f64 {
    time.duration_since(UNIX_EPOCH)
        .unwrap_or_default()
        .as_secs_f64()
}
