//! Identifies callers. This is the member-local half of authentication.
//!
//! [`PasswordHasher`] checks a login. [`Authenticator`] turns the token or certificate of a later call into a [`CallUser`].
//! What that user may do is replicated state and decided by [`kvorum_member::auth`].
//!
//! No type in this crate that holds a password, key or token implements `Debug`.

mod authenticator;
mod jwt;
mod options;
mod passwords;
mod random;
mod simple;
mod user;

pub use authenticator::{Authenticator, CallCredentials, TokenProvider};
pub use jwt::JwtIssuerAndVerifier;
pub use jwt::fuzzing::fuzz_jwt;
pub use options::AuthConfigError;
pub use passwords::PasswordHasher;
pub use simple::SimpleTokens;
pub use user::CallUser;
