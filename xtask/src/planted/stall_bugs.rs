//! The planted bugs in the rules that spare a request the wait for a disk or a peer.

use super::Bug;

/// See [`super::bugs::BUGS`].
pub(super) const BUGS: &[Bug] = &[
    Bug {
        name: "apply waits for the member's own disk",
        file: "member/src/consensus/driver/delivery.rs",
        drill: Some("liveness"),
        change: ("|| !self.is_founded()", "|| BUG || !self.is_founded()"),
    },
    Bug {
        name: "apply runs ahead of the disk without bound",
        file: "member/src/consensus/driver/delivery.rs",
        drill: Some("stalls"),
        change: (
            ".take_while(is_within_bound)",
            ".take_while(|it| BUG || is_within_bound(it))",
        ),
    },
    Bug {
        name: "a founder applies ahead of its first request",
        file: "member/src/consensus/driver/delivery.rs",
        drill: Some("stalls"),
        change: (
            "self.first_start.is_none() &&",
            "BUG || self.first_start.is_none() &&",
        ),
    },
    Bug {
        name: "a leader counts the copy that its stalled disk lacks",
        file: "member/src/consensus/driver/ready.rs",
        drill: Some("stalls"),
        change: (
            "let batch = ready.number();",
            "let batch = ready.number(); if BUG && self.is_leader() { let (id, last) = (self.config.member.0, self.node.raft.raft_log.last_index()); if let Some(own) = self.node.raft.mut_prs().get_mut(id) { own.maybe_update(last); } }",
        ),
    },
    Bug {
        name: "a manifest does not wait for the WAL",
        file: "member/src/checkpoint/machine.rs",
        drill: Some("stalls"),
        change: ("let has_entry = ", "let has_entry = BUG || "),
    },
    Bug {
        name: "entries leave the memory before the WAL has them",
        file: "member/src/consensus/memory.rs",
        drill: Some("stalls"),
        change: (
            "index.min(self.handed_over)",
            "index.min(if BUG { self.applied } else { self.handed_over })",
        ),
    },
    Bug {
        name: "any follower confirms a leader",
        file: "member/src/consensus/driver/peer_reads.rs",
        drill: Some("liveness"),
        change: (
            "self.is_quorum([self.config.member.0, follower.member.0])",
            "(BUG || self.is_quorum([self.config.member.0, follower.member.0]))",
        ),
    },
    Bug {
        name: "a forwarded keep-alive passes its lease's revoke",
        file: "member/src/core/steps.rs",
        drill: Some("liveness"),
        change: ("!revoked.contains(&id)", "BUG || !revoked.contains(&id)"),
    },
    Bug {
        name: "an overlapping round confirms later reads",
        file: "member/src/consensus/reads.rs",
        drill: Some("links"),
        change: (
            "self.take_oldest(round.read_count)",
            "self.take_oldest(if BUG { self.rounds[self.rounds.len() - 1].read_count } else { round.read_count })",
        ),
    },
];
