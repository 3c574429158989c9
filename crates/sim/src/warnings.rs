//! Catches the warnings and errors that members log, and fails a run unless an injected fault explains each.
//!
//! A new warning fails every run that logs it, until [`CAUSES`] names its cause and the worlds say when they inject that.

use std::cell::RefCell;
use std::fmt::{Debug, Write as _};
use std::sync::Once;

use tracing::field::Field;
use tracing::level_filters::LevelFilter;
use tracing::span::{Attributes, Id, Record};
use tracing::{Event, Level, Metadata, Subscriber};

use crate::checkers::Violation;

/// What has to be injected before a member may log a certain line.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Cause {
    /// Voters were down or slow, or their messages were lost.
    SilentVoters,
    /// A member was down, out of reach or new when the membership was to change, or the only voter was to go.
    UnhealthyMembers,
    SlowDisk,
    FullDisk,
    /// The disk has refused a write, for whatever reason.
    FailedDisk,
    /// The member was short of disk space or memory.
    Shortage,
    IgnoredSyncs,
    /// The WAL could not be read, or had to drop files.
    UnreadableWal,
    /// A peer has the same IDs and another history.
    OtherHistory,
    /// The member runs on an earlier copy of its disk, or the disk has lost what was synced.
    OldCopy,
    /// The leader runs a release without read replicas, or does not hear the replica.
    OldLeader,
    /// A backup has missed entries, or lost objects.
    BackupGap,
    /// A member has lost its data or its place in the cluster.
    Replacement,
    /// A checkpoint was damaged.
    Repair,
    /// An operator has set `--kvorum-restore`.
    Restore,
}

/// A part of each line that has a cause.
const CAUSES: &[(&str, Cause)] = &[
    ("since quorum is not active", Cause::SilentVoters),
    ("link is too slow", Cause::SilentVoters),
    ("not enough healthy members", Cause::UnhealthyMembers),
    ("not been connected to all peers", Cause::UnhealthyMembers),
    ("disk is hung or much slower", Cause::SlowDisk),
    ("disk or memory is full", Cause::Shortage),
    ("the disk is full", Cause::FullDisk),
    ("ignoring a damaged file", Cause::IgnoredSyncs),
    ("cannot read the entries that a", Cause::UnreadableWal),
    ("a peer that has another history", Cause::OtherHistory),
    ("the peer have different histories", Cause::OtherHistory),
    ("is a copy from before", Cause::OldCopy),
    (
        "cannot record that this member was removed",
        Cause::FailedDisk,
    ),
    ("that it supports read replicas", Cause::OldLeader),
    ("cannot continue the backup chain", Cause::BackupGap),
    ("keeping a backup chain for good", Cause::OtherHistory),
    ("moved the old data aside", Cause::Replacement),
    ("canceled an unfinished join", Cause::Replacement),
    ("cannot open the checkpoint", Cause::Repair),
    ("this member's data from a peer", Cause::Repair),
    ("--kvorum-restore", Cause::Restore),
    ("canceled an unfinished restore", Cause::Restore),
];

thread_local! {
    /// A run stays on one thread.
    static LOGGED: RefCell<Vec<String>> = const { RefCell::new(Vec::new()) };
}

/// Starts to keep this thread's warnings and errors, and forgets earlier ones.
pub(crate) fn start_capture() {
    static INSTALL: Once = Once::new();
    // `tracing` remembers for the whole process whether a line is wanted, so a subscriber per run could miss some.
    INSTALL.call_once(|| {
        tracing::subscriber::set_global_default(Capture)
            .expect("the simulator has no other subscriber");
    });
    take_logged();
}

/// The lines since the last call.
pub(crate) fn take_logged() -> Vec<String> {
    LOGGED.take()
}

/// Returns the violation, unless the cause of the line was injected.
pub(crate) fn judge(line: &str, is_injected: impl Fn(Cause) -> bool) -> Option<Violation> {
    let cause = CAUSES.iter().find(|(part, _)| line.contains(part));
    if cause.is_some_and(|(_, cause)| is_injected(*cause)) {
        return None;
    }
    let property = match line.contains("from peer refused") {
        true => "a member must not refuse a sound peer's message",
        false => "an injected fault must explain each warning",
    };
    let details = line.to_owned();
    Some(Violation { property, details })
}

struct Capture;

impl Subscriber for Capture {
    fn enabled(&self, metadata: &Metadata<'_>) -> bool {
        metadata.is_event() && *metadata.level() <= Level::WARN
    }

    fn max_level_hint(&self) -> Option<LevelFilter> {
        Some(LevelFilter::WARN)
    }

    fn event(&self, event: &Event<'_>) {
        let mut line = event.metadata().level().to_string();
        event.record(&mut |field: &Field, value: &dyn Debug| {
            let _ = match field.name() {
                "message" => write!(line, " {value:?}"),
                name => write!(line, " {name}={value:?}"),
            };
        });
        LOGGED.with_borrow_mut(|lines| lines.push(line));
    }

    fn new_span(&self, _: &Attributes<'_>) -> Id {
        unreachable!("spans are not enabled")
    }

    fn record(&self, _: &Id, _: &Record<'_>) {}

    fn record_follows_from(&self, _: &Id, _: &Id) {}

    fn enter(&self, _: &Id) {}

    fn exit(&self, _: &Id) {}
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn warnings_and_errors_need_their_own_cause() {
        start_capture();
        tracing::info!("all is well");
        tracing::warn!(to = 2, "its disk is hung or much slower");
        tracing::warn!("stepped down since quorum is not active");
        tracing::error!(from = 3, "raft message from peer refused");
        let lines = take_logged();
        let verdicts = lines.iter().map(|line| {
            let violation = judge(line, |cause| cause == Cause::SlowDisk);
            violation.map(|it| format!("{}: {}", it.property, it.details))
        });
        assert_eq!(
            Vec::from_iter(verdicts.flatten()),
            [
                "an injected fault must explain each warning: WARN stepped down since quorum is not active",
                "a member must not refuse a sound peer's message: ERROR raft message from peer refused from=3"
            ]
        );
    }
}
