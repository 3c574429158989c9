//! The planted bugs in the rules for a member that applies nothing, and for two faults at once.

use super::Bug;

/// See [`super::bugs::BUGS`].
pub(super) const BUGS: &[Bug] = &[
    Bug {
        name: "a hung data disk goes unnoticed",
        file: "member/src/core.rs",
        drill: Some("pairs"),
        change: ("= !has_stepped &&", "= !BUG && !has_stepped &&"),
    },
    Bug {
        name: "a leader that applies nothing keeps the leadership",
        file: "member/src/consensus/disk_health.rs",
        drill: Some("pairs"),
        change: (
            "if is_leader && is_only_blocked",
            "if !BUG && is_leader && is_only_blocked",
        ),
    },
    Bug {
        name: "a member that applies nothing stores no entries",
        file: "member/src/consensus/driver/step_aside.rs",
        drill: Some("pairs"),
        change: (
            "self.disk.wal_condition() == Disk::Bypassed",
            "self.disk.wal_condition() == Disk::Bypassed || BUG && self.disk.is_apply_stalled()",
        ),
    },
    Bug {
        name: "all members step aside when none can apply",
        file: "member/src/consensus/disk_health.rs",
        drill: Some("pairs"),
        change: (
            "true if self.is_leader_sound &&",
            "true if (BUG || self.is_leader_sound) &&",
        ),
    },
    Bug {
        name: "a sick learner is promoted",
        file: "member/src/reconfiguration/promotion.rs",
        drill: Some("pairs"),
        change: ("if is_sick ||", "if is_sick && !BUG ||"),
    },
];
