//! How log entries affect the simple tokens that each member keeps in memory.

use std::fmt;

use kvorum_proto::ids::LogIndex;

/// A change to the table of simple tokens.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum TokenChange {
    /// Issues an auth token to a user who has logged in.
    Issue {
        /// The random part of the token.
        secret: TokenSecret,
        /// The log index of the login request.
        index: LogIndex,
        /// The name of the user.
        user: String,
    },
    /// Revokes the tokens of a user who was deleted or has a new password.
    RevokeUser(String),
    /// Revokes all tokens, because authentication was disabled or a snapshot has skipped changes to users.
    RevokeAll,
}

/// The random part of a simple token. Hidden in debug output.
#[derive(Clone, PartialEq, Eq)]
pub struct TokenSecret(pub String);

impl fmt::Debug for TokenSecret {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str("<token>")
    }
}
