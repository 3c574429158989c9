//! Positions in the history of the store.

use std::fmt;

use kvorum_storage::segment::ChangeRevision;

/// The store revision before the first write.
pub const REVISION_FIRST: i64 = 1;

/// The compacted revision while nothing has been compacted. It is -1 so that a compaction at 0 is
/// accepted once.
pub const NEVER_COMPACTED: i64 = -1;

/// Identifies a change by its store revision and its position within the request.
///
/// Ordered by `main`, then `sub`. History, watch events and hashes all use this order.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Revision {
    /// Store revision; the first change has 2, 0 stands for none.
    pub main: i64,
    /// Index of the change within its request.
    pub sub: i64,
}

impl Revision {
    /// The position right after this one.
    pub(crate) fn next_sub(self) -> Self {
        Self {
            sub: self.sub + 1,
            ..self
        }
    }

    /// The position right before this one. It is above all changes of earlier revisions.
    pub(crate) fn previous_sub(self) -> Self {
        Self {
            sub: self.sub - 1,
            ..self
        }
    }

    /// The first sub revision of `main`.
    pub const fn start_of(main: i64) -> Self {
        Revision { main, sub: 0 }
    }

    /// An upper bound for all sub revisions of `main`.
    pub const fn end_of(main: i64) -> Self {
        Revision {
            main,
            sub: i64::MAX,
        }
    }
}

impl From<ChangeRevision> for Revision {
    fn from(revision: ChangeRevision) -> Self {
        Revision {
            main: revision.main,
            sub: revision.sub,
        }
    }
}

impl From<Revision> for ChangeRevision {
    fn from(revision: Revision) -> Self {
        ChangeRevision {
            main: revision.main,
            sub: revision.sub,
        }
    }
}

impl fmt::Display for Revision {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}.{}", self.main, self.sub)
    }
}
