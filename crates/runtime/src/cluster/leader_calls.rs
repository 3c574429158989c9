//! Calls that a follower makes to the leader's peer port.

use std::time::Duration;

use kvorum_proto::ids::MemberId;
use tokio::time::sleep;

use crate::MemberHandle;

const LEADER_POLL_INTERVAL: Duration = Duration::from_millis(50);

/// Tries `call` on each peer URL of the leader until it returns a result. Gives up as soon as another member
/// leads, because a frozen or unreachable leader would hold the call until its timeout.
pub(super) async fn call_leader<T, F: Future<Output = Option<T>>>(
    member: &MemberHandle,
    call: impl Fn(String) -> F,
) -> Option<T> {
    let leader = member.leader();
    let urls = member.with_read_view(|view| {
        let leader = view.cluster.membership.member(leader);
        leader.map(|it| it.peer_urls.clone())
    })?;
    for url in urls {
        tokio::select! {
            result = call(url) => if result.is_some() {
                return result;
            },
            () = wait_for_successor(member, leader) => break,
        }
    }
    None
}

async fn wait_for_successor(member: &MemberHandle, leader: MemberId) {
    while [leader, MemberId(0)].contains(&member.leader()) {
        sleep(LEADER_POLL_INTERVAL).await;
    }
}
