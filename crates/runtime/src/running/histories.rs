//! Compares this member's Raft log with the peers' logs after a restart. See `require_history_check` in
//! consensus for the reason.

use std::time::Duration;

use kvorum_member::cluster::ClusterMember;
use kvorum_member::consensus::HistoryCheck;
use kvorum_member::core::CoreInput;
use kvorum_member::recovery::PeerAnswer;
use kvorum_proto::ids::{LogIndex, MemberId};
use kvorum_proto::raftpb::Entry;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, timeout};
use tracing::warn;

use crate::MemberHandle;
use crate::peer::position::fetch_position;
use crate::peer::rpc::{self, EntryAnswer, EntryId, PeerEntry};

const RESPONSE_TIMEOUT: Duration = HistoryCheck::RESPONSE_TIMEOUT;

/// How often to check whether replay has produced a membership yet.
const POLL_INTERVAL: Duration = Duration::from_millis(2);

pub(super) async fn compare_log_with_all_peers(member: MemberHandle) {
    let deadline = Instant::now() + RESPONSE_TIMEOUT;
    let membership = loop {
        let membership = member.read_view().cluster.membership.clone();
        if membership.members().next().is_some() || Instant::now() > deadline {
            break membership;
        }
        sleep(POLL_INTERVAL).await;
    };
    let local = member.identity().member;
    let mut tasks = JoinSet::new();
    for peer in membership.members().filter(|peer| peer.id() != local) {
        tasks.spawn(compare_log_with_peer(member.clone(), peer.clone()));
    }
    // A clone must not acknowledge or vote in the name of the original, so this comes before all results.
    if let Some(own) = membership.member(local).filter(|_| !tasks.is_empty())
        && is_original_running(&member, own).await
    {
        return member.send_core_input(CoreInput::History(HistoryCheck::Cloned));
    }
    while let Some(compared) = tasks.join_next().await {
        if let Ok(history) = compared {
            member.send_core_input(CoreInput::History(history));
        }
    }
    member.send_core_input(CoreInput::History(HistoryCheck::Compared));
}

/// Whether another process answers as this member at the peer URLs that the cluster has for it.
async fn is_original_running(member: &MemberHandle, own: &ClusterMember) -> bool {
    let dialer = member.dialer();
    let answer = timeout(RESPONSE_TIMEOUT, fetch_position(&dialer, &own.peer_urls)).await;
    let (Ok(PeerAnswer::Position(theirs)), Some(ours)) = (answer, member.position().await) else {
        return false;
    };
    ours.is_clone_of(&theirs)
}

async fn compare_log_with_peer(member: MemberHandle, peer: ClusterMember) -> HistoryCheck {
    let inconclusive = HistoryCheck::Inconclusive(peer.id());
    let last = latest_committed_entry_up_to(&member, LogIndex(u64::MAX)).await;
    let last = last.map(|entry| LogIndex(entry.index()));
    let (Some(last), Some(links)) = (last, member.peer_links()) else {
        return inconclusive;
    };
    for url in &peer.peer_urls {
        // An ID protects the member meanwhile, and elections should not wait for a name server without need.
        if member.history().id().is_none() {
            member.dialer().look_up(url).await;
        }
        let answer = rpc::fetch_committed_entry(links.local_context(), url, last, RESPONSE_TIMEOUT);
        let theirs = match answer.await {
            Ok(EntryAnswer::Entry(entry)) if entry.cluster == member.identity().cluster => entry,
            // Elections wait for this comparison, so the news arrives before other removed members can elect this one.
            Ok(EntryAnswer::Removed(history)) => {
                member.send_core_input(CoreInput::Removed(peer.id(), history));
                return inconclusive;
            }
            Ok(_) => return inconclusive,
            // Only a failed request is worth repeating at the peer's next URL.
            Err(_) => continue,
        };
        let index = LogIndex(theirs.id.index);
        let ours = latest_committed_entry_up_to(&member, index).await;
        // The peer may have answered with an earlier entry. Only entries at the same index can be
        // compared, and this member may no longer hold that one.
        let Some(ours) = ours.filter(|ours| ours.index() == index.0) else {
            return inconclusive;
        };
        let result = compare_entries(&ours, peer.id(), &theirs);
        if !matches!(result, HistoryCheck::Differs(_)) {
            return result;
        }
        warn!(peer = %peer.id(), index = index.0, "a peer has a different committed entry at the same log index");
        let response = rpc::fetch_members(&member.dialer(), url, RESPONSE_TIMEOUT).await;
        let listed = response.map(|it| it.members).unwrap_or_default();
        return result.unless_left_out(peer.id(), &listed, member.identity().member);
    }
    inconclusive
}

fn compare_entries(ours: &Entry, peer: MemberId, theirs: &PeerEntry) -> HistoryCheck {
    let has_same_request = match &theirs.data {
        Some(data) => ours.data() == data,
        // The peer has refused to show the entry's data, so the request ID stands in for it.
        None => EntryId::of(ours).request == theirs.id.request,
    };
    HistoryCheck::of_entry(ours, peer, theirs.id.term, has_same_request)
}

async fn latest_committed_entry_up_to(member: &MemberHandle, up_to: LogIndex) -> Option<Entry> {
    let entry = member.query_core(move |core| core.last_committed_entry_up_to(up_to));
    entry.await.flatten()
}

#[cfg(test)]
mod tests {
    use kvorum_proto::etcdserverpb::{InternalRaftRequest, RequestHeader};
    use kvorum_proto::ids::{ClusterId, MemberId};
    use kvorum_proto::raftpb::{ConfChange, Entry};
    use prost::Message as _;

    use super::{EntryId, HistoryCheck, PeerEntry, compare_entries};

    #[test]
    fn entries_are_told_apart_with_and_without_their_data() {
        let request = |id| InternalRaftRequest {
            header: Some(RequestHeader {
                id,
                ..RequestHeader::default()
            }),
            ..InternalRaftRequest::default()
        };
        let change = |id| ConfChange {
            id: Some(id),
            ..ConfChange::default()
        };
        let entry = |term, data: Vec<u8>| Entry {
            term: Some(term),
            data: Some(data.into()),
            ..Entry::default()
        };
        let entries = [
            entry(2, Vec::new()),
            entry(3, Vec::new()),
            entry(2, request(7).encode_to_vec()),
            entry(2, request(8).encode_to_vec()),
            entry(2, change(9).encode_to_vec()),
        ];
        for (ours, theirs) in entries
            .iter()
            .flat_map(|a| entries.iter().map(move |b| (a, b)))
        {
            for data in [None, theirs.data.clone()] {
                let (cluster, id) = (ClusterId(1), EntryId::of(theirs));
                let shown = PeerEntry { cluster, id, data };
                let peer = MemberId(1);
                let expected = match ours == theirs {
                    true if ours.data().is_empty() => HistoryCheck::Inconclusive(peer),
                    true => HistoryCheck::Matches(peer),
                    false => HistoryCheck::Differs(kvorum_proto::ids::LogIndex(0)),
                };
                let found = compare_entries(ours, peer, &shown);
                assert_eq!(found, expected, "{ours:?} {theirs:?}");
            }
        }
    }
}
