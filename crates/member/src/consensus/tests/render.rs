//! Formats consensus outputs for scripts.

use std::fmt::Write as _;

use kvorum_proto::raftpb;
use prost::Message as _;

use super::super::{Consensus, ConsensusOutput, Leadership, SnapshotRecord};

/// Longer lists of log entries are printed as their first and last entry.
const ENTRIES_MAX: usize = 4;

/// One line per output. Consecutive commits share a line, because batching is tested separately.
pub(super) fn format_outputs(member: u64, outputs: Vec<ConsensusOutput>) -> String {
    let mut text = String::new();
    let mut committed = Vec::new();
    for output in outputs {
        if let ConsensusOutput::Commit(entries) = output {
            committed.extend(entries);
            continue;
        }
        flush_commit_line(&mut text, member, &mut committed);
        writeln!(text, "{member}: {}", format_output(&output)).unwrap();
    }
    flush_commit_line(&mut text, member, &mut committed);
    text
}

/// Shortens a test script's output: drops WAL appends, sent messages and all but the last leadership change.
pub(super) fn drop_verbose_outputs(outputs: &mut Vec<ConsensusOutput>) {
    let is_leadership = |output: &ConsensusOutput| matches!(output, ConsensusOutput::Leadership(_));
    let last = outputs.iter().rposition(is_leadership);
    let mut positions = 0..;
    outputs.retain(|output| {
        let position = positions.next();
        match output {
            ConsensusOutput::Append(_) | ConsensusOutput::Send(_) => false,
            ConsensusOutput::Leadership(_) => position == last,
            _ => true,
        }
    });
}

fn flush_commit_line(text: &mut String, member: u64, committed: &mut Vec<raftpb::Entry>) {
    if !committed.is_empty() {
        writeln!(text, "{member}: commit{}", format_entries(committed)).unwrap();
        committed.clear();
    }
}

fn format_output(output: &ConsensusOutput) -> String {
    match output {
        ConsensusOutput::SaveHistory(record) => format!("save history {}", record.stamp),
        ConsensusOutput::SaveStartMarks(it) => format!("save marks {:?}", it.marks),
        ConsensusOutput::ReadLog(read) => format!("read the WAL from {}", read.1.first.0),
        ConsensusOutput::Shortage(notice) => format!("{notice:?}"),
        ConsensusOutput::OtherHistory => "other history".to_owned(),
        ConsensusOutput::Append(append) => {
            let state = append
                .hard_state
                .as_ref()
                .map_or(String::new(), format_hard_state);
            let sync = if append.must_sync { " sync" } else { "" };
            let entries = format_entries(&append.entries);
            format!("append {}{sync}{state}{entries}", append.ticket.0)
        }
        ConsensusOutput::AppendSnapshot(SnapshotRecord {
            ticket,
            snapshot,
            hard_state: state,
            received,
        }) => {
            let (index, term) = (snapshot.index(), snapshot.term());
            let received = if *received { " received" } else { "" };
            let state = format_hard_state(state);
            format!(
                "append {} snapshot {index}/{term}{received}{state}",
                ticket.0
            )
        }
        ConsensusOutput::ReadReady { tokens, index } => {
            let tokens: Vec<_> = tokens.iter().map(|token| token.0).collect();
            format!("reads {tokens:?} at {}", index.0)
        }
        ConsensusOutput::Refused { id, reason } => format!("refuse {} {reason:?}", id.0),
        ConsensusOutput::Abandoned(id) => format!("abandon {}", id.0),
        ConsensusOutput::ReadRefused { token, reason } => {
            format!("refuse read {} {reason:?}", token.0)
        }
        ConsensusOutput::Send(message) => {
            let kind = message.r#type().as_str_name();
            format!("send {kind} to {}", message.to())
        }
        ConsensusOutput::SendSnapshot(number, message) => {
            format!("send snapshot {} to {}", number.0, message.to())
        }
        ConsensusOutput::Leadership(now) => format_leadership(now),
        ConsensusOutput::WrongDisk(reason) => format!("wrong disk: {reason}"),
        ConsensusOutput::Stop(reason) => format!("stop: {reason}"),
        ConsensusOutput::Commit(_)
        | ConsensusOutput::Install(_)
        | ConsensusOutput::Removed
        | ConsensusOutput::SnapshotRefused(_) => {
            format!("{output:?}")
        }
    }
}

fn format_hard_state(state: &raftpb::HardState) -> String {
    let (term, vote, commit) = (state.term(), state.vote(), state.commit());
    format!(" term={term} vote={vote} commit={commit}")
}

fn format_leadership(now: &Leadership) -> String {
    let settled = if now.settled { " settled" } else { "" };
    let alone = if now.alone { " alone" } else { "" };
    let (role, term, leader) = (now.role, now.term.0, now.leader.0);
    format!("{role:?} term={term} leader={leader}{settled}{alone}")
}

/// Each entry as `[INDEX/TERM DATA]`.
fn format_entries(entries: &[raftpb::Entry]) -> String {
    match entries {
        [first, .., last] if entries.len() > ENTRIES_MAX => {
            format!(" {} .. {}", format_entry(first), format_entry(last))
        }
        _ => entries
            .iter()
            .map(|it| format!(" {}", format_entry(it)))
            .collect(),
    }
}

fn format_entry(entry: &raftpb::Entry) -> String {
    let position = format!("{}/{}", entry.index(), entry.term());
    if entry.r#type() == raftpb::EntryType::EntryConfChange {
        let change = raftpb::ConfChange::decode(entry.data()).unwrap();
        let kind = change.r#type().as_str_name();
        let kind = kind.trim_start_matches("ConfChange");
        let id = match change.id() {
            0 => String::new(),
            id => format!(" id={id}"),
        };
        return format!("[{position} {kind} {}{id}]", change.node_id());
    }
    match entry.data().len() {
        0 => format!("[{position}]"),
        1..=16 if entry.data().is_ascii() => {
            format!("[{position} {}]", String::from_utf8_lossy(entry.data()))
        }
        bytes => format!("[{position} <{bytes}>]"),
    }
}

pub(super) fn format_status(member: u64, consensus: &Consensus) -> String {
    let status = consensus.status();
    let mut text = format!("{member}: {}", format_leadership(&status.leadership));
    for (name, value) in [
        ("last", status.last.0),
        ("persisted", status.persisted.0),
        ("committed", status.committed.0),
        ("applied", status.applied.0),
        ("pending", status.proposals_pending),
    ] {
        write!(text, " {name}={value}").unwrap();
    }
    text
}

pub(super) fn format_log_bounds(member: u64, consensus: &Consensus) -> String {
    let (trimmed, replayed) = (consensus.trimmed_index().0, consensus.replay_end().0);
    let first_start = if consensus.is_first_start() {
        " first start"
    } else {
        ""
    };
    format!("{member}: trimmed={trimmed} replayed={replayed}{first_start}")
}

/// Formats the member's Raft configuration, and whether it needs ticks.
pub(super) fn format_conf_state(member: u64, consensus: &Consensus) -> String {
    let state = consensus.conf_state();
    let (voters, learners) = (state.voters, state.learners);
    let idle = if consensus.needs_ticks() { "" } else { " idle" };
    format!("{member}: voters={voters:?} learners={learners:?}{idle}")
}

pub(super) fn format_waits_for_peers(member: u64, waits: bool) -> String {
    let waits = if waits { "waits" } else { "does not wait" };
    format!("{member}: {waits}")
}
