//! Compares the log with the peers' logs after a restart. See `await_histories` in consensus for the reason.

use std::time::Duration;

use kvorum_member::cluster::Member as ClusterMember;
use kvorum_member::consensus::History;
use kvorum_member::core::Input;
use kvorum_proto::ids::{LogIndex, MemberId};
use kvorum_proto::raftpb::Entry;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep};
use tracing::warn;

use crate::Member;
use crate::peer::ask;

/// After this, the member continues without comparing.
const ANSWER_LIMIT: Duration = Duration::from_secs(1);

/// How often to check whether replay has produced a membership yet.
const LOOK_AGAIN: Duration = Duration::from_millis(2);

pub(super) async fn compare(member: Member) {
    let deadline = Instant::now() + ANSWER_LIMIT;
    let membership = loop {
        let membership = member.read_view().cluster.roster.clone();
        if membership.members().next().is_some() || Instant::now() > deadline {
            break membership;
        }
        sleep(LOOK_AGAIN).await;
    };
    let local = member.identity().member;
    let mut tasks = JoinSet::new();
    for peer in membership.members().filter(|peer| peer.id() != local) {
        tasks.spawn(compare_with(member.clone(), peer.clone()));
    }
    while let Some(compared) = tasks.join_next().await {
        if let Ok(history) = compared {
            member.tell_machines(Input::History(history));
        }
    }
    member.tell_machines(Input::History(History::Compared));
}

async fn compare_with(member: Member, peer: ClusterMember) -> History {
    let consistent = History::Fits(peer.id());
    let last = committed_entry(&member, LogIndex(u64::MAX)).await;
    let Some(last) = last.map(|entry| LogIndex(entry.index())) else {
        return consistent;
    };
    for url in &peer.peer_urls {
        let theirs = match ask::entry(&member.dialer(), url, last, ANSWER_LIMIT).await {
            Ok(Some((cluster, entry))) if cluster == member.identity().cluster => entry,
            Ok(_) => return consistent,
            Err(_) => continue,
        };
        let index = LogIndex(theirs.index());
        let ours = committed_entry(&member, index).await;
        let Some(ours) = ours.filter(|ours| ours.index() == index.0) else {
            return consistent;
        };
        if is_same(&ours, &theirs) {
            return consistent;
        }
        warn!(peer = %peer.id(), index = index.0, "a peer has a different committed entry at the same log index");
        let response = ask::members(&member.dialer(), url, ANSWER_LIMIT).await;
        let ids = response.map(|it| it.members.iter().map(ClusterMember::id).collect());
        if has_split_off(ids.ok(), member.identity().member) {
            return consistent;
        }
        return History::Differs(index);
    }
    consistent
}

/// Whether the peer now forms a cluster without this member, as after `--force-new-cluster`, and so will send
/// it nothing. A missing list proves nothing, and stopping a member is safer than mixing histories.
fn has_split_off(peer_members: Option<Vec<MemberId>>, own: MemberId) -> bool {
    peer_members.is_some_and(|peer_members| !peer_members.is_empty() && !peer_members.contains(&own))
}

/// The data of founding entries is ignored, because etcd's tools encode it differently.
fn is_same(ours: &Entry, theirs: &Entry) -> bool {
    ours.term() == theirs.term() && (ours.term() <= 1 || ours.data() == theirs.data())
}

async fn committed_entry(member: &Member, up_to: LogIndex) -> Option<Entry> {
    let entry = member.query(move |core| core.committed_entry(up_to));
    entry.await.flatten()
}

#[cfg(test)]
mod tests {
    use kvorum_proto::ids::MemberId;

    use super::has_split_off;

    #[test]
    fn only_a_member_list_without_this_member_shows_a_split() {
        let (own, other) = (MemberId(1), MemberId(2));
        assert!(has_split_off(Some(vec![other]), own));
        assert!(!has_split_off(Some(vec![other, own]), own));
        assert!(!has_split_off(Some(vec![]), own));
        assert!(!has_split_off(None, own), "the list could not be read");
    }
}
