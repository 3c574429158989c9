//! On a member's first start, asks its peers whether it has run before. `consensus::first_start` acts on the
//! results.

use std::collections::BTreeSet;
use std::time::Duration;

use kvorum_member::cluster::{Member as ClusterMember, Replacement};
use kvorum_member::consensus::{PeerRecord, WrongDisk};
use kvorum_member::core::{Core, Input};
use kvorum_proto::ids::MemberId;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep};
use tracing::warn;

use crate::Member;
use crate::bootstrap::{is_started, record_of};
use crate::peer::ask;

/// Generous, because a connected peer may still be replaying its WAL.
const ANSWER_LIMIT: Duration = Duration::from_secs(10);

/// How long an unreachable peer holds up the first election. Hosts started together do not come up at the
/// same moment.
const PATIENCE: Duration = Duration::from_secs(1);

/// Longer after a snapshot restore: a peer that was not restored may be the only one able to reveal the
/// mistake.
const RESTORED_PATIENCE: Duration = Duration::from_secs(3);

/// The revision of a cluster that was not restored.
const EMPTY_REVISION: i64 = 1;

const PAUSE_MIN: Duration = Duration::from_millis(20);

/// A peer that starts late may wait this long for this member.
const PAUSE_MAX: Duration = Duration::from_millis(500);

/// Polls each peer until it responds or this member has received entries from a leader. `revision` is this
/// member's initial revision.
pub(super) async fn ask_peers(member: Member, own: ClusterMember, revision: i64) {
    let mut known = BTreeSet::new();
    let mut tasks = JoinSet::new();
    let mut backoff = PAUSE_MIN;
    while member.query(Core::is_first_start).await == Some(true) {
        let cluster = member.read_view().cluster;
        for peer in cluster.roster.members() {
            if peer.id() != own.id() && known.insert(peer.id()) {
                tasks.spawn(ask_peer(
                    member.clone(),
                    own.clone(),
                    revision,
                    peer.clone(),
                ));
            }
        }
        sleep(backoff).await;
        backoff = (2 * backoff).min(PAUSE_MAX);
    }
}

async fn ask_peer(member: Member, own: ClusterMember, revision: i64, peer: ClusterMember) {
    let mut backoff = PAUSE_MIN;
    let grace_period = if revision > EMPTY_REVISION {
        RESTORED_PATIENCE
    } else {
        PATIENCE
    };
    let grace_deadline = Instant::now() + grace_period;
    loop {
        for url in &peer.peer_urls {
            let Some(record) = look_up(&member, &own, revision, url).await else {
                continue;
            };
            if record == PeerRecord::Unreachable && Instant::now() < grace_deadline {
                continue;
            }
            member.tell_machines(Input::PeerRecord(peer.id(), record));
            if record != PeerRecord::Unreachable {
                return;
            }
        }
        sleep(backoff).await;
        backoff = (2 * backoff).min(PAUSE_MAX);
    }
}

/// Returns `None` if this member has been replaced, in which case it is stopped.
async fn look_up(
    member: &Member,
    own: &ClusterMember,
    revision: i64,
    url: &str,
) -> Option<PeerRecord> {
    let Ok(response) = ask::members(&member.dialer(), url, ANSWER_LIMIT).await else {
        return Some(PeerRecord::Unreachable);
    };
    let (cluster, members) = (response.cluster, response.members);
    if cluster != member.identity().cluster {
        warn!(url, %cluster, "a peer belongs to another cluster");
        return Some(PeerRecord::Unreachable);
    }
    if let Some(other) = response.founding_revision.filter(|other| *other != revision) {
        // They were not restored from the same snapshot. The majority determines the cluster's data, and the
        // other members then receive it or stop.
        warn!(
            url,
            revision,
            peer_revision = other,
            "a peer has different initial data: restore all members of a cluster from the same snapshot"
        );
        return Some(PeerRecord::Unreachable);
    }
    // A founding peer's list is empty until it has the founding entries. A joining peer's is empty until
    // there is a leader, which may have to be elected without it.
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

/// Our peer URL now belongs to member `id`, so the id derived from our flags is permanently invalid.
fn replaced(member: &Member, own: &ClusterMember, id: MemberId, members: &[ClusterMember]) {
    let steps = Replacement::of(id, members, &own.name, &own.peer_urls);
    member.disk_failed(format!("{}; {steps}", WrongDisk::Lost));
}
