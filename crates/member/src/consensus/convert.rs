//! Converts between etcd's Raft types (`raftpb`) and those of raft-rs (`eraftpb`).
//!
//! The two look alike but are incompatible. raft-rs panics on unknown enum values, numbers configuration
//! changes differently (its 2 adds a learner; etcd's 2 updates a member and 3 adds a learner), and uses
//! message fields 13 to 16 for its own purposes. So all data from disk or network is decoded and validated
//! here first. [`check_message`] has the rules for messages, which those of this member must meet too.
//!
//! raft-rs does decode a proposed configuration change, but only to see whether it leaves a joint
//! configuration. It gets a placeholder with that one property ([`conf_change_placeholder`]). The real bytes travel in the
//! entry's `context` field, which etcd lacks, and are moved back on the way out.

use bytes::Bytes;
use kvorum_proto::{raftpb, walpb};
use prost::Message as _;
use raft::eraftpb;

/// A non-empty `ConfChangeV2` in raft-rs encoding: one change with all fields zero.
const PLACEHOLDER_CHANGE: &[u8] = &[0x12, 0x00];

/// Reasons a message or entry cannot be passed to raft-rs.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ConvertError {
    /// An entry has a type that etcd does not define.
    #[error("unknown raft entry type {0}")]
    EntryType(i32),
    /// A message has a type that etcd does not define or that never travels between members.
    #[error("raft message type {0} is unknown or must not be sent between members")]
    MessageType(i32),
    /// A configuration change has a type that etcd does not define.
    #[error("unknown configuration change type {0}")]
    ConfChangeType(i32),
    /// A configuration change has a transition that etcd does not define.
    #[error("raft ConfChangeV2 has unknown transition value {0}")]
    Transition(i32),
    /// The data of a configuration change entry does not parse.
    #[error("malformed configuration change in entry {0}")]
    ConfChange(u64),
    /// A Raft message has no sender.
    #[error("raft message has no sender")]
    Sender,
    /// A Raft message has no recipient, or is addressed to its sender.
    #[error("raft message has no recipient other than its sender")]
    Recipient,
    /// A message lacks the term that its type needs, or has one that it must not have.
    #[error("raft message of type {kind} cannot have term {term}")]
    Term {
        /// The Raft message type, as a number.
        kind: i32,
        /// The message's term.
        term: u64,
    },
    /// An append has or follows an entry whose term is zero, or later than its own.
    #[error(
        "raft append of term {leader} cannot refer to an entry with index {index} and term {term}"
    )]
    EntryTerm {
        /// The message's term.
        leader: u64,
        /// The entry's index.
        index: u64,
        /// The entry's term.
        term: u64,
    },
    /// The number of entries is invalid for the message type.
    #[error("raft message of type {kind} has an invalid number of entries: {entries}")]
    EntryCount {
        /// The Raft message type, as a number.
        kind: i32,
        /// The number of entries in the message.
        entries: usize,
    },
    /// Entries are not consecutive, or their terms decrease.
    #[error(
        "raft entries are out of order: found index {found} with term {term}, expected index \
         {expected} and a term that does not decrease"
    )]
    EntryOrder {
        /// The expected log index.
        expected: u64,
        /// The entry's index.
        found: u64,
        /// The entry's term.
        term: u64,
    },
    /// A snapshot message arrived among ordinary messages.
    #[error("raft snapshot message arrived outside a snapshot transfer")]
    UnexpectedSnapshot,
    /// The message of a snapshot transfer has the wrong type or no snapshot metadata.
    #[error("raft message of a snapshot transfer describes no snapshot")]
    MissingSnapshot,
    /// A snapshot's index or term is zero, or its term is later than the message's.
    #[error("raft snapshot has an impossible log position: index {index}, term {term}")]
    SnapshotPosition {
        /// The index of the snapshot's last entry.
        index: u64,
        /// The term of that entry.
        term: u64,
    },
    /// A snapshot's configuration is invalid or joint.
    #[error("raft snapshot has an invalid membership configuration")]
    Configuration,
}

