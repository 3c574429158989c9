//! The user behind a call.

use std::sync::Arc;

use kvorum_member::auth::{AuthStore, Principal};

/// An owned [`Principal`]. The default is the anonymous caller.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct CallUser(Option<(Arc<str>, u64)>);

impl CallUser {
    pub(crate) fn new(name: Arc<str>, revision: u64) -> Self {
        Self(Some((name, revision)))
    }

    /// The user for requests that the server itself makes.
    #[must_use]
    pub fn server() -> Self {
        Self::new(Principal::SERVER.name.into(), Principal::SERVER.revision)
    }

    /// Whether the caller has shown no credentials.
    #[must_use]
    pub fn is_anonymous(&self) -> bool {
        self.0.is_none()
    }

    /// The user as permission checks and log entries name it.
    #[must_use]
    pub fn principal(&self) -> Principal<'_> {
        match &self.0 {
            Some((name, revision)) => Principal {
                name,
                revision: *revision,
            },
            None => Principal::ANONYMOUS,
        }
    }

    /// Keeps the identity valid through later changes to users, for work that outlasts its request. An identity that
    /// is already outdated in `store` stays outdated.
    #[must_use]
    pub fn exempt_from_future_revision_checks(mut self, store: &AuthStore) -> Self {
        if let Some((name, revision)) = &mut self.0
            && *revision >= store.status().revision
        {
            *revision = Principal::valid_at_any_revision(name).revision;
        }
        self
    }
}
