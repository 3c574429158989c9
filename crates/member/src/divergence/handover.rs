//! A diverged member must not lead, since a leader could spread its state through snapshots.

use std::time::Duration;

use kvorum_proto::ids::MemberId;

use crate::cluster::{ClusterMember, Membership};

/// How long a diverged leader waits for one peer to take over before it tries the next.
pub const HANDOVER_TIMEOUT: Duration = Duration::from_secs(1);

/// The voters that the diverged leader `local` asks to take over, in this order.
pub fn successors(membership: &Membership, local: MemberId) -> Vec<MemberId> {
    let voters = membership.voters().map(ClusterMember::id);
    let mut others = Vec::from_iter(voters.filter(|id| *id != local));
    // Starting after this member keeps two diverged members from passing the leadership back and forth.
    others.sort_by_key(|id| (*id < local, *id));
    others
}
