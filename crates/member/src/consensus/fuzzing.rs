//! The entry point for fuzzing the validation of a peer's Raft messages.

use kvorum_proto::raftpb;

use super::convert::{message_from_wire, message_to_wire, snapshot_message_from_wire};
use super::{reads, refusals};

/// Validates a decoded message and parses its context.
///
/// # Panics
/// If an accepted message does not survive a round trip through etcd's types.
pub fn fuzz_message(message: &raftpb::Message) {
    let _ = snapshot_message_from_wire(message);
    let Ok(accepted) = message_from_wire(message.clone()) else {
        return;
    };
    let _ = reads::parse_requester_and_term(&accepted.context);
    let _ = refusals::decode_ids(&accepted.context).count();
    let again = message_from_wire(message_to_wire(accepted.clone()));
    assert_eq!(again, Ok(accepted));
}
