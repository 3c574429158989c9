//! Planted bugs in what the driver adds to raft-rs.

use super::Bug;

/// `BUG` expands to an expression that is true when the bug is enabled.
pub(super) const BUGS: &[Bug] = &[
    Bug {
        name: "entries are merged into an empty append that they do not follow",
        file: "member/src/consensus/append_merging.rs",
        drill: None,
        change: (
            "&& is_continued_by(previous, next)",
            "&& (BUG && previous.entries.is_empty() || is_continued_by(previous, next))",
        ),
    },
    Bug {
        name: "entries are merged into an empty append that they do not follow",
        file: "member/src/consensus/driver.rs",
        drill: None,
        change: (
            "assert_eq!(error, None,",
            "assert_eq!(error.filter(|_| !BUG), None,",
        ),
    },
    Bug {
        name: "a membership change is applied before its commit is saved",
        file: "member/src/consensus/driver/committed_changes.rs",
        drill: Some("membership"),
        change: (
            "unsaved.or(removal)",
            "unsaved.filter(|_| !BUG).or(removal)",
        ),
    },
    Bug {
        name: "a membership change is announced before its commit is saved",
        file: "member/src/consensus/driver/committed_changes.rs",
        drill: Some("membership"),
        change: (
            "&& let ConsensusOutput::Send(message)",
            "&& !BUG && let ConsensusOutput::Send(message)",
        ),
    },
];
