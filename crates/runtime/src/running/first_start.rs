//! On a member's first start, asks its peers whether it has run before. `consensus::first_start` acts on the
//! results.

use std::collections::BTreeSet;
use std::time::Duration;

use kvorum_member::cluster::{ClusterMember, ReplacementInstructions};
use kvorum_member::consensus::{DataDirMismatch, StartStatusAtPeer};
use kvorum_member::core::{Core, CoreInput};
use kvorum_member::stop::{FatalError, StopCause};
use kvorum_proto::ids::MemberId;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep};
use tracing::warn;

use crate::MemberHandle;
use crate::bootstrap::find_resolving;
use crate::peer::{PeerLinks, rpc};

/// Timeout of a peer's response during the first-start check. Generous, because a connected peer may still be
/// replaying its WAL.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(10);

/// The initial revision of a cluster that was not restored from a snapshot.
const EMPTY_REVISION: i64 = 1;

const BACKOFF_MIN: Duration = Duration::from_millis(20);

/// Maximum delay between first-start requests to a peer. A peer that starts late may wait this long for this
/// member.
const BACKOFF_MAX: Duration = Duration::from_millis(500);

/// Interval between two warnings that a founder is missing.
const WARNING_INTERVAL: Duration = Duration::from_secs(30);

/// Polls each peer until it responds or this member has received entries from a leader. `revision` is this
/// member's initial revision.
pub(super) async fn verify_first_start_with_peers(
    member: MemberHandle,
    own: ClusterMember,
    (revision, requires_all_founders): (i64, bool),
) {
    let mut known = BTreeSet::new();
    let mut tasks = JoinSet::new();
    let mut backoff = BACKOFF_MIN;
    while member.query_core(Core::is_first_start).await == Some(true) {
        // A founder that starts late may find a leader that has joined or moved since.
        for peer in member
            .peer_links()
            .map(PeerLinks::known_urls)
            .unwrap_or_default()
        {
            if known.insert(peer.clone()) {
                tasks.spawn(poll_peer_for_own_start_status(
                    member.clone(),
                    own.clone(),
                    (revision, requires_all_founders),
                    peer,
                ));
            }
        }
        sleep(backoff).await;
        backoff = (2 * backoff).min(BACKOFF_MAX);
    }
}

async fn poll_peer_for_own_start_status(
    member: MemberHandle,
    own: ClusterMember,
    (revision, requires_all_founders): (i64, bool),
    (peer, urls): (MemberId, Vec<String>),
) {
    let mut backoff = BACKOFF_MIN;
    let started = Instant::now();
    let needs_peer = requires_all_founders && revision == EMPTY_REVISION;
    let mut next_warning = started;
    loop {
        let mut record = StartStatusAtPeer::Unreachable;
        for url in &urls {
            let found =
                fetch_own_start_status_from_peer(&member, &own, revision, (peer, url)).await;
            let Some(found) = found else { return };
            record = found;
            if record != StartStatusAtPeer::Unreachable {
                break;
            }
        }
        let is_missing = record == StartStatusAtPeer::Unreachable;
        let is_due = record.is_due(started.elapsed(), revision > EMPTY_REVISION);
        if is_due {
            member.send_core_input(CoreInput::PeerRecord(peer, record));
        }
        // A founder must stay present until the cluster is founded.
        let is_watched = needs_peer && record == StartStatusAtPeer::Founding;
        if !is_missing && !is_watched {
            return;
        }
        if is_missing && is_due && needs_peer && Instant::now() >= next_warning {
            next_warning = Instant::now() + WARNING_INTERVAL;
            warn!(
                "remote-peer-id" = %peer,
                ?urls,
                "this member has no data, and founds a cluster only together with all members in \
                 --initial-cluster; start the missing one; if the cluster has existed before, mount this \
                 member's volume, or recover from a member that has data"
            );
        }
        sleep(backoff).await;
        backoff = (2 * backoff).min(BACKOFF_MAX);
    }
}

/// Asks a peer whether this member has started before. Returns `None` if this member has been replaced, in
/// which case it is stopped.
async fn fetch_own_start_status_from_peer(
    member: &MemberHandle,
    own: &ClusterMember,
    revision: i64,
    (peer, url): (MemberId, &str),
) -> Option<StartStatusAtPeer> {
    let Ok(response) = rpc::fetch_members(&member.dialer(), url, RESPONSE_TIMEOUT).await else {
        return Some(StartStatusAtPeer::Unreachable);
    };
    let cluster = response.cluster;
    if cluster != member.identity().cluster {
        warn!(
            url, %cluster,
            "a peer belongs to another cluster (cluster ID mismatch); treating it as unreachable"
        );
        return Some(StartStatusAtPeer::Unreachable);
    }
    if let Some(other) = response
        .founding_revision
        .filter(|other| *other != revision)
    {
        warn!(
            url,
            revision,
            peer_revision = other,
            "a peer was bootstrapped with different initial data: restore all members of a \
             cluster from the same snapshot"
        );
    }
    let listed = find_resolving(&response, own).await;
    let is_founder = member.read_view().cluster.membership.member(peer).is_some();
    let status = StartStatusAtPeer::of(&response, listed, (own.id(), revision), is_founder);
    if status == StartStatusAtPeer::Started && revision > EMPTY_REVISION {
        warn!(
            url,
            "a peer knows this member from before its restore; if you are restoring the whole cluster, stop that peer"
        );
    }
    let successor = listed.filter(|it| it.id() != own.id());
    if let Some(successor) = successor.filter(|_| status == StartStatusAtPeer::Started) {
        // Our peer URL now belongs to the successor, so the id derived from our flags is permanently invalid.
        let (id, members) = (successor.id(), &response.members);
        let steps = ReplacementInstructions::for_member(id, members, &own.name, &own.peer_urls);
        member.stop_on_disk_failure(FatalError {
            cause: Some(StopCause::Mismatch(DataDirMismatch::Lost)),
            reason: format!("{}; {steps}", DataDirMismatch::Lost),
        });
        return None;
    }
    Some(status)
}
