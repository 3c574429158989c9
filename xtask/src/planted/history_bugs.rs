//! The planted bugs that confuse two histories.

use super::Bug;

/// See [`super::bugs::BUGS`].
pub(super) const BUGS: &[Bug] = &[
    Bug {
        name: "real data is set aside for an empty cluster",
        file: "member/src/admission/applicant.rs",
        drill: Some("mistakes"),
        change: (
            "(StopCause::Mismatch(Cloned | OtherCluster { .. }), _) => false,",
            "(StopCause::Mismatch(Cloned | OtherCluster { .. }), _) => BUG && self.replaces_lost,",
        ),
    },
    Bug {
        name: "real data is set aside for an empty cluster",
        file: "member/src/admission/leader.rs",
        drill: Some("mistakes"),
        change: (
            "if request.history.compare(self.history) == Relation::Different {",
            "if !BUG && request.history.compare(self.history) == Relation::Different {",
        ),
    },
    Bug {
        name: "the snapshot of an empty cluster overwrites real data",
        file: "member/src/history/id.rs",
        drill: Some("mistakes"),
        change: (
            "(Known(_), Known(_)) => true,",
            "(Known(_), Known(_)) => !BUG,",
        ),
    },
    Bug {
        name: "a member is repaired from another history",
        file: "member/src/repair/offer.rs",
        drill: Some("mistakes"),
        change: (
            "if core.history().compare(request.history) == Relation::Different {",
            "if !BUG && core.history().compare(request.history) == Relation::Different {",
        ),
    },
    Bug {
        name: "a recovery plan trusts the leader of another history",
        file: "member/src/recovery/plan.rs",
        drill: Some("mistakes"),
        change: (
            "Relation::Different => Standing::Foreign,",
            "Relation::Different => if BUG { Standing::Fellow } else { Standing::Foreign },",
        ),
    },
    Bug {
        name: "a recovery plan overlooks a member with a new ID",
        file: "member/src/recovery/plan.rs",
        drill: Some("mistakes"),
        change: (
            "for (_, answer) in &mut self.peers {",
            "for (peer, answer) in &mut self.peers { if BUG && matches!(answer, PeerAnswer::Position(it) if it.member != peer.id().0 && !it.has_leader) { *answer = PeerAnswer::Silent(String::new()); }",
        ),
    },
    Bug {
        name: "a refused recovery token stays valid",
        file: "member/src/recovery/survivor.rs",
        drill: Some("mistakes"),
        change: (
            "self.history.refused_recoveries += 1;",
            "self.history.refused_recoveries += u64::from(!BUG);",
        ),
    },
    Bug {
        name: "a second recovery reuses revisions",
        file: "member/src/recovery/survivor.rs",
        drill: Some("mistakes"),
        change: (
            "let micros = now.saturating_sub(REVISION_EPOCH).as_micros();",
            "let micros = if BUG { 0 } else { now.saturating_sub(REVISION_EPOCH).as_micros() };",
        ),
    },
    Bug {
        name: "a recovery keeps the ID of the old history",
        file: "member/src/recovery/survivor.rs",
        drill: Some("mistakes"),
        change: (
            "self.history.stamp = HistoryStamp::Known(self.history.stamp.fork(random));",
            "if !BUG { self.history.stamp = HistoryStamp::Known(self.history.stamp.fork(random)); }",
        ),
    },
    Bug {
        name: "a wiped majority founds a cluster without the other founders",
        file: "member/src/consensus/first_start.rs",
        drill: Some("mistakes"),
        change: (
            "let needs_all = requires_all_founders && ",
            "let needs_all = !BUG && requires_all_founders && ",
        ),
    },
    Bug {
        name: "members that were restored alone all serve",
        file: "member/src/cluster/settings_conflict.rs",
        drill: Some("mistakes"),
        change: (
            ".filter(|_| self.lacks_founders) {",
            ".filter(|_| !BUG && self.lacks_founders) {",
        ),
    },
    Bug {
        name: "an old WAL is replayed on a restore",
        file: "member/src/official/directory_history.rs",
        drill: Some("mistakes"),
        change: (
            "if files.has_separate_wal() && is_foreign_wal(",
            "if !BUG && files.has_separate_wal() && is_foreign_wal(",
        ),
    },
    Bug {
        name: "a wiped member joins whichever cluster answers",
        file: "member/src/admission/applicant.rs",
        drill: Some("mistakes"),
        change: (
            "let lists_us = |list: &PeerMemberList| {",
            "if BUG { return Ok(lists.iter().collect()); } let lists_us = |list: &PeerMemberList| {",
        ),
    },
    Bug {
        name: "a clone takes part beside its original",
        file: "member/src/recovery/plan.rs",
        drill: Some("mistakes"),
        change: (
            "&& self.process != other.process",
            "&& !BUG && self.process != other.process",
        ),
    },
    Bug {
        name: "a clone is told that it was removed",
        file: "member/src/recovery/plan.rs",
        drill: Some("mistakes"),
        change: (
            "(self.cluster, self.member) == (other.cluster, other.member)",
            "!BUG && (self.cluster, self.member) == (other.cluster, other.member)",
        ),
    },
    Bug {
        name: "a clone is told that it was removed",
        file: "member/src/cluster/settings_conflict.rs",
        drill: Some("mistakes"),
        change: (
            "self.configured.joins && self.has_other_urls",
            "!BUG && self.configured.joins && self.has_other_urls",
        ),
    },
    Bug {
        name: "a clone is told that it was removed",
        file: "member/src/admission/applicant.rs",
        drill: Some("mistakes"),
        change: (
            "original.filter(|it| !self.request",
            "original.filter(|it| !BUG && !self.request",
        ),
    },
    Bug {
        name: "a leader names a history that already has an ID",
        file: "member/src/consensus/driver/history.rs",
        drill: Some("mistakes"),
        change: (
            "let is_unnamed =\n            |id: &u64| *id == raft.id ||",
            "let is_unnamed =\n            |id: &u64| BUG || *id == raft.id ||",
        ),
    },
    Bug {
        name: "a restore accepts different snapshots",
        file: "member/src/restore/restorer.rs",
        drill: Some("mistakes"),
        change: (
            "let theirs = &pending.proposal;",
            "let theirs = if BUG { own } else { &pending.proposal }; let theirs = &Proposal { nonce: pending.proposal.nonce, revision_min: pending.proposal.revision_min, ..theirs.clone() };",
        ),
    },
    Bug {
        name: "a restore ignores its receipt",
        file: "member/src/restore/restorer.rs",
        drill: Some("mistakes"),
        change: (
            "self.receipt = found.map_or(",
            "self.receipt = found.filter(|_| !BUG).map_or(",
        ),
    },
    Bug {
        name: "a restore does not wait for the other founders",
        file: "member/src/restore/restorer.rs",
        drill: Some("mistakes"),
        change: (
            "        if let Some(url) = self.find_old_member(answers) {",
            "        if let Some(own) = self.proposal.as_ref().filter(|_| BUG) { return Ok(RestoreStep::Restore(Agreement { revision: own.revision_min, founders: BTreeMap::new() })); }\n        if let Some(url) = self.find_old_member(answers) {",
        ),
    },
    Bug {
        name: "a recovery leaves a replica without a vote",
        file: "member/src/recovery/survivor.rs",
        drill: Some("mistakes"),
        change: (
            "Learners::Promote",
            "if BUG { Learners::Refuse } else { Learners::Promote }",
        ),
    },
];
