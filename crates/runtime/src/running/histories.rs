//! Comparing the log with those of the peers after a restart; consensus says why (`await_histories`).

use std::time::Duration;

use kvorum_member::cluster::Member as RosterMember;
use kvorum_member::consensus::History;
use kvorum_member::core::Input;
use kvorum_proto::ids::{LogIndex, MemberId};
use kvorum_proto::raftpb::Entry;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep};
use tracing::warn;

use crate::Member;
use crate::peer::ask;

/// Time for a peer to answer; then the member goes on without a comparison.
const ANSWER_LIMIT: Duration = Duration::from_secs(1);

/// Pause before a look for the first members that a replay brings.
const LOOK_AGAIN: Duration = Duration::from_millis(2);

/// Compares the log with that of each peer that answers.
pub(super) async fn compare(member: Member) {
    let end = Instant::now() + ANSWER_LIMIT;
    let roster = loop {
        let roster = member.read_view().cluster.roster.clone();
        if roster.members().next().is_some() || Instant::now() > end {
            break roster;
        }
        sleep(LOOK_AGAIN).await;
    };
    let this = member.identity().member;
    let mut comparing = JoinSet::new();
    for peer in roster.members().filter(|peer| peer.id() != this) {
        comparing.spawn(compare_with(member.clone(), peer.clone()));
    }
    while let Some(compared) = comparing.join_next().await {
        if let Ok(history) = compared {
            member.tell_machines(Input::History(history));
        }
    }
    member.tell_machines(Input::History(History::Compared));
}

async fn compare_with(member: Member, peer: RosterMember) -> History {
    let fits = History::Fits(peer.id());
    let last = committed_entry(&member, LogIndex(u64::MAX)).await;
    let Some(last) = last.map(|entry| LogIndex(entry.index())) else {
        return fits;
    };
    for url in &peer.peer_urls {
        let theirs = match ask::entry(&member.dialer(), url, last, ANSWER_LIMIT).await {
            Ok(Some((cluster, entry))) if cluster == member.identity().cluster => entry,
            Ok(_) => return fits,
            Err(_) => continue,
        };
        let index = LogIndex(theirs.index());
        let ours = committed_entry(&member, index).await;
        let Some(ours) = ours.filter(|ours| ours.index() == index.0) else {
            return fits;
        };
        if is_same(&ours, &theirs) {
            return fits;
        }
        warn!(peer = %peer.id(), index = index.0, "a peer has another committed entry at an index");
        let listed = ask::members(&member.dialer(), url, ANSWER_LIMIT).await;
        let ids = listed.map(|it| it.members.iter().map(RosterMember::id).collect());
        if has_split_off(ids.ok(), member.identity().member) {
            return fits;
        }
        return History::Differs(index);
    }
    fits
}

/// Whether the member list of a peer shows that it now forms a cluster without this member, as after
/// `--force-new-cluster`. It sends this member nothing then. A list that could not be read proves nothing: a member that
/// stops does less harm than mixed histories.
fn has_split_off(listed: Option<Vec<MemberId>>, own: MemberId) -> bool {
    listed.is_some_and(|listed| !listed.is_empty() && !listed.contains(&own))
}

/// Founding entries are not compared: official tools write them in another form.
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
