//! The planted bugs that make the default comparison of hashes misjudge a member.

use super::Bug;

/// See [`super::bugs::BUGS`].
pub(super) const BUGS: &[Bug] = &[
    Bug {
        name: "a hash vote needs no majority",
        file: "member/src/divergence/hash_vote.rs",
        drill: None,
        change: (
            "VoteResult::Split | VoteResult::TooFew =>",
            "VoteResult::Split if BUG => HashVerdict::Outvoted(differing), VoteResult::Split | VoteResult::TooFew =>",
        ),
    },
    Bug {
        name: "a hash vote ignores the compact revision",
        file: "member/src/divergence/hash_vote.rs",
        drill: None,
        change: (
            "if (theirs.compact_revision, theirs.revision) !=",
            "if (if BUG { ours.compact_revision } else { theirs.compact_revision }, theirs.revision) !=",
        ),
    },
];
