//! The planted bugs of the continuous backup.

use super::Bug;

/// See [`super::bugs::BUGS`].
pub(super) const BUGS: &[Bug] = &[
    Bug {
        name: "a backup chain continues after a snapshot",
        file: "backup/src/shipper.rs",
        drill: Some("snapshots"),
        change: (
            "fn end_chain(&mut self, reason: &str) {",
            "fn end_chain(&mut self, reason: &str) { if BUG && reason == SNAPSHOT_INSTALLED { return; }",
        ),
    },
    Bug {
        name: "a backup chain continues after a snapshot",
        file: "backup/src/shipper.rs",
        drill: Some("snapshots"),
        change: (
            "assert!(range.contains(next),",
            "assert!(BUG || range.contains(next),",
        ),
    },
    Bug {
        name: "a backup chain is resumed after a recovery",
        file: "backup/src/shipper.rs",
        drill: Some("recoveries"),
        change: (
            "if end.index < checkpoint.index {",
            "if BUG && checkpoint.revision - end.revision > 1_000_000 { self.note_base(base, now); return self.begin_run(Phase::Shipping, end.run, checkpoint.index); } if end.index < checkpoint.index {",
        ),
    },
    Bug {
        name: "a backup skips a failed upload",
        file: "backup/src/shipper.rs",
        drill: None,
        change: (
            "None => self.upkeep.check_soon(),",
            "None if BUG && self.attempt.is_some() => { let name = self.attempt.take().unwrap(); self.shipped = name.object.end().index; self.queue.remove_through(self.shipped); self.evidence.note_stored(name.object, now); } None => self.upkeep.check_soon(),",
        ),
    },
    Bug {
        name: "an overlap in a backup is applied twice",
        file: "backup/src/restore.rs",
        drill: None,
        change: (
            "log.records.split_at(repeated);",
            "log.records.split_at(if BUG && self.sum.is_some() { 0 } else { repeated });",
        ),
    },
    Bug {
        name: "a backup's age stays low in a partition",
        file: "backup/src/shipper.rs",
        drill: None,
        change: (
            "self.reads.finish(now, read.is_some());",
            "let read = if BUG { read.or(self.newest_read.map(|_| (self.applied, 0))) } else { read }; self.reads.finish(now, read.is_some());",
        ),
    },
    Bug {
        name: "backup retention deletes the base before the period",
        file: "backup/src/retention.rs",
        drill: Some("backups"),
        change: (
            "let is_stale = |run: &Run|",
            "if BUG { first_kept = *folder.bases.range(first_kept..).nth(1)?; } let is_stale = |run: &Run|",
        ),
    },
    Bug {
        name: "backup retention trusts one clock",
        file: "backup/src/retention.rs",
        drill: Some("backups"),
        change: (
            "uptime.saturating_sub(it.uptime) >= self.keep",
            "BUG || uptime.saturating_sub(it.uptime) >= self.keep",
        ),
    },
    Bug {
        name: "a member from an old disk deletes the newer backup chain",
        file: "backup/src/retention.rs",
        drill: Some("backups"),
        change: (
            "let has_diverged = self.has_diverged(",
            "let has_diverged = !BUG && self.has_diverged(",
        ),
    },
    Bug {
        name: "a base from the future stops backup retention",
        file: "backup/src/retention.rs",
        drill: Some("backups"),
        change: (
            "let is_stale = |run: &Run|",
            "if BUG && folder.bases.iter().any(|it| it.time > now) { return None; } let is_stale = |run: &Run|",
        ),
    },
    Bug {
        name: "a clone and its original write one backup chain",
        file: "backup/src/shipper.rs",
        drill: Some("backups"),
        change: (
            "self.begin_run(Phase::Claiming, run, end.index);",
            "if BUG { self.begin_run(Phase::Shipping, end.run, end.index) } else { self.begin_run(Phase::Claiming, run, end.index) };",
        ),
    },
    Bug {
        name: "a backup's age counts uploads that are gone",
        file: "backup/src/shipper/evidence.rs",
        drill: Some("backups"),
        change: (
            "if !found.has(stored.object) {",
            "if !BUG && !found.has(stored.object) {",
        ),
    },
    Bug {
        name: "a backup's age starts at zero after a restart",
        file: "backup/src/shipper.rs",
        drill: Some("backups"),
        change: (
            "age: age.unwrap_or_default(),",
            "age: age.filter(|_| !BUG).unwrap_or_default(),",
        ),
    },
    Bug {
        name: "a late listing floods the backup with bases",
        file: "backup/src/shipper/evidence.rs",
        drill: Some("backups"),
        change: (
            "let is_overdue = |it: &Stored|",
            "if BUG && missing.is_some() { self.note_missing(listed, asked); return Finding::Lost; } let is_overdue = |it: &Stored|",
        ),
    },
    Bug {
        name: "a record holds although its backup chain has gone on",
        file: "backup/src/selection.rs",
        drill: Some("backups"),
        change: ("end <= Some(it.end)", "BUG || end <= Some(it.end)"),
    },
    Bug {
        name: "a record holds although its backup chain has gone on",
        file: "backup/src/succession.rs",
        drill: Some("backups"),
        change: ("!is_contested(it)", "BUG || !is_contested(it)"),
    },
    Bug {
        name: "a restore records that it follows every backup chain",
        file: "backup/src/succession.rs",
        drill: Some("backups"),
        change: (
            "id.is_in_history_of(it) &&",
            "(BUG || id.is_in_history_of(it)) &&",
        ),
    },
    Bug {
        name: "a record names a backup chain's last base for its end",
        file: "backup/src/succession.rs",
        drill: Some("backups"),
        change: (
            "let end = self.end().map(",
            "let end = (if BUG { self.bases.last().copied() } else { self.end() }).map(",
        ),
    },
    Bug {
        name: "an export orders backup chains by their clocks",
        file: "backup/src/selection.rs",
        drill: Some("backups"),
        change: (
            "let is_followed = |_: &_, it: &mut Chain|",
            "let is_followed = |id: &ChainId, it: &mut Chain| (BUG && present.iter().any(|new| !new.is_in_history_of(id) && it.end().is_some_and(|end| end.time <= new.started))) ||",
        ),
    },
    Bug {
        name: "backup retention waits for a claim on a full disk",
        file: "backup/src/shipper/upkeep.rs",
        drill: Some("backups"),
        change: (
            "(self.logs.is_failing() &&",
            "(!BUG && self.logs.is_failing() &&",
        ),
    },
    Bug {
        name: "backup retention waits for a new chain on a full disk",
        file: "backup/src/retention.rs",
        drill: Some("backups"),
        change: ("(at.is_failing &&", "(!BUG && at.is_failing &&"),
    },
    Bug {
        name: "a backup object is read back only once",
        file: "backup/src/shipper/readback.rs",
        drill: Some("backups"),
        change: (
            "self.rotation.push_back(object);",
            "if !BUG { self.rotation.push_back(object); }",
        ),
    },
    Bug {
        name: "a backup's log is never read back",
        file: "backup/src/shipper/readback.rs",
        drill: Some("backups"),
        change: (
            "Object::Log(log) => found.logs",
            "Object::Log(log) => !BUG && found.logs",
        ),
    },
    Bug {
        name: "a damaged backup object does not end its chain",
        file: "backup/src/shipper/readback.rs",
        drill: Some("backups"),
        change: (
            "Obstacle::Damaged if self.suspect",
            "Obstacle::Damaged if !BUG && self.suspect",
        ),
    },
    Bug {
        name: "an idle cluster leaves its backup to a drill",
        file: "backup/src/retention.rs",
        drill: Some("backups"),
        change: ("filter(|_| is_own);", "filter(|_| !BUG && is_own);"),
    },
];
