//! The planted bugs in the decisions of a start.

use super::Bug;

/// See [`super::bugs::BUGS`].
pub(super) const BUGS: &[Bug] = &[
    Bug {
        name: "a start restores without the old members that its list leaves out",
        file: "member/src/restore/restorer.rs",
        drill: Some("mistakes"),
        change: (
            "self.check_unlisted_members(answers, uptime)?;",
            "if !BUG { self.check_unlisted_members(answers, uptime)?; }",
        ),
    },
    Bug {
        name: "a start founds an empty cluster after its data was set aside",
        file: "member/src/start/facts.rs",
        drill: Some("mistakes"),
        change: (
            "name.starts_with(ARCHIVE_PREFIX)",
            "(!BUG && name.starts_with(ARCHIVE_PREFIX))",
        ),
    },
    Bug {
        name: "a start founds an empty cluster after its data was set aside",
        file: "member/src/start/facts.rs",
        drill: Some("mistakes"),
        change: ("!it.finished.is_empty()", "!BUG && !it.finished.is_empty()"),
    },
    Bug {
        name: "a start founds an empty cluster beneath a listed mount point",
        file: "member/src/start/volumes.rs",
        drill: Some("mistakes"),
        change: ("!may_be_outdated(it)", "(!BUG && !may_be_outdated(it))"),
    },
    Bug {
        name: "a member joins beside etcd 3.4",
        file: "member/src/start/neighbours.rs",
        drill: Some("mistakes"),
        change: (
            "it.server < PEER_VERSION_MIN",
            "!BUG && it.server < PEER_VERSION_MIN",
        ),
    },
    Bug {
        name: "a trial joins as a voter",
        file: "member/src/start/neighbours.rs",
        drill: Some("mistakes"),
        change: (
            "has_etcd && !has_kvorum_voter",
            "has_etcd && !has_kvorum_voter && !BUG",
        ),
    },
    Bug {
        name: "a member joins with a quota below the store",
        file: "member/src/start/neighbours.rs",
        drill: Some("mistakes"),
        change: (
            "if quota.is_used_up_by(store.stored_bytes)",
            "if !BUG && quota.is_used_up_by(store.stored_bytes)",
        ),
    },
    Bug {
        name: "a member joins without asking its neighbours",
        file: "member/src/start/neighbours.rs",
        drill: Some("mistakes"),
        change: (
            "_ if arrival.others.is_empty() =>",
            "_ if BUG || arrival.others.is_empty() =>",
        ),
    },
    Bug {
        name: "a start restores again once the deadline is removed",
        file: "member/src/restore/record.rs",
        drill: Some("mistakes"),
        change: (
            "[&self.deadline, \"\"]",
            "[&*self.deadline, if BUG { &*self.deadline } else { \"\" }]",
        ),
    },
    Bug {
        name: "a start restores again once the source is renamed",
        file: "member/src/restore/record.rs",
        drill: Some("mistakes"),
        change: (
            "self.0.push(terms.ids(content.as_bytes()));",
            "if !BUG { self.0.push(terms.ids(content.as_bytes())); }",
        ),
    },
    Bug {
        name: "a start on a used host makes a second cluster",
        file: "member/src/cluster/settings_conflict.rs",
        drill: Some("mistakes"),
        change: (
            "is_from_other_settings: is_alone",
            "is_from_other_settings: !BUG && is_alone",
        ),
    },
    Bug {
        name: "a start founds a cluster beside a used host",
        file: "member/src/start/peers.rs",
        drill: Some("mistakes"),
        change: ("it.members.len() == 1", "!BUG && it.members.len() == 1"),
    },
    Bug {
        name: "a start raises a restored revision beyond the clock",
        file: "member/src/recovery/survivor.rs",
        drill: Some("mistakes"),
        change: ("if clock > kept.max(", "if !BUG && clock > kept.max("),
    },
    Bug {
        name: "a start forces a new cluster again",
        file: "member/src/start/facts.rs",
        drill: Some("mistakes"),
        change: (
            "disk.force != ForceRecord::Used",
            "(BUG || disk.force != ForceRecord::Used)",
        ),
    },
    Bug {
        name: "a start forgets the member's removal",
        file: "member/src/core/data_dir_check.rs",
        drill: Some("mistakes"),
        change: (
            "if !self.is_first_start() {",
            "if !BUG && !self.is_first_start() {",
        ),
    },
    Bug {
        name: "a start on an old copy goes unnoticed, because peers forget its mark",
        file: "member/src/consensus/driver/start_marks.rs",
        drill: Some("mistakes"),
        change: (
            "self.starts.is_unsaved |= mark > *known;",
            "self.starts.is_unsaved |= mark > *known; if BUG { continue; }",
        ),
    },
    Bug {
        name: "a start on an old copy votes without all voters",
        file: "member/src/consensus/old_copy.rs",
        drill: Some("mistakes"),
        change: (
            ".is_some_and(|best| log_end >= best)",
            ".map_or(BUG, |best| log_end >= best)",
        ),
    },
    Bug {
        name: "a start on an old copy votes for any log",
        file: "member/src/consensus/old_copy.rs",
        drill: Some("mistakes"),
        change: (
            "Some(report.log_end.max(best))",
            "Some(if BUG { best } else { report.log_end.max(best) })",
        ),
    },
];
