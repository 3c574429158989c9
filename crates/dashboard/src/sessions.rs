//! Logins of browsers.
//!
//! etcd's tokens cannot be revoked one by one, and they allow writes on every member. So the member keeps the token, and
//! the browser gets the name of a session, which works only for this member's dashboard and ends with the logout.

use std::collections::VecDeque;

use kvorum_auth::SimpleTokens;
use kvorum_threads::Mutex;

/// A further login ends the session that has been unused for the longest time.
const SESSIONS_MAX: usize = 1024;

/// The open sessions, the most recently used first. Each is valid for as long as its token is.
#[derive(Default)]
pub(crate) struct Sessions(Mutex<VecDeque<Session>>);

struct Session {
    name: String,
    token: String,
}

impl Sessions {
    /// Returns the secret name of a new session.
    pub(crate) fn open(&self, token: String) -> String {
        let name = SimpleTokens::new_secret();
        let mut sessions = self.0.lock();
        sessions.truncate(SESSIONS_MAX - 1);
        sessions.push_front(Session {
            name: name.clone(),
            token,
        });
        name
    }

    /// The token of a session; `None` if there is no such session.
    pub(crate) fn token(&self, name: &str) -> Option<String> {
        let mut sessions = self.0.lock();
        let at = sessions.iter().position(|it| it.has_name(name))?;
        let session = sessions.remove(at)?;
        let token = session.token.clone();
        sessions.push_front(session);
        Some(token)
    }

    pub(crate) fn close(&self, name: &str) {
        self.0.lock().retain(|it| !it.has_name(name));
    }
}

impl Session {
    /// Takes the same time however many letters of a guess are right.
    fn has_name(&self, name: &str) -> bool {
        let pairs = self.name.bytes().zip(name.bytes());
        self.name.len() == name.len() && pairs.fold(0, |bits, (a, b)| bits | (a ^ b)) == 0
    }
}

#[cfg(test)]
mod tests {
    use super::{SESSIONS_MAX, Sessions};

    #[test]
    fn least_recently_used_session_ends_at_the_limit() {
        let sessions = Sessions::default();
        let [busy, idle] = ["busy", "idle"].map(|it| sessions.open(it.to_owned()));
        for _ in 1..SESSIONS_MAX {
            assert_eq!(sessions.token(&busy).as_deref(), Some("busy"));
            sessions.open(String::new());
        }
        assert_eq!(sessions.token(&idle), None);
        assert_eq!(sessions.token(&busy[1..]), None);
    }
}
