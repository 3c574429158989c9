//! Guesses why a proposal timed out.
//!
//! Source: etcd v3.7.1 `server/etcdserver/server.go` (`parseProposeCtxErr`), `util.go` (`isConnectedToQuorumSince`).

use std::time::{Duration, Instant};

use kvorum_member::apply::RequestError;
use kvorum_member::cluster::ClusterMember;
use kvorum_proto::ids::MemberId;

use crate::PublishedState;
use crate::peer::PeerLinks;

/// `elected_at` is when the latest leader was elected, if any.
pub(crate) fn classify_proposal_timeout(
    (published, links): (&PublishedState, &PeerLinks),
    received_at: Instant,
    elected_at: Option<Instant>,
    election_timeout: Duration,
) -> RequestError {
    let stayed_connected = |id: MemberId| {
        let active = links.active_since(id);
        active.is_some_and(|active| active < received_at)
    };
    let leader = published.leader();
    if arrived_shortly_before_election(received_at, elected_at, election_timeout) {
        return RequestError::TimeoutDueToLeaderFail;
    }
    // A leader depends on a majority of the members, and a follower only on its link to the leader.
    let was_connected = if leader == published.identity().member {
        let view = published.read_view();
        let members = || view.cluster.membership.members().map(ClusterMember::id);
        let connected = members().filter(|id| *id == leader || stayed_connected(*id));
        connected.count() > members().count() / 2
    } else {
        stayed_connected(leader)
    };
    match was_connected || leader == MemberId(0) {
        true => RequestError::Timeout,
        false => RequestError::TimeoutDueToConnectionLost,
    }
}

/// Whether the request arrived so shortly before an election that the old leader had probably failed.
fn arrived_shortly_before_election(
    received_at: Instant,
    elected_at: Option<Instant>,
    election_timeout: Duration,
) -> bool {
    elected_at.is_some_and(|elected_at| {
        received_at < elected_at
            && elected_at.saturating_duration_since(received_at) < 2 * election_timeout
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn request_is_linked_to_election_only_if_it_arrived_shortly_before() {
        let start = Instant::now();
        let at = |seconds| start + Duration::from_secs(seconds);
        let check = |since, elected: Option<u64>, expected: bool| {
            let found =
                arrived_shortly_before_election(at(since), elected.map(at), Duration::from_secs(1));
            assert_eq!(found, expected, "{since} {elected:?}");
        };
        check(10, None, false);
        check(10, Some(9), false);
        check(10, Some(10), false);
        check(10, Some(11), true);
        check(10, Some(12), false);
    }
}
