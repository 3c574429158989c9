//! Newtypes that keep IDs, indexes and terms from being mixed up.

use std::fmt;
use std::time::Duration;

macro_rules! number {
    ($(#[$doc:meta])* $name:ident($inner:ty), $format:literal) => {
        $(#[$doc])*
        #[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
        pub struct $name(pub $inner);

        impl fmt::Display for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                write!(f, $format, self.0)
            }
        }
    };
}

number!(
    /// A member ID; 0 means none. Shown as lower-case hex without leading zeros.
    MemberId(u64),
    "{:x}"
);
number!(
    /// A cluster ID. Shown as lower-case hex without leading zeros.
    ClusterId(u64),
    "{:x}"
);
number!(
    /// A lease ID; 0 means none. Clients may choose negative numbers. Shown as lower-case hex.
    LeaseId(i64),
    "{:x}"
);
number!(
    /// A position in the Raft log. The first entry has index 1.
    LogIndex(u64),
    "{}"
);
number!(
    /// A raft term; 0 before the first election.
    Term(u64),
    "{}"
);
number!(
    /// The ID of a request proposed by a member; 0 means that nobody waits for the response.
    RequestId(u64),
    "{:x}"
);

/// A monotonic timestamp, relative to the start of the process or simulation. State machines receive it as an
/// input instead of reading a clock.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Moment(pub Duration);

impl Moment {
    /// The time elapsed since `earlier`, or zero if that is later.
    pub fn since(self, earlier: Self) -> Duration {
        self.0.saturating_sub(earlier.0)
    }
}

impl std::ops::Add<Duration> for Moment {
    type Output = Self;

    /// Adds a duration to a timestamp. Saturates, so an overflowing deadline never fires.
    fn add(self, span: Duration) -> Self {
        Self(self.0.saturating_add(span))
    }
}
