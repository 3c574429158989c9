//! Simple tokens: 16 random letters, a dot, and the index of the log entry before the login.
//!
//! Every member learns of a token from the login's log entry and keeps it in memory. A token expires on a member when it
//! has not been used there for the TTL.
//!
//! Source: etcd v3.7.1 `server/auth/simple_token.go`.

use std::collections::HashMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, PoisonError, RwLock};
use std::time::{Duration, Instant};

use kvorum_member::auth::TokenChange;
use kvorum_proto::ids::LogIndex;

use crate::random;

const SECRET_LETTERS: usize = 16;

/// At this many simple auth tokens, the half that was used least recently is dropped. Those clients log in
/// again.
const TOKENS_MAX: usize = 1 << 20;

/// The simple tokens that this member knows.
pub struct SimpleTokens {
    /// Token timestamps are milliseconds since this instant.
    epoch: Instant,
    ttl_millis: u64,
    tokens_max: usize,
    table: RwLock<SimpleTokenTable>,
}

#[derive(Default)]
struct SimpleTokenTable {
    by_secret: HashMap<Box<[u8]>, SimpleTokenEntry>,
    /// Expired tokens are removed when the table has grown to this size.
    sweep_at: usize,
}

struct SimpleTokenEntry {
    user: Arc<str>,
    index: LogIndex,
    last_used: AtomicU64,
}

impl SimpleTokens {
    pub(crate) fn new(ttl: Duration) -> Self {
        Self {
            epoch: Instant::now(),
            ttl_millis: u64::try_from(ttl.as_millis()).unwrap_or(u64::MAX),
            tokens_max: TOKENS_MAX,
            table: RwLock::default(),
        }
    }

    /// Returns the random part of a new token.
    #[must_use]
    pub fn new_secret() -> String {
        let bytes = std::iter::repeat_with(random::bytes::<128>).flatten();
        let letters = bytes.filter(u8::is_ascii_alphabetic).map(char::from);
        letters.take(SECRET_LETTERS).collect()
    }

    /// Returns the simple token for a secret that the log entry at `index` has registered.
    #[must_use]
    pub fn format(secret: &str, index: LogIndex) -> String {
        format!("{secret}.{}", index.0 - 1)
    }

    pub(crate) fn apply(&self, change: &TokenChange, now: Instant) {
        let now = self.millis_since_creation(now);
        let mut table = self.table.write().unwrap_or_else(PoisonError::into_inner);
        match change {
            TokenChange::Issue {
                secret,
                index,
                user,
            } => {
                if table.by_secret.len() >= table.sweep_at {
                    self.evict_expired_and_excess_tokens(&mut table, now);
                }
                let token = SimpleTokenEntry {
                    user: user.as_str().into(),
                    index: *index,
                    last_used: AtomicU64::new(now),
                };
                table.by_secret.insert(secret.0.as_bytes().into(), token);
            }
            TokenChange::RevokeUser(user) => table.by_secret.retain(|_, it| *it.user != **user),
            TokenChange::RevokeAll => *table = SimpleTokenTable::default(),
        }
    }

    /// Returns the user of a valid token and extends the token's life.
    pub(crate) fn validate_and_refresh(&self, token: &[u8], now: Instant) -> Option<Arc<str>> {
        let (secret, suffix) = split_secret_and_index(token)?;
        let now = self.millis_since_creation(now);
        let table = self.table.read().unwrap_or_else(PoisonError::into_inner);
        let token = table.by_secret.get(secret)?;
        let last_used = token.last_used.load(Ordering::Relaxed);
        // Older releases of etcd end the token with the index of the login's own log entry.
        let suffix_matches = token.index.0.checked_sub(suffix.0)? <= 1;
        if !suffix_matches || now.saturating_sub(last_used) > self.ttl_millis {
            return None;
        }
        if now > last_used {
            token.last_used.store(now, Ordering::Relaxed);
        }
        Some(Arc::clone(&token.user))
    }

    fn evict_expired_and_excess_tokens(&self, table: &mut SimpleTokenTable, now: u64) {
        let tokens = &mut table.by_secret;
        let recency =
            |token: &SimpleTokenEntry| (token.last_used.load(Ordering::Relaxed), token.index);
        tokens.retain(|_, token| now.saturating_sub(recency(token).0) <= self.ttl_millis);
        let excess = tokens.len().saturating_sub(self.tokens_max / 2);
        if excess > 0 {
            let mut order: Vec<_> = tokens.values().map(recency).collect();
            let oldest_kept = *order.select_nth_unstable(excess).1;
            tokens.retain(|_, token| recency(token) >= oldest_kept);
        }
        table.sweep_at = 2 * tokens.len();
    }

    fn millis_since_creation(&self, now: Instant) -> u64 {
        now.saturating_duration_since(self.epoch).as_millis() as u64
    }
}

/// Splits a token into its secret and its log index.
pub(crate) fn split_secret_and_index(token: &[u8]) -> Option<(&[u8], LogIndex)> {
    let dot = token.iter().rposition(|byte| *byte == b'.')?;
    let index = str::from_utf8(&token[dot + 1..]).ok()?.parse().ok()?;
    Some((&token[..dot], LogIndex(index)))
}

#[cfg(test)]
mod tests {
    use kvorum_member::auth::TokenSecret;

    use super::*;

    fn issue_token_at(tokens: &SimpleTokens, second: u64) -> String {
        let (secret, index) = (SimpleTokens::new_secret(), LogIndex(second + 5));
        let token = SimpleTokens::format(&secret, index);
        let (secret, user) = (TokenSecret(secret), "ann".to_owned());
        let change = TokenChange::Issue {
            secret,
            index,
            user,
        };
        assert!(!format!("{change:?}").contains(&token[..SECRET_LETTERS]));
        tokens.apply(&change, tokens.epoch + Duration::from_secs(second));
        token
    }

    fn validate_and_refresh_at(tokens: &SimpleTokens, token: &str, second: u64) -> bool {
        let now = tokens.epoch + Duration::from_secs(second);
        tokens.validate_and_refresh(token.as_bytes(), now).is_some()
    }

    #[test]
    fn simple_token_expires_when_unused_for_its_ttl() {
        let tokens = SimpleTokens::new(Duration::from_secs(10));
        let token = issue_token_at(&tokens, 0);
        let valid = [9, 18, 29, 30].map(|second| validate_and_refresh_at(&tokens, &token, second));
        assert_eq!(valid, [true, true, false, false]);
    }

    #[test]
    fn least_recently_used_simple_tokens_are_dropped_at_the_token_limit() {
        let mut tokens = SimpleTokens::new(Duration::from_secs(1000));
        tokens.tokens_max = 8;
        let (busy, idle) = (issue_token_at(&tokens, 0), issue_token_at(&tokens, 1));
        for second in 2..100 {
            issue_token_at(&tokens, second);
            assert!(validate_and_refresh_at(&tokens, &busy, second));
            assert!(tokens.table.read().unwrap().by_secret.len() <= 8);
        }
        assert!(!validate_and_refresh_at(&tokens, &idle, 100));
    }
}
