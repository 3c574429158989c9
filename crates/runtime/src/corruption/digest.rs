//! Drives this member's [`Audit`]: requests digests from the peers and acts on the findings.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use kvorum_member::cluster::Roster;
use kvorum_member::divergence::{Audit, Dispute, EntrySpan, Finding, Tally, Trail};
use kvorum_proto::ids::MemberId;
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};
use tracing::{error, warn};

use super::alarm::{self, WHOLE_CLUSTER};
use super::survey::{Survey, Topic};
use crate::peer::digests::DigestClient;
use crate::{Clock, Member, handover};

const ROUND_PAUSE: Duration = Duration::from_millis(500);

/// How long a diverged leader waits for one successor before it tries the next.
const HANDOVER_LIMIT: Duration = Duration::from_secs(1);

/// Compares digests with the peers until the member stops. If the member has diverged, takes it out of service.
pub async fn compare_digests(member: Member) {
    let auditor = Auditor {
        audit: Arc::new(Mutex::new(Audit::new(member.identity().member))),
        member: member.clone(),
    };
    if let Some(dispute) = auditor.run_until_outvoted().await {
        error!(
            index = dispute.index.0,
            digests = list_digests(&dispute),
            "this member's state has diverged from the majority at a log entry, and it no longer serves data; remove the \
             member, add it again with an empty data directory, and disarm the alarm"
        );
        member.metrics().diverged_index.set(dispute.index.0 as f64);
        quarantine(&member).await;
    }
}

#[derive(Clone)]
struct Auditor {
    member: Member,
    audit: Arc<Mutex<Audit>>,
}

impl Auditor {
    /// Returns the dispute that this member lost, or `None` when the member stops.
    async fn run_until_outvoted(&self) -> Option<Dispute> {
        let clock = Clock::start();
        let mut clients = BTreeMap::new();
        while !self.member.is_stopping() {
            sleep(ROUND_PAUSE).await;
            let cluster = self.member.read_view().cluster;
            clients.retain(|peer, _| cluster.roster.member(*peer).is_some());
            if cluster.roster.members().count() < 2 {
                continue;
            }
            self.ask_peers(&mut clients).await?;
            let now = clock.now();
            let ended = self.step(move |audit, trail, roster| {
                (audit.end_round(trail, roster, now), audit.verified())
            });
            let (found, verified) = ended.await?;
            self.member.metrics().digest_verified.set(verified.0 as f64);
            if let Some((finding, dispute)) = found
                && self.is_outvoted(finding, &dispute).await
            {
                return Some(dispute);
            }
        }
        None
    }

    /// Steps the audit on the core thread, which owns the trail. Returns `None` when the member stops.
    async fn step<T: Send + 'static>(
        &self,
        step: impl FnOnce(&mut Audit, &Trail, &Roster) -> T + Send + 'static,
    ) -> Option<T> {
        let audit = Arc::clone(&self.audit);
        let stepped = self.member.query(move |core| {
            let mut audit = audit.lock().unwrap_or_else(PoisonError::into_inner);
            let apply = core.apply();
            step(&mut audit, apply.trail(), &apply.cluster().roster)
        });
        stepped.await
    }

    async fn ask_peers(&self, clients: &mut BTreeMap<MemberId, DigestClient>) -> Option<()> {
        let mut requests = JoinSet::new();
        for (peer, span) in self.step(Audit::begin_round).await? {
            let (auditor, mut client) = (self.clone(), clients.remove(&peer).unwrap_or_default());
            requests.spawn(async move {
                auditor.ask_peer(&mut client, peer, span).await;
                (peer, client)
            });
        }
        while let Some(result) = requests.join_next().await {
            clients.extend(result.ok());
        }
        Some(())
    }

    /// Queries one peer until the audit needs nothing more or a request fails.
    async fn ask_peer(&self, client: &mut DigestClient, peer: MemberId, span: EntrySpan) {
        let mut next_span = Some(span);
        while let (Some(span), Some(links)) = (next_span, self.member.links())
            && let Some(response) = client.ask(links, peer, span).await
        {
            let next = self.step(move |audit, trail, _| audit.answer(trail, peer, response));
            next_span = next.await.flatten();
        }
    }

    /// Acts on a finding, and returns whether this member is the one that diverged.
    async fn is_outvoted(&self, finding: Finding, dispute: &Dispute) -> bool {
        let member = &self.member;
        let (index, digests) = (dispute.index.0, list_digests(dispute));
        let is_settled = match finding {
            Finding::Outvoted => return true,
            Finding::PeersOutvoted(peers) => {
                for peer in peers {
                    warn!(index, digests, remote_peer_id = %peer, "a peer's state has diverged from the majority at a log entry");
                }
                return false;
            }
            Finding::NeedsHashes => {
                warn!(
                    index,
                    digests,
                    "members differ at a log entry and no digest has a majority; comparing hashes"
                );
                let survey = Survey::confirmed(member, Topic::Current).await;
                let Some(Tally::Majority { outvoted }) = survey.map(|it| it.tally) else {
                    return false;
                };
                if outvoted.contains(&member.identity().member) {
                    return true;
                }
                true
            }
            Finding::NoMajority => {
                error!(
                    index,
                    digests, "members differ at a log entry and no majority says which is right"
                );
                alarm::raise(member, WHOLE_CLUSTER).await
            }
        };
        if is_settled {
            self.step(|audit, trail, _| audit.settle(trail)).await;
        }
        false
    }
}

/// Stops a diverged member from serving clients and from leading, since a leader could spread its state
/// through snapshots. The alarm is raised only once, so an operator can disarm it to let the healthy majority
/// write again.
async fn quarantine(member: &Member) {
    member.mark_diverged();
    let local = member.identity().member;
    let mut is_raised = false;
    while !member.is_stopping() {
        is_raised = is_raised || alarm::raise(member, local).await;
        let cluster = member.read_view().cluster;
        let voters: Vec<_> = cluster.roster.voters().map(|voter| voter.id()).collect();
        // Starting after this member keeps two diverged members from passing the leadership back and forth.
        let (before, after) = voters.split_at(voters.partition_point(|id| *id <= local));
        for &successor in after.iter().chain(before) {
            if successor != local && member.is_leader() {
                let _ = timeout(HANDOVER_LIMIT, handover::transfer(member, successor)).await;
            }
        }
        sleep(ROUND_PAUSE).await;
    }
}

/// Formats the digests as `member=digest`, separated by commas.
fn list_digests(dispute: &Dispute) -> String {
    let digests = dispute.digests.iter();
    let parts = digests.map(|(member, digest)| format!("{member}={digest:08x}"));
    parts.collect::<Vec<_>>().join(",")
}
