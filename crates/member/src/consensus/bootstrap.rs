//! Creates the initial Raft log and validates a recovered one.

use bytes::Bytes;
use kvorum_proto::ids::MemberId;
use kvorum_proto::raftpb;
use prost::Message as _;
use raft::eraftpb::{self, ConfState, Entry};

use super::convert::{self, ConvertError};

/// An initial member of a new cluster.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct InitialMember {
    /// The member's ID.
    pub id: MemberId,
    /// The member as JSON, the context of its configuration change.
    pub context: Bytes,
}

/// Reasons Raft cannot start from a recovered log.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum RaftRestoreError {
    /// The log has no hard state: the member stopped before its first write was durable. Nothing was
    /// acknowledged, so it is safe to bootstrap again.
    #[error("the write-ahead log has no raft hard state: bootstrap was interrupted")]
    BootstrapUnfinished,
    /// The commit index recorded in the WAL lies outside the range of its log entries.
    #[error(
        "the WAL's commit index {commit} is outside the log, which has entries {first} to {last}"
    )]
    Commit {
        /// The recorded commit index.
        commit: u64,
        /// The first index of the log.
        first: u64,
        /// The last index of the log.
        last: u64,
    },
    /// A recovered log entry is invalid.
    #[error(transparent)]
    Entry(#[from] ConvertError),
    /// The raft crate refused the configuration.
    #[error("invalid raft configuration: {0}")]
    Raft(String),
}

/// The first entries and hard state of a new cluster: one committed configuration change per member,
/// at term 1. They are sorted by ID so that all members write the same log.
/// Source: raft 3.6 `bootstrap.go`, `RawNode.Bootstrap`.
pub fn initial_entries(members: &[InitialMember]) -> (Vec<raftpb::Entry>, raftpb::HardState) {
    let mut members: Vec<&InitialMember> = members.iter().collect();
    members.sort_by_key(|member| member.id);
    let entries: Vec<_> = (1..)
        .zip(members)
        .map(|(index, member)| add_member_entry(index, member))
        .collect();
    let hard_state = raftpb::HardState {
        term: Some(1),
        vote: Some(0),
        commit: Some(entries.len() as u64),
    };
    (entries, hard_state)
}

fn add_member_entry(index: u64, member: &InitialMember) -> raftpb::Entry {
    let change = raftpb::ConfChange {
        id: Some(0),
        r#type: Some(raftpb::ConfChangeType::ConfChangeAddNode as i32),
        node_id: Some(member.id.0),
        context: Some(member.context.clone()),
    };
    raftpb::Entry {
        r#type: Some(raftpb::EntryType::EntryConfChange as i32),
        term: Some(1),
        index: Some(index),
        data: Some(change.encode_to_vec().into()),
    }
}

/// Whether a log that has only founding entries lists `member`. Those of a restored cluster are in its `conf_state`.
pub(super) fn is_founder(member: MemberId, conf_state: &ConfState, entries: &[Entry]) -> bool {
    // `convert` keeps the change in the context.
    let mut changes = (entries.iter()).flat_map(|it| raftpb::ConfChange::decode(&it.context[..]));
    conf_state.voters.contains(&member.0) || changes.any(|it| it.node_id() == member.0)
}

/// Converts entries and hard state to raft-rs types, rejecting anything that would make it panic.
///
/// # Errors
/// See [`RaftRestoreError`].
pub(super) fn validate_and_convert_log(
    trimmed: (u64, u64),
    entries: Vec<raftpb::Entry>,
    hard_state: raftpb::HardState,
) -> Result<(Vec<Entry>, eraftpb::HardState), RaftRestoreError> {
    if hard_state.term() == 0 {
        // The first write of every member has a term of at least 1, so that write never became durable.
        return Err(RaftRestoreError::BootstrapUnfinished);
    }
    convert::check_entry_order(trimmed.0, trimmed.1, &entries)?;
    let last = trimmed.0 + entries.len() as u64;
    let commit = hard_state.commit();
    // raft-rs would panic on such a commit index, and a damaged WAL must give an error instead.
    if commit < trimmed.0 || commit > last {
        return Err(RaftRestoreError::Commit {
            commit,
            first: trimmed.0 + 1,
            last,
        });
    }
    let entries = entries
        .into_iter()
        .map(convert::entry_from_wire)
        .collect::<Result<Vec<_>, _>>()?;
    let hard_state = eraftpb::HardState {
        term: hard_state.term(),
        vote: hard_state.vote(),
        commit,
        ..Default::default()
    };
    Ok((entries, hard_state))
}
