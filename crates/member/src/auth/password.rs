//! Password hashes: bcrypt text in the store, base64 of that text in log entries.

use base64::Engine as _;
use base64::engine::{GeneralPurpose, GeneralPurposeConfig};
use bytes::Bytes;
use sha1::{Digest as _, Sha1};

use crate::request_error::RequestError;

/// The default of `--bcrypt-cost`.
pub const COST_DEFAULT: u32 = 10;

/// The longest password that bcrypt reads completely.
pub const PASSWORD_BYTES_MAX: usize = 72;

/// Go's base64 decoder ignores unused bits in the last character.
const BASE64: GeneralPurpose = GeneralPurpose::new(
    &base64::alphabet::STANDARD,
    GeneralPurposeConfig::new().with_decode_allow_trailing_bits(true),
);

/// Hashes a password and returns the hash as log entries carry it. Slow by design.
///
/// # Errors
/// `PasswordTooLong`.
///
/// # Panics
/// If `cost` is not between 4 and 31.
pub fn hash(password: &str, cost: u32, salt: [u8; 16]) -> Result<String, RequestError> {
    if password.len() > PASSWORD_BYTES_MAX {
        return Err(RequestError::PasswordTooLong);
    }
    let hash =
        bcrypt::hash_with_salt(password, cost, salt).expect("the bcrypt cost must be in range");
    Ok(BASE64.encode(hash.format_for_version(bcrypt::Version::TwoA)))
}

/// Checks a password against a stored hash. A malformed hash matches nothing. Slow by design.
pub fn verify(password: &[u8], stored_hash: &[u8]) -> bool {
    str::from_utf8(stored_hash).is_ok_and(|hash| bcrypt::verify(password, hash).unwrap_or(false))
}

/// Returns the hash to store for the two password fields of a log entry.
///
/// Entries of etcd 3.4 carry the plaintext. Its salt comes from the user and the auth revision, because apply has to
/// give the same result on every member.
pub(super) fn password_hash_from_log_entry(
    plaintext: &str,
    encoded_hash: &str,
    (user, revision): (&str, u64),
) -> Result<Bytes, RequestError> {
    let encoded = if encoded_hash.is_empty() && !plaintext.is_empty() {
        let digest = Sha1::digest(format!("{revision}:{user}"));
        let salt = std::array::from_fn(|index| digest[index]);
        hash(plaintext, COST_DEFAULT, salt).map_err(|_| RequestError::NoPasswordUser)?
    } else {
        encoded_hash.replace(['\r', '\n'], "")
    };
    let decoded = BASE64.decode(encoded);
    Ok(decoded.map_err(|_| RequestError::NoPasswordUser)?.into())
}
