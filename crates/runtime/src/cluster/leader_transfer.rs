//! Transfers leadership on request or at shutdown, and speeds up the first election.
//!
//! Source: etcd v3.7.1 `server/etcdserver/server.go` (`moveLeader`, `TryTransferLeadershipOnShutdown`).

use std::time::{Duration, Instant};

use kvorum_member::condition::{Reason, choose_successor};
use kvorum_member::core;
use kvorum_proto::ids::MemberId;
use tokio::time::{sleep, timeout};
use tracing::{info, warn};

use crate::MemberHandle;
use crate::cluster::reconfigure;

const SHUTDOWN_TRANSFER_TIMEOUT: Duration = Duration::from_millis(500);

/// How long to wait for peers before giving up on fast-forwarding the first election.
/// Source: etcd v3.7.1 `server/etcdserver/server.go`, `adjustTicks`.
const PEERS_WAIT_MAX: Duration = Duration::from_secs(5);
const PEER_POLL_INTERVAL: Duration = Duration::from_millis(50);

/// Starts a transfer of the leadership to `to` and waits until another member leads. Returns that member,
/// which need not be `to`: an election or a later transfer can intervene. The caller must apply a timeout.
pub async fn transfer_leadership(member: &MemberHandle, to: MemberId) -> MemberId {
    let started = Instant::now();
    let from = member.identity().member;
    info!("local-member-id" = %from, "current-leader-member-id" = %from, "transferee-member-id" = %to, "leadership transfer starting");
    member.transfer_leader(to);
    // Between the two leaders there is a time without any, which is not yet the outcome.
    let leader = member
        .wait_for_leader(|it| it != from && it != MemberId(0))
        .await;
    if leader != to {
        warn!("transferee-member-id" = %to, "new-leader-member-id" = %leader, "leadership transfer failed; another member became the leader");
        return leader;
    }
    let took = started.elapsed();
    info!("local-member-id" = %from, "old-leader-member-id" = %from, "new-leader-member-id" = %leader, took = %format_args!("{took:?}"), "leadership transfer finished");
    leader
}

/// Transfers leadership before shutdown, if this member is the leader.
pub async fn transfer_leadership_on_shutdown(member: &MemberHandle) {
    if !member.is_leader() {
        return info!("skipped leadership transfer; local server is not leader");
    }
    let local = member.identity().member;
    let mut peers = reconfigure::replication_progress(member)
        .await
        .unwrap_or_default();
    peers.retain(|it| it.member != local && is_connected(member, it.member));
    let Some(to) = choose_successor(Reason::MustLeave, peers, local) else {
        return info!("skipped leadership transfer for single voting member cluster");
    };
    if timeout(SHUTDOWN_TRANSFER_TIMEOUT, transfer_leadership(member, to))
        .await
        .is_err()
    {
        warn!("leadership transfer failed");
    }
}

/// Shortens the first election timeout once a quorum is connected.
pub async fn fast_forward_first_election(member: MemberHandle) {
    let deadline = Instant::now() + PEERS_WAIT_MAX;
    while Instant::now() < deadline && !member.has_leader() {
        let view = member.read_view();
        let voters = Vec::from_iter(view.cluster.membership.voters());
        let linked = voters.iter().filter(|it| is_connected(&member, it.id()));
        let connected = 1 + linked.count();
        // An early campaign can succeed only if a quorum is connected. A single voter campaigns at once anyway.
        if voters.len() > 1 && connected > voters.len() / 2 {
            info!(
                connected,
                voters = voters.len(),
                "initialized peer connections; fast-forwarding election ticks"
            );
            return member.send_core_input(core::CoreInput::AdvanceElection);
        }
        sleep(PEER_POLL_INTERVAL).await;
    }
}

fn is_connected(member: &MemberHandle, peer: MemberId) -> bool {
    member.peer_links().is_some_and(|it| it.is_connected(peer))
}
