//! The user behind a call.

use std::sync::Arc;

use aws_lc_rs::digest;
use kvorum_member::auth::{AuthStore, Principal};

/// An owned [`Principal`]. The default is the anonymous caller.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct CallUser {
    /// The name, and the auth revision at which it was identified.
    identity: Option<(Arc<str>, u64)>,
    /// `None` unless a token has identified the user: a certificate does not depend on a password.
    login: Option<Login>,
}

/// The login that a token stands for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Login {
    /// An auth revision at which the password was in force. An older store cannot judge it.
    revision: u64,
    /// The [`password_mark`], if it is known.
    password: Option<u64>,
}

/// Tells apart the passwords that a user has had. It reveals nothing about them, because it covers the hash's salt.
pub(crate) fn password_mark(hash: &[u8]) -> u64 {
    let digest = digest::digest(&digest::SHA256, hash);
    let first = digest.as_ref().first_chunk();
    u64::from_be_bytes(*first.expect("SHA-256 has 32 bytes"))
}

impl CallUser {
    pub(crate) fn new(name: Arc<str>, revision: u64) -> Self {
        Self {
            identity: Some((name, revision)),
            login: None,
        }
    }

    /// The user of a token. `password` is the mark of its password, if the token has one.
    pub(crate) fn logged_in(name: Arc<str>, revision: u64, password: Option<u64>) -> Self {
        Self {
            login: Some(Login { revision, password }),
            ..Self::new(name, revision)
        }
    }

    /// Whether the password with which the user has logged in is no longer in force in `store`, because it has been
    /// changed or the user has been deleted.
    #[must_use]
    pub fn has_outlived_password(&self, store: &AuthStore) -> bool {
        self.login.is_some_and(|login| {
            login.revision < store.status().revision
                && login.password.is_some()
                && login.password != self.current_password(store)
        })
    }

    fn current_password(&self, store: &AuthStore) -> Option<u64> {
        let user = store.user(self.principal().name)?;
        Some(password_mark(&user.password_hash))
    }

    /// The user for requests that the server itself makes.
    #[must_use]
    pub fn server() -> Self {
        Self::new(Principal::SERVER.name.into(), Principal::SERVER.revision)
    }

    /// Whether the caller has shown no credentials.
    #[must_use]
    pub fn is_anonymous(&self) -> bool {
        self.identity.is_none()
    }

    /// The user as permission checks and log entries name it.
    #[must_use]
    pub fn principal(&self) -> Principal<'_> {
        match &self.identity {
            Some((name, revision)) => Principal {
                name,
                revision: *revision,
            },
            None => Principal::ANONYMOUS,
        }
    }

    /// Keeps the identity valid through later changes to users, for work that outlasts its request. An identity that
    /// is already outdated in `store` stays outdated. Such work must end once the user
    /// [has outlived the password](Self::has_outlived_password).
    #[must_use]
    pub fn exempt_from_future_revision_checks(mut self, store: &AuthStore) -> Self {
        if self.login.is_some_and(|login| login.password.is_none()) {
            self.login = Some(Login {
                revision: store.status().revision,
                password: self.current_password(store),
            });
        }
        if let Some((name, revision)) = &mut self.identity
            && *revision >= store.status().revision
        {
            *revision = Principal::valid_at_any_revision(name).revision;
        }
        self
    }
}
