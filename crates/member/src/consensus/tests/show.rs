//! Formats consensus outputs for scripts.

use std::fmt::Write as _;

use kvorum_proto::raftpb;
use prost::Message as _;

use super::super::{Consensus, Leadership, Output};

/// Longer lists show only their first and last entry.
const ENTRIES_MAX: usize = 4;

/// One line per output. Consecutive commits share a line, because batching is tested separately.
pub(super) fn outputs(member: u64, outputs: Vec<Output>) -> String {
    let mut text = String::new();
    let mut committed = Vec::new();
    for output in outputs {
        if let Output::Commit(entries) = output {
            committed.extend(entries);
            continue;
        }
        commit(&mut text, member, &mut committed);
        writeln!(text, "{member}: {}", one(&output)).unwrap();
    }
    commit(&mut text, member, &mut committed);
    text
}

/// Leaves out appends, messages and all but the last change of leadership.
pub(super) fn shorten(outputs: &mut Vec<Output>) {
    let is_leadership = |output: &Output| matches!(output, Output::Leadership(_));
    let last = outputs.iter().rposition(is_leadership);
    let mut positions = 0..;
    outputs.retain(|output| {
        let position = positions.next();
        match output {
            Output::Append(_) | Output::Send(_) => false,
            Output::Leadership(_) => position == last,
            _ => true,
        }
    });
}

fn commit(text: &mut String, member: u64, committed: &mut Vec<raftpb::Entry>) {
    if !committed.is_empty() {
        writeln!(text, "{member}: commit{}", entries(committed)).unwrap();
        committed.clear();
    }
}

fn one(output: &Output) -> String {
    match output {
        Output::Append(append) => {
            let state = append.hard_state.as_ref().map_or(String::new(), hard_state);
            let sync = if append.must_sync { " sync" } else { "" };
            let entries = entries(&append.entries);
            format!("append {}{sync}{state}{entries}", append.ticket.0)
        }
        Output::AppendSnapshot {
            ticket,
            snapshot,
            hard_state: state,
            received,
        } => {
            let (index, term) = (snapshot.index(), snapshot.term());
            let received = if *received { " received" } else { "" };
            let state = hard_state(state);
            format!(
                "append {} snapshot {index}/{term}{received}{state}",
                ticket.0
            )
        }
        Output::ReadReady { tokens, index } => {
            let tokens: Vec<_> = tokens.iter().map(|token| token.0).collect();
            format!("reads {tokens:?} at {}", index.0)
        }
        Output::Refused { id, reason } => format!("refuse {} {reason:?}", id.0),
        Output::ReadRefused { token, reason } => format!("refuse read {} {reason:?}", token.0),
        Output::Send(message) => {
            let kind = message.r#type().as_str_name();
            format!("send {kind} to {}", message.to())
        }
        Output::SendSnapshot(number, message) => {
            format!("send snapshot {} to {}", number.0, message.to())
        }
        Output::Leadership(now) => leadership(now),
        Output::WrongDisk(reason) => format!("wrong disk: {reason}"),
        Output::Stop(reason) => format!("stop: {reason}"),
        Output::Commit(_) | Output::Install(_) | Output::SnapshotRefused(_) => {
            format!("{output:?}")
        }
    }
}

fn hard_state(state: &raftpb::HardState) -> String {
    let (term, vote, commit) = (state.term(), state.vote(), state.commit());
    format!(" term={term} vote={vote} commit={commit}")
}

fn leadership(now: &Leadership) -> String {
    let settled = if now.settled { " settled" } else { "" };
    let alone = if now.alone { " alone" } else { "" };
    let (role, term, leader) = (now.role, now.term.0, now.leader.0);
    format!("{role:?} term={term} leader={leader}{settled}{alone}")
}

/// Each entry as `[INDEX/TERM DATA]`.
fn entries(entries: &[raftpb::Entry]) -> String {
    match entries {
        [first, .., last] if entries.len() > ENTRIES_MAX => {
            format!(" {} .. {}", entry(first), entry(last))
        }
        _ => entries.iter().map(|it| format!(" {}", entry(it))).collect(),
    }
}

fn entry(entry: &raftpb::Entry) -> String {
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
        1..=16 => format!("[{position} {}]", String::from_utf8_lossy(entry.data())),
        bytes => format!("[{position} <{bytes}>]"),
    }
}

pub(super) fn status(member: u64, consensus: &Consensus) -> String {
    let status = consensus.status();
    let mut text = format!("{member}: {}", leadership(&status.leadership));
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

pub(super) fn log(member: u64, consensus: &Consensus) -> String {
    let (trimmed, replayed) = (consensus.trimmed().0, consensus.replay_end().0);
    let first_start = if consensus.is_first_start() {
        " first start"
    } else {
        ""
    };
    format!("{member}: trimmed={trimmed} replayed={replayed}{first_start}")
}

/// The configuration, and whether the member needs ticks in it.
pub(super) fn conf(member: u64, consensus: &Consensus) -> String {
    let state = consensus.conf_state();
    let (voters, learners) = (state.voters, state.learners);
    let idle = if consensus.needs_ticks() { "" } else { " idle" };
    format!("{member}: voters={voters:?} learners={learners:?}{idle}")
}

pub(super) fn waits(member: u64, waits: bool) -> String {
    let waits = if waits { "waits" } else { "does not wait" };
    format!("{member}: {waits}")
}
