//! Parses `--auth-token`: a token type, then `name=value` options, separated by commas.
//!
//! Source: etcd v3.7.1 `server/auth/store.go` (`NewTokenProvider`), `server/auth/options.go`.

use std::collections::BTreeMap;
use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt as _;
use std::path::PathBuf;
use std::time::Duration;

use kvorum_config::GoDuration;
use tracing::warn;

const JWT_TTL_DEFAULT: Duration = Duration::from_secs(300);

/// Why `--auth-token` cannot be used. Each text begins with etcd's.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum AuthConfigError {
    /// An `--auth-token` option or a JWT key file is wrong, for this reason.
    #[error("auth: invalid auth options: {0}")]
    Invalid(String),
    /// The JWT signing method has no key configured.
    #[error("auth: missing key data")]
    MissingKey,
    /// This JWT key file is empty.
    #[error("auth: missing key data: JWT key file {} is empty; write the key to it", .0.display())]
    EmptyKeyFile(PathBuf),
    /// The public and private JWT keys are not a pair.
    #[error("auth: public and private keys don't match")]
    KeyMismatch,
    /// The JWT signing method is `none`.
    #[error("unsupported signing method: none")]
    Unsigned,
}

pub(crate) enum TokenOptions {
    /// `--auth-token` is empty, so no tokens are issued.
    Disabled,
    Simple,
    Jwt(JwtOptions),
}

pub(crate) struct JwtOptions {
    pub(crate) method: String,
    pub(crate) private_key: Option<PathBuf>,
    pub(crate) public_key: Option<PathBuf>,
    pub(crate) ttl: Duration,
}

pub(crate) fn parse_auth_token_flag(flag: &OsStr) -> Result<TokenOptions, AuthConfigError> {
    let invalid = |reason: String| Err(AuthConfigError::Invalid(reason));
    let parts = flag.as_bytes().split(|byte| *byte == b',');
    let mut parts = parts
        .map(<[u8]>::trim_ascii)
        .filter(|part| !part.is_empty());
    let kind = trimmed_string(parts.next().unwrap_or_default());
    let mut options = BTreeMap::new();
    for part in parts {
        let Some(equals) = part.iter().position(|byte| *byte == b'=') else {
            return invalid(format!(
                "--auth-token option {:?} is not of the form name=value",
                trimmed_string(part)
            ));
        };
        let (name, value) = (
            trimmed_string(&part[..equals]),
            part[equals + 1..].trim_ascii(),
        );
        if options.insert(name.clone(), value).is_some() {
            return invalid(format!("--auth-token option {name:?} is given twice"));
        }
    }
    match kind.as_str() {
        "" => Ok(TokenOptions::Disabled),
        "simple" => Ok(TokenOptions::Simple),
        "jwt" => jwt_options(options).map(TokenOptions::Jwt),
        _ => invalid(format!("unknown token type {kind:?}; use simple or jwt")),
    }
}

fn jwt_options(mut options: BTreeMap<String, &[u8]>) -> Result<JwtOptions, AuthConfigError> {
    let mut take = |name: &str| options.remove(name).filter(|value| !value.is_empty());
    let path = |value: &[u8]| PathBuf::from(OsStr::from_bytes(value));
    let ttl = match take("ttl").map(trimmed_string) {
        None => JWT_TTL_DEFAULT,
        Some(ttl) => GoDuration::parse(&ttl)
            .map(GoDuration::to_duration)
            .ok_or_else(|| {
                AuthConfigError::Invalid(format!("JWT ttl {ttl:?} is not a duration such as 5m"))
            })?,
    };
    let parsed = JwtOptions {
        method: trimmed_string(take("sign-method").unwrap_or_default()),
        private_key: take("priv-key").map(path),
        public_key: take("pub-key").map(path),
        ttl,
    };
    if !options.is_empty() {
        warn!(keys = ?options.keys(), "unknown JWT options");
    }
    Ok(parsed)
}

fn trimmed_string(bytes: &[u8]) -> String {
    String::from_utf8_lossy(bytes.trim_ascii()).into_owned()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn auth_token_flag_tolerates_spaces_commas_and_unusual_paths() {
        let flag = OsStr::from_bytes(b"jwt, sign-method = RS256,,priv-key=/a=b/\xe9, ttl=90s,\r");
        let Ok(TokenOptions::Jwt(options)) = parse_auth_token_flag(flag) else {
            panic!("not parsed as JWT options");
        };
        assert_eq!((&*options.method, options.ttl.as_secs()), ("RS256", 90));
        assert_eq!(
            options.private_key.unwrap().as_os_str().as_bytes(),
            b"/a=b/\xe9"
        );
    }
}
