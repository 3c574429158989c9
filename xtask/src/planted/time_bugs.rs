//! The planted bugs that make a member vouch for a wrong time.

use super::Bug;

/// See [`super::bugs::BUGS`].
pub(super) const BUGS: &[Bug] = &[
    Bug {
        name: "a time is that of the apply",
        file: "member/src/times.rs",
        drill: None,
        change: (
            "earliest: self.floor.second,",
            "earliest: if BUG { self.second } else { self.floor.second },",
        ),
    },
    Bug {
        name: "a time ignores unapplied entries",
        file: "member/src/times.rs",
        drill: None,
        change: ("|_| has_all_old", "|_| BUG || has_all_old"),
    },
    Bug {
        name: "a time rests on a probe for later entries",
        file: "member/src/times.rs",
        drill: None,
        change: (
            "it.index <= self.applied",
            "BUG || it.index <= self.applied",
        ),
    },
];
