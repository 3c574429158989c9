//! The planted bugs in leader priorities.

use super::Bug;

/// See [`super::bugs::BUGS`].
pub(super) const BUGS: &[Bug] = &[
    Bug {
        name: "a priority is never announced",
        file: "member/src/consensus/driver/priority.rs",
        drill: Some("mistakes"),
        change: ("if !has_news ||", "if BUG || !has_news ||"),
    },
    Bug {
        name: "a priority outlasts a crash loop",
        file: "member/src/consensus/leader_priority.rs",
        drill: Some("mistakes"),
        change: (
            "(strikes.count + 1, self.round)",
            "(strikes.count + usize::from(!BUG), self.round)",
        ),
    },
    Bug {
        name: "a priority needs no link to the other followers",
        file: "member/src/consensus/leader_priority.rs",
        drill: Some("priorities"),
        change: (
            ".chain(self.active_followers())",
            ".chain(self.active_followers().into_iter().filter(|_| !BUG))",
        ),
    },
    Bug {
        name: "a priority trusts old link probes",
        file: "member/src/consensus/leader_priority.rs",
        drill: Some("priorities"),
        change: (
            "std::mem::take(&mut follower.reached)",
            "if BUG { follower.reached.clone() } else { std::mem::take(&mut follower.reached) }",
        ),
    },
    Bug {
        name: "a priority does not wait for leases",
        file: "member/src/consensus/leader_priority.rs",
        drill: Some("priorities"),
        change: (
            "AWAITED_TTL * factor",
            "AWAITED_TTL * factor * u32::from(!BUG)",
        ),
    },
];
