//! The form of every error in this crate.

use std::fmt;

/// Why something failed, and what the operator can do about it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Problem {
    /// What is wrong. Begins with Go's words where Go has some, because people search for them.
    pub cause: String,
    /// What to do; empty if there is no advice.
    pub remedy: String,
}

impl Problem {
    /// Pairs a cause with its remedy.
    pub fn new(cause: impl Into<String>, remedy: impl Into<String>) -> Self {
        Self {
            cause: cause.into(),
            remedy: remedy.into(),
        }
    }

    /// Puts `context` in front of the cause.
    #[must_use]
    pub fn within(self, context: impl fmt::Display) -> Self {
        Self::new(format!("{context}: {}", self.cause), self.remedy)
    }
}

impl fmt::Display for Problem {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str(&self.cause)?;
        if self.remedy.is_empty() {
            return Ok(());
        }
        write!(formatter, "; {}", self.remedy)
    }
}

impl std::error::Error for Problem {}