/// Validates an entry and converts it for raft-rs.
///
/// # Errors
/// An unknown type, or a configuration change that does not parse or has unknown values.
pub(crate) fn entry_from_wire(entry: raftpb::Entry) -> Result<eraftpb::Entry, ConvertError> {
    let kind = entry.r#type.unwrap_or_default();
    let mut out = eraftpb::Entry {
        term: entry.term(),
        index: entry.index(),
        ..Default::default()
    };
    let data = entry.data.unwrap_or_default();
    out.entry_type = match raftpb::EntryType::try_from(kind) {
        Ok(raftpb::EntryType::EntryNormal) => {
            out.data = data;
            return Ok(out);
        }
        Ok(raftpb::EntryType::EntryConfChange) => eraftpb::EntryType::EntryConfChange,
        Ok(raftpb::EntryType::EntryConfChangeV2) => eraftpb::EntryType::EntryConfChangeV2,
        Err(_) => return Err(ConvertError::EntryType(kind)),
    };
    out.data = conf_change_placeholder(out.entry_type, &data, out.index)?;
    out.context = data;
    Ok(out)
}

/// Converts a raft-rs entry to etcd's type. Like etcd, writes zero fields but omits empty data.
pub(crate) fn entry_to_wire(entry: eraftpb::Entry) -> raftpb::Entry {
    let (kind, data) = match entry.entry_type {
        eraftpb::EntryType::EntryNormal => (raftpb::EntryType::EntryNormal, entry.data),
        eraftpb::EntryType::EntryConfChange => (raftpb::EntryType::EntryConfChange, entry.context),
        eraftpb::EntryType::EntryConfChangeV2 => {
            (raftpb::EntryType::EntryConfChangeV2, entry.context)
        }
    };
    raftpb::Entry {
        r#type: Some(kind as i32),
        term: Some(entry.term),
        index: Some(entry.index),
        data: (!data.is_empty()).then_some(data),
    }
}

