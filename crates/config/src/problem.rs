//! Problems with a member's setup. A start fails with one of them; `--kvorum-check` reports them all.

/// A reason why a member would not start or work, and what to do about it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Problem {
    /// What is wrong. The text matches etcd's where it has one.
    pub description: String,
    /// What the operator can do.
    pub remedy: String,
}

impl Problem {
    /// Pairs a description with its remedy.
    pub fn new(description: impl Into<String>, remedy: impl Into<String>) -> Self {
        Self {
            description: description.into(),
            remedy: remedy.into(),
        }
    }
}
