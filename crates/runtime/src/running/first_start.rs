//! Asking the peers what they know of a member that has taken part in nothing yet; see the module `first_start` of
//! consensus, which decides.

use std::collections::BTreeSet;
use std::time::Duration;

use kvorum_member::cluster::{Member as RosterMember, Replacement};
use kvorum_member::consensus::{PeerRecord, WrongDisk};
use kvorum_member::core::{Core, Input};
use kvorum_proto::ids::MemberId;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep};
use tracing::warn;

use crate::Member;
use crate::bootstrap::{is_started, record_of};
use crate::peer::ask;

/// Time for a peer to answer that takes the call: it may still be reading its own log.
const ANSWER_LIMIT: Duration = Duration::from_secs(10);

/// How long a peer that does not take the call is waited for before an election may be held without it: machines that
/// start together are not up at the same moment.
const PATIENCE: Duration = Duration::from_secs(1);

/// The same for a member that was restored from a snapshot: a peer that was not may be the only one to know better.
const RESTORED_PATIENCE: Duration = Duration::from_secs(3);

/// The revision of a cluster that was not restored.
const EMPTY_REVISION: i64 = 1;

/// Pause before a peer is asked again; it doubles up to [`PAUSE_MAX`].
const PAUSE_MIN: Duration = Duration::from_millis(20);

/// Longest pause. A peer that starts late waits so long for this member.
const PAUSE_MAX: Duration = Duration::from_millis(500);

/// Asks each peer until it has answered, or the member has entries of a leader in its log.
/// `revision`: the one that the member begins with.
pub(super) async fn ask_peers(member: Member, own: RosterMember, revision: i64) {
    let mut known = BTreeSet::new();
    let mut asking = JoinSet::new();
    let mut pause = PAUSE_MIN;
    while member.query(Core::is_first_start).await == Some(true) {
        let roster = member.read_view().cluster;
        for peer in roster.roster.members() {
            if peer.id() != own.id() && known.insert(peer.id()) {
                asking.spawn(ask_peer(
                    member.clone(),
                    own.clone(),
                    revision,
                    peer.clone(),
                ));
            }
        }
        sleep(pause).await;
        pause = (2 * pause).min(PAUSE_MAX);
    }
}

async fn ask_peer(member: Member, own: RosterMember, revision: i64, peer: RosterMember) {
    let mut pause = PAUSE_MIN;
    let patience = if revision > EMPTY_REVISION {
        RESTORED_PATIENCE
    } else {
        PATIENCE
    };
    let patient_until = Instant::now() + patience;
    loop {
        for url in &peer.peer_urls {
            let Some(record) = look_up(&member, &own, revision, url).await else {
                continue;
            };
            if record == PeerRecord::Unreachable && Instant::now() < patient_until {
                continue;
            }
            member.tell_machines(Input::PeerRecord(peer.id(), record));
            if record != PeerRecord::Unreachable {
                return;
            }
        }
        sleep(pause).await;
        pause = (2 * pause).min(PAUSE_MAX);
    }
}

/// What the peer at a URL knows of this member; `None` when it has to be asked again at once.
async fn look_up(
    member: &Member,
    own: &RosterMember,
    revision: i64,
    url: &str,
) -> Option<PeerRecord> {
    let Ok(listed) = ask::members(&member.dialer(), url, ANSWER_LIMIT).await else {
        return Some(PeerRecord::Unreachable);
    };
    let (cluster, members) = (listed.cluster, listed.members);
    if cluster != member.identity().cluster {
        warn!(url, %cluster, "a peer belongs to another cluster");
        return Some(PeerRecord::Unreachable);
    }
    if let Some(other) = listed.founding_revision.filter(|other| *other != revision) {
        // One of them was restored from a snapshot and the other one was not. Most members decide which data the cluster has;
        // once it runs, the others get it or stop.
        warn!(
            url,
            revision,
            peer_revision = other,
            "a peer begins with other data: restore all members of a cluster from the same snapshot"
        );
        return Some(PeerRecord::Unreachable);
    }
    // A founder has nobody in its list until its log has the founding entries. A member that joins has nobody in it
    // until it has a leader, which may have to be elected without it.
    let Some(known) = record_of(&members, own) else {
        return Some(PeerRecord::Unreachable);
    };
    if known.id() != own.id() {
        replaced(member, own, known.id(), &members);
        return None;
    }
    Some(match is_started(known) {
        true => PeerRecord::Started,
        false => PeerRecord::NotStarted,
    })
}

/// The place of this member has another id by now: the one of its flags is gone for good.
fn replaced(member: &Member, own: &RosterMember, id: MemberId, members: &[RosterMember]) {
    let steps = Replacement::of(id, members, &own.name, &own.peer_urls);
    member.disk_failed(format!("{}; {steps}", WrongDisk::Lost));
}
