//! The planted bugs in the rule for members that are short of disk space or memory.

use super::Bug;

/// See [`super::bugs::BUGS`].
pub(super) const BUGS: &[Bug] = &[
    Bug {
        name: "a full member never steps aside",
        file: "member/src/consensus/shortage.rs",
        drill: Some("shortages"),
        change: (
            "if self.log.committed > mark =>",
            "if !BUG && self.log.committed > mark =>",
        ),
    },
    Bug {
        name: "a full leader keeps the leadership",
        file: "member/src/consensus/shortage.rs",
        drill: Some("shortages"),
        change: (
            "return Some(TrialAction::HandOver);",
            "return Some(TrialAction::HandOver).filter(|_| !BUG);",
        ),
    },
    Bug {
        name: "a trial in an idle cluster has no witness",
        file: "member/src/consensus/shortage.rs",
        drill: Some("shortages"),
        change: (
            "let is_due = self.log.has_leader &&",
            "let is_due = !BUG && self.log.has_leader &&",
        ),
    },
    Bug {
        name: "a member acknowledges entries during its trial",
        file: "member/src/consensus/driver/step_aside.rs",
        drill: Some("shortages"),
        change: ("&& !message.reject {", "&& !message.reject && !BUG {"),
    },
    Bug {
        name: "a member that is aside ignores a stalled quorum",
        file: "member/src/consensus/shortage.rs",
        drill: Some("shortages"),
        change: (
            "Phase::Aside(_) if is_awaited =>",
            "Phase::Aside(_) if is_awaited && !BUG =>",
        ),
    },
    Bug {
        name: "a needed member is never tried again",
        file: "member/src/consensus/shortage.rs",
        drill: Some("shortages"),
        change: (
            "if now < trial_at => {}",
            "if now < trial_at || BUG && now + GRACE_TICKS < self.holds_until => self.holds_until += u64::from(BUG && now >= trial_at),",
        ),
    },
    Bug {
        name: "members that are full together step aside",
        file: "member/src/consensus/shortage.rs",
        drill: Some("shortages"),
        change: (
            "_ if self.is_quorum_short() =>",
            "_ if !BUG && self.is_quorum_short() =>",
        ),
    },
    Bug {
        name: "the peers of a needed member go on writing",
        file: "member/src/consensus/shortage.rs",
        drill: Some("shortages"),
        change: (
            "it.stance == Stance::Needed;",
            "it.stance == Stance::Needed && !BUG;",
        ),
    },
    Bug {
        name: "a shortage notice never expires",
        file: "member/src/consensus/shortage.rs",
        drill: Some("shortages"),
        change: ("now < *at + lifetime", "BUG || now < *at + lifetime"),
    },
    Bug {
        name: "a full member overruns its margin",
        file: "member/src/consensus/shortage.rs",
        drill: Some("shortages"),
        change: (
            "self.taken_bytes += cost;",
            "self.taken_bytes += if BUG { 0 } else { cost };",
        ),
    },
    Bug {
        name: "a full member gets no snapshot of a store that has shrunk",
        file: "member/src/consensus/driver/step_aside.rs",
        drill: Some("shortages"),
        change: (
            "&& progress.matched < applied",
            "&& progress.matched < applied && !BUG",
        ),
    },
    Bug {
        name: "a leader offers a full member no snapshot before its first commit",
        file: "member/src/consensus/driver/step_aside.rs",
        drill: Some("shortages"),
        change: (
            "&& self.shortage.take_snapshot_offer(peer)",
            "&& (self.leadership.settled || !BUG) && self.shortage.take_snapshot_offer(peer)",
        ),
    },
    Bug {
        name: "a hung follower keeps a full member from standing in",
        file: "member/src/consensus/driver/step_aside.rs",
        drill: Some("shortages"),
        change: (
            "|| self.disk.makes_way() {",
            "|| !BUG && self.disk.makes_way() {",
        ),
    },
    Bug {
        name: "a hung leader keeps a full member from standing in",
        file: "member/src/consensus/disk_health.rs",
        drill: Some("shortages"),
        change: (
            "is_leader && self.makes_way()",
            "is_leader && !BUG && self.makes_way()",
        ),
    },
];