/// Validates a configuration change and returns the placeholder for raft-rs, which is an empty change exactly
/// if the real one is.
fn conf_change_placeholder(
    kind: eraftpb::EntryType,
    data: &Bytes,
    index: u64,
) -> Result<Bytes, ConvertError> {
    if kind == eraftpb::EntryType::EntryConfChange {
        let change = raftpb::ConfChange::decode(data.clone())
            .map_err(|_| ConvertError::ConfChange(index))?;
        parse_change_type(change.r#type)?;
        // raft-rs treats every V1 change as non-empty.
        return Ok(Bytes::new());
    }
    let change =
        raftpb::ConfChangeV2::decode(data.clone()).map_err(|_| ConvertError::ConfChange(index))?;
    let transition = change.transition.unwrap_or_default();
    if raftpb::ConfChangeTransition::try_from(transition).is_err() {
        return Err(ConvertError::Transition(transition));
    }
    for single in &change.changes {
        parse_change_type(single.r#type)?;
    }
    let empty = change.changes.is_empty();
    Ok(if empty {
        Bytes::new()
    } else {
        Bytes::from_static(PLACEHOLDER_CHANGE)
    })
}

fn parse_change_type(kind: Option<i32>) -> Result<raftpb::ConfChangeType, ConvertError> {
    let kind = kind.unwrap_or_default();
    raftpb::ConfChangeType::try_from(kind).map_err(|_| ConvertError::ConfChangeType(kind))
}

/// Converts a configuration change for raft-rs. Returns `None` if the voters and learners stay the same: for
/// a URL update, or a change that apply rejected (node ID 0).
///
/// # Errors
/// An unknown change type.
pub(crate) fn conf_change_from_wire(
    change: &raftpb::ConfChange,
) -> Result<Option<eraftpb::ConfChange>, ConvertError> {
    let kind = match parse_change_type(change.r#type)? {
        raftpb::ConfChangeType::ConfChangeUpdateNode => return Ok(None),
        raftpb::ConfChangeType::ConfChangeAddNode => eraftpb::ConfChangeType::AddNode,
        raftpb::ConfChangeType::ConfChangeRemoveNode => eraftpb::ConfChangeType::RemoveNode,
        raftpb::ConfChangeType::ConfChangeAddLearnerNode => eraftpb::ConfChangeType::AddLearnerNode,
    };
    if change.node_id() == 0 {
        return Ok(None);
    }
    let mut out = eraftpb::ConfChange {
        node_id: change.node_id(),
        ..Default::default()
    };
    out.set_change_type(kind);
    Ok(Some(out))
}

pub(crate) fn hard_state_to_wire(state: &eraftpb::HardState) -> raftpb::HardState {
    raftpb::HardState {
        term: Some(state.term),
        vote: Some(state.vote),
        commit: Some(state.commit),
    }
}

/// Sorts the voter and learner lists, which raft-rs returns in hash order.
pub(crate) fn conf_state_to_wire(state: &eraftpb::ConfState) -> raftpb::ConfState {
    let sorted = |ids: &[u64]| {
        let mut ids = ids.to_vec();
        ids.sort_unstable();
        ids
    };
    raftpb::ConfState {
        voters: sorted(&state.voters),
        learners: sorted(&state.learners),
        voters_outgoing: sorted(&state.voters_outgoing),
        learners_next: sorted(&state.learners_next),
        auto_leave: Some(state.auto_leave),
    }
}

pub(crate) fn conf_state_from_wire(state: &raftpb::ConfState) -> eraftpb::ConfState {
    eraftpb::ConfState {
        voters: state.voters.clone(),
        learners: state.learners.clone(),
        voters_outgoing: state.voters_outgoing.clone(),
        learners_next: state.learners_next.clone(),
        auto_leave: state.auto_leave(),
        ..Default::default()
    }
}

/// Checks all that can be told from a message alone, and returns its type. Snapshots have [`check_snapshot_message`].
///
/// # Errors
/// [`ConvertError`] for anything that raft-rs or etcd would panic on or misinterpret.
pub(crate) fn check_message(
    message: &raftpb::Message,
) -> Result<eraftpb::MessageType, ConvertError> {
    let kind = message_type_from_wire(message.r#type.unwrap_or_default())?;
    check_sender_and_recipient(kind, message)?;
    if kind == eraftpb::MessageType::MsgSnapshot {
        return Err(ConvertError::UnexpectedSnapshot);
    }
    check_entry_count_and_order(kind, message)?;
    check_terms(kind, message)?;
    for entry in &message.entries {
        // A normal entry is always valid. Any other is converted here only to see whether that fails.
        if entry.r#type.unwrap_or_default() != raftpb::EntryType::EntryNormal as i32 {
            entry_from_wire(entry.clone())?;
        }
    }
    Ok(kind)
}

fn check_sender_and_recipient(
    kind: eraftpb::MessageType,
    message: &raftpb::Message,
) -> Result<(), ConvertError> {
    use eraftpb::MessageType::{MsgPropose, MsgReadIndex, MsgTransferLeader};
    // A follower forwards these to its leader without changing `from`.
    let may_return = matches!(kind, MsgPropose | MsgReadIndex | MsgTransferLeader);
    if message.from() == 0 {
        Err(ConvertError::Sender)
    } else if message.to() == 0 || (message.to() == message.from() && !may_return) {
        Err(ConvertError::Recipient)
    } else {
        Ok(())
    }
}

/// raft-rs takes a message without a term for a local one, and term 0 for that of any entry outside its log.
fn check_terms(kind: eraftpb::MessageType, message: &raftpb::Message) -> Result<(), ConvertError> {
    use eraftpb::MessageType as Kind;
    let term = message.term();
    let fits = match kind {
        Kind::MsgPropose => true,
        Kind::MsgReadIndex => term == 0,
        // See `notice` and `refusals`.
        Kind::MsgRequestPreVoteResponse | Kind::MsgReadIndexResp if message.reject() => true,
        _ => term > 0,
    };
    if !fits {
        let kind = kind as i32;
        return Err(ConvertError::Term { kind, term });
    }
    if kind != Kind::MsgAppend {
        return Ok(());
    }
    // The terms in between are in order.
    let ends = [message.entries.first(), message.entries.last()];
    let ends = ends.into_iter().flatten().map(|it| (it.index(), it.term()));
    let mut positions = std::iter::once((message.index(), message.log_term())).chain(ends);
    let leader = term;
    match positions.find(|&(index, term)| term > leader || (index == 0) != (term == 0)) {
        Some((index, term)) => Err(ConvertError::EntryTerm {
            leader,
            index,
            term,
        }),
        None => Ok(()),
    }
}

/// Validates a peer's message and converts it for raft-rs.
///
/// # Errors
/// See [`check_message`].
pub(crate) fn message_from_wire(
    message: raftpb::Message,
) -> Result<eraftpb::Message, ConvertError> {
    let kind = check_message(&message)?;
    let mut out = eraftpb::Message {
        msg_type: kind,
        to: message.to(),
        from: message.from(),
        term: message.term(),
        log_term: message.log_term(),
        index: message.index(),
        commit: message.commit(),
        reject: message.reject(),
        reject_hint: message.reject_hint(),
        ..Default::default()
    };
    let entries: Vec<_> = message
        .entries
        .into_iter()
        .map(entry_from_wire)
        .collect::<Result<_, ConvertError>>()?;
    out.set_entries(entries.into());
    out.context = message.context.unwrap_or_default();
    Ok(out)
}

/// Checks the message of a snapshot transfer, and returns the snapshot's metadata.
///
/// # Errors
/// [`ConvertError`] for anything that raft-rs or etcd would panic on or misinterpret.
pub(crate) fn check_snapshot_message(
    message: &raftpb::Message,
) -> Result<&raftpb::SnapshotMetadata, ConvertError> {
    if message.r#type.unwrap_or_default() != raftpb::MessageType::MsgSnap as i32 {
        return Err(ConvertError::MissingSnapshot);
    }
    check_sender_and_recipient(eraftpb::MessageType::MsgSnapshot, message)?;
    let metadata = message
        .snapshot
        .as_ref()
        .and_then(|snapshot| snapshot.metadata.as_ref())
        .ok_or(ConvertError::MissingSnapshot)?;
    if metadata.index() == 0 || metadata.term() == 0 || metadata.term() > message.term() {
        return Err(ConvertError::SnapshotPosition {
            index: metadata.index(),
            term: metadata.term(),
        });
    }
    validate_snapshot_conf_state(&metadata.conf_state.clone().unwrap_or_default())?;
    Ok(metadata)
}

/// Validates a snapshot message and converts it for raft-rs, which sees only the metadata.
///
/// # Errors
/// See [`check_snapshot_message`].
pub(crate) fn snapshot_message_from_wire(
    message: &raftpb::Message,
) -> Result<eraftpb::Message, ConvertError> {
    let metadata = check_snapshot_message(message)?;
    let conf_state = metadata.conf_state.clone().unwrap_or_default();
    let mut converted = eraftpb::SnapshotMetadata {
        index: metadata.index(),
        term: metadata.term(),
        ..Default::default()
    };
    converted.set_conf_state(conf_state_from_wire(&conf_state));
    let mut snapshot = eraftpb::Snapshot::default();
    snapshot.set_metadata(converted);
    let mut out = eraftpb::Message {
        msg_type: eraftpb::MessageType::MsgSnapshot,
        to: message.to(),
        from: message.from(),
        term: message.term(),
        ..Default::default()
    };
    out.set_snapshot(snapshot);
    Ok(out)
}

/// Requires at least one voter, unique nonzero IDs, and no joint configuration.
fn validate_snapshot_conf_state(state: &raftpb::ConfState) -> Result<(), ConvertError> {
    let mut members: Vec<u64> = [&state.voters[..], &state.learners[..]].concat();
    members.sort_unstable();
    let is_simple = state.voters_outgoing.is_empty() && state.learners_next.is_empty();
    let unique = members.windows(2).all(|pair| pair[0] != pair[1]);
    if is_simple && unique && !state.voters.is_empty() && members[0] != 0 {
        Ok(())
    } else {
        Err(ConvertError::Configuration)
    }
}

/// Checks number and order of the entries of a message.
fn check_entry_count_and_order(
    kind: eraftpb::MessageType,
    message: &raftpb::Message,
) -> Result<(), ConvertError> {
    let entries = message.entries.len();
    let fits = match kind {
        eraftpb::MessageType::MsgPropose => entries > 0,
        eraftpb::MessageType::MsgReadIndex | eraftpb::MessageType::MsgReadIndexResp => entries == 1,
        eraftpb::MessageType::MsgAppend => {
            return check_entry_order(message.index(), message.log_term(), &message.entries);
        }
        _ => entries == 0,
    };
    if fits {
        Ok(())
    } else {
        let kind = kind as i32;
        Err(ConvertError::EntryCount { kind, entries })
    }
}

/// Checks that entries follow `index` without gaps and that terms never decrease.
///
/// # Errors
/// [`ConvertError::EntryOrder`] with the first entry out of order.
pub(crate) fn check_entry_order(
    index: u64,
    term: u64,
    entries: &[raftpb::Entry],
) -> Result<(), ConvertError> {
    let (mut index, mut term) = (index, term);
    for entry in entries {
        let expected = index.saturating_add(1);
        if entry.index() != expected || entry.term() < term {
            let (found, term) = (entry.index(), entry.term());
            return Err(ConvertError::EntryOrder {
                expected,
                found,
                term,
            });
        }
        (index, term) = (entry.index(), entry.term());
    }
    Ok(())
}

/// Message types up to 18 have the same numbers in etcd and raft-rs. Higher and local-only types are
/// rejected.
fn message_type_from_wire(number: i32) -> Result<eraftpb::MessageType, ConvertError> {
    let Ok(kind) = raftpb::MessageType::try_from(number) else {
        return Err(ConvertError::MessageType(number));
    };
    Ok(match kind {
        raftpb::MessageType::MsgProp => eraftpb::MessageType::MsgPropose,
        raftpb::MessageType::MsgApp => eraftpb::MessageType::MsgAppend,
        raftpb::MessageType::MsgAppResp => eraftpb::MessageType::MsgAppendResponse,
        raftpb::MessageType::MsgVote => eraftpb::MessageType::MsgRequestVote,
        raftpb::MessageType::MsgVoteResp => eraftpb::MessageType::MsgRequestVoteResponse,
        raftpb::MessageType::MsgSnap => eraftpb::MessageType::MsgSnapshot,
        raftpb::MessageType::MsgHeartbeat => eraftpb::MessageType::MsgHeartbeat,
        raftpb::MessageType::MsgHeartbeatResp => eraftpb::MessageType::MsgHeartbeatResponse,
        raftpb::MessageType::MsgTransferLeader => eraftpb::MessageType::MsgTransferLeader,
        raftpb::MessageType::MsgTimeoutNow => eraftpb::MessageType::MsgTimeoutNow,
        raftpb::MessageType::MsgReadIndex => eraftpb::MessageType::MsgReadIndex,
        raftpb::MessageType::MsgReadIndexResp => eraftpb::MessageType::MsgReadIndexResp,
        raftpb::MessageType::MsgPreVote => eraftpb::MessageType::MsgRequestPreVote,
        raftpb::MessageType::MsgPreVoteResp => eraftpb::MessageType::MsgRequestPreVoteResponse,
        raftpb::MessageType::MsgHup
        | raftpb::MessageType::MsgBeat
        | raftpb::MessageType::MsgUnreachable
        | raftpb::MessageType::MsgSnapStatus
        | raftpb::MessageType::MsgCheckQuorum
        | raftpb::MessageType::MsgStorageAppend
        | raftpb::MessageType::MsgStorageAppendResp
        | raftpb::MessageType::MsgStorageApply
        | raftpb::MessageType::MsgStorageApplyResp
        | raftpb::MessageType::MsgForgetLeader => return Err(ConvertError::MessageType(number)),
    })
}

/// Converts a snapshot's metadata, but not its data.
fn snapshot_to_wire(snapshot: &eraftpb::Snapshot) -> raftpb::Snapshot {
    let metadata = snapshot.get_metadata();
    raftpb::Snapshot {
        data: None,
        metadata: Some(raftpb::SnapshotMetadata {
            conf_state: Some(conf_state_to_wire(metadata.get_conf_state())),
            index: Some(metadata.index),
            term: Some(metadata.term),
        }),
    }
}

pub(crate) fn snapshot_to_wal_record(snapshot: &eraftpb::Snapshot) -> walpb::Snapshot {
    let metadata = snapshot.get_metadata();
    walpb::Snapshot {
        index: Some(metadata.index),
        term: Some(metadata.term),
        conf_state: Some(conf_state_to_wire(metadata.get_conf_state())),
    }
}

/// Drops the fields that only raft-rs has: priority, commit term and snapshot request.
pub(crate) fn message_to_wire(mut message: eraftpb::Message) -> raftpb::Message {
    let entries: Vec<_> = message.take_entries().into();
    let context = message.take_context();
    let is_snapshot = message.msg_type == eraftpb::MessageType::MsgSnapshot;
    let snapshot = is_snapshot.then(|| snapshot_to_wire(message.get_snapshot()));
    raftpb::Message {
        r#type: Some(message.msg_type as i32),
        to: Some(message.to),
        from: Some(message.from),
        term: Some(message.term),
        log_term: Some(message.log_term),
        index: Some(message.index),
        entries: entries.into_iter().map(entry_to_wire).collect(),
        commit: Some(message.commit),
        snapshot,
        reject: Some(message.reject),
        reject_hint: Some(message.reject_hint),
        context: (!context.is_empty()).then_some(context),
        vote: None,
        responses: Vec::new(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn entry_with_data(kind: raftpb::EntryType, data: Vec<u8>) -> raftpb::Entry {
        raftpb::Entry {
            r#type: Some(kind as i32),
            term: Some(1),
            index: Some(1),
            data: (!data.is_empty()).then(|| data.into()),
        }
    }

    fn conf_change(kind: i32, node: u64) -> raftpb::ConfChange {
        raftpb::ConfChange {
            id: Some(7),
            r#type: Some(kind),
            node_id: Some(node),
            context: None,
        }
    }

    fn message(kind: i32, entries: Vec<raftpb::Entry>) -> raftpb::Message {
        raftpb::Message {
            r#type: Some(kind),
            from: Some(2),
            to: Some(1),
            entries,
            ..Default::default()
        }
    }

    #[test]
    fn log_entries_round_trip_through_raft_rs_types() {
        let v2 = raftpb::ConfChangeV2 {
            changes: vec![raftpb::ConfChangeSingle {
                r#type: Some(3),
                node_id: Some(9),
            }],
            ..Default::default()
        };
        for entry in [
            entry_with_data(raftpb::EntryType::EntryNormal, vec![]),
            entry_with_data(raftpb::EntryType::EntryNormal, b"put".to_vec()),
            entry_with_data(
                raftpb::EntryType::EntryConfChange,
                conf_change(2, 5).encode_to_vec(),
            ),
            entry_with_data(raftpb::EntryType::EntryConfChangeV2, v2.encode_to_vec()),
            entry_with_data(raftpb::EntryType::EntryConfChangeV2, vec![]),
        ] {
            let converted = entry_from_wire(entry.clone()).expect("known types");
            assert_eq!(entry_to_wire(converted), entry);
        }
    }

    #[test]
    fn raft_conversion_rejects_unknown_enum_values() {
        let normal = |kind| raftpb::Entry {
            r#type: Some(kind),
            ..Default::default()
        };
        assert_eq!(entry_from_wire(normal(3)), Err(ConvertError::EntryType(3)));
        assert_eq!(
            entry_from_wire(normal(-1)),
            Err(ConvertError::EntryType(-1))
        );
        let bad = entry_with_data(
            raftpb::EntryType::EntryConfChange,
            conf_change(4, 5).encode_to_vec(),
        );
        assert_eq!(entry_from_wire(bad), Err(ConvertError::ConfChangeType(4)));
        let torn = entry_with_data(raftpb::EntryType::EntryConfChange, vec![0x22, 0xff]);
        assert_eq!(entry_from_wire(torn), Err(ConvertError::ConfChange(1)));
        let v2 = raftpb::ConfChangeV2 {
            transition: Some(3),
            ..Default::default()
        };
        let bad = entry_with_data(raftpb::EntryType::EntryConfChangeV2, v2.encode_to_vec());
        assert_eq!(entry_from_wire(bad), Err(ConvertError::Transition(3)));
        for kind in [24, -1, 0, 1, 10, 11, 12, 19, 20, 21, 22, 23] {
            assert_eq!(
                message_from_wire(message(kind, vec![])),
                Err(ConvertError::MessageType(kind))
            );
        }
        assert_eq!(
            conf_change_from_wire(&conf_change(9, 5)),
            Err(ConvertError::ConfChangeType(9))
        );
    }

    #[test]
    fn messages_that_would_panic_raft_rs_are_rejected() {
        for (kind, count) in [(2, 0), (15, 0), (15, 2), (8, 1)] {
            let entries = vec![raftpb::Entry::default(); count];
            assert_eq!(
                message_from_wire(message(kind, entries)),
                Err(ConvertError::EntryCount {
                    kind,
                    entries: count
                })
            );
        }
        let gap = vec![raftpb::Entry {
            index: Some(2),
            term: Some(1),
            ..Default::default()
        }];
        assert_eq!(
            message_from_wire(message(3, gap)),
            Err(ConvertError::EntryOrder {
                expected: 1,
                found: 2,
                term: 1
            })
        );
        let sender = raftpb::Message {
            from: None,
            ..message(8, vec![])
        };
        assert_eq!(message_from_wire(sender), Err(ConvertError::Sender));
    }

    #[test]
    fn messages_with_impossible_terms_or_recipients_are_rejected() {
        let check = |kind, (term, index, log_term), entry_term: Option<u64>| {
            let entry = |term| raftpb::Entry {
                index: Some(index + 1),
                term: Some(term),
                ..Default::default()
            };
            check_message(&raftpb::Message {
                term: Some(term),
                index: Some(index),
                log_term: Some(log_term),
                ..message(kind, entry_term.map(entry).into_iter().collect())
            })
        };
        assert!(check(3, (2, 0, 0), Some(1)).is_ok());
        assert!(check(3, (2, 5, 2), Some(2)).is_ok());
        for (position, entry_term) in [
            ((2, 5, 0), None),
            ((2, 5, 3), None),
            ((2, 0, 0), Some(0)),
            ((2, 5, 2), Some(3)),
        ] {
            let error = check(3, position, entry_term);
            assert!(matches!(error, Err(ConvertError::EntryTerm { .. })));
        }
        for (kind, term, entry_term) in [(8, 0, None), (5, 0, None), (15, 2, Some(0))] {
            let error = ConvertError::Term { kind, term };
            assert_eq!(check(kind, (term, 0, 0), entry_term), Err(error));
        }
        let own = raftpb::Message {
            to: Some(2),
            ..message(8, vec![])
        };
        assert_eq!(check_message(&own), Err(ConvertError::Recipient));
    }

    #[test]
    fn conf_change_type_numbers_match_etcd() {
        let kind = |number, node| {
            conf_change_from_wire(&conf_change(number, node))
                .expect("known type")
                .map(|c| c.change_type)
        };
        assert_eq!(kind(0, 5), Some(eraftpb::ConfChangeType::AddNode));
        assert_eq!(kind(1, 5), Some(eraftpb::ConfChangeType::RemoveNode));
        assert_eq!(kind(2, 5), None, "a URL update does not affect Raft");
        assert_eq!(kind(3, 5), Some(eraftpb::ConfChangeType::AddLearnerNode));
        assert_eq!(kind(0, 0), None, "a refused change changes nothing");
    }
}
