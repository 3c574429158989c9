//! Drives this member's [`DivergenceAudit`]: requests digests from the peers and acts on the findings.

use std::sync::Arc;
use std::time::Duration;

use kvorum_member::cluster::Membership;
use kvorum_member::divergence::{
    DigestHistory, DisputeOutcome, DisputedEntry, DivergenceAudit, EntrySpan, VoteResult,
};
use kvorum_proto::ids::{LogIndex, MemberId};
use kvorum_threads::Mutex;
use tokio::task::JoinSet;
use tokio::time::sleep;
use tracing::{error, warn};

use super::alarm::{self, WHOLE_CLUSTER};
use super::hash_comparison::{HashComparison, HashTarget};
use crate::peer::digests::fetch_digest;
use crate::{MemberHandle, MonotonicClock};

const COMPARISON_INTERVAL: Duration = Duration::from_millis(500);

/// Compares digests with the peers. Returns the log entry at which the majority has outvoted this member, or `None` when
/// the member stops.
pub(super) async fn compare_digests_until_outvoted(member: &MemberHandle) -> Option<LogIndex> {
    let auditor = DigestAuditor {
        audit: Arc::new(Mutex::new(DivergenceAudit::new(member.identity().member))),
        member: member.clone(),
    };
    let dispute = auditor.run_until_outvoted().await?;
    error!(
        index = dispute.index.0,
        digests = format_digests(&dispute),
        "this member's state has diverged from the majority at a log entry, and it no longer serves data"
    );
    Some(dispute.index)
}

#[derive(Clone)]
struct DigestAuditor {
    member: MemberHandle,
    audit: Arc<Mutex<DivergenceAudit>>,
}

impl DigestAuditor {
    /// Returns the log entry at which the majority outvoted this member's digest, or `None` when the member
    /// stops.
    async fn run_until_outvoted(&self) -> Option<DisputedEntry> {
        let clock = MonotonicClock::start();
        while !self.member.is_stopping() {
            sleep(COMPARISON_INTERVAL).await;
            let cluster = self.member.read_view().cluster;
            if cluster.membership.members().count() < 2 || self.member.is_on_trial() {
                continue;
            }
            self.fetch_digests_from_peers().await?;
            let now = clock.now();
            let ended = self.with_audit_on_core_thread(move |audit, trail, roster| {
                (audit.end_round(trail, roster, now), audit.verified_index())
            });
            let (found, verified) = ended.await?;
            self.member.metrics().digest_verified.set(verified.0 as f64);
            if let Some((finding, dispute)) = found
                && self
                    .handle_dispute_and_check_if_outvoted(finding, &dispute)
                    .await
            {
                return Some(dispute);
            }
        }
        None
    }

    /// Steps the divergence audit on the core thread, which owns the digests. Returns `None` when the member
    /// stops.
    async fn with_audit_on_core_thread<T: Send + 'static>(
        &self,
        step: impl FnOnce(&mut DivergenceAudit, &DigestHistory, &Membership) -> T + Send + 'static,
    ) -> Option<T> {
        let (audit, member) = (Arc::clone(&self.audit), self.member.clone());
        let stepped = self.member.query_core(move |core| {
            let mut audit = audit.lock();
            let apply = core.applied_state();
            let result = step(
                &mut audit,
                apply.digest_history(),
                &apply.cluster().membership,
            );
            member.set_dispute(audit.has_dispute());
            result
        });
        stepped.await
    }

    async fn fetch_digests_from_peers(&self) -> Option<()> {
        let mut requests = JoinSet::new();
        for (peer, span) in self
            .with_audit_on_core_thread(DivergenceAudit::begin_round)
            .await?
        {
            let auditor = self.clone();
            requests.spawn(async move { auditor.fetch_digests_from_peer(peer, span).await });
        }
        while requests.join_next().await.is_some() {}
        Some(())
    }

    /// Fetches digests from one peer until the divergence audit needs nothing more or a request fails.
    async fn fetch_digests_from_peer(&self, peer: MemberId, span: EntrySpan) {
        let mut next_span = Some(span);
        while let (Some(span), Some(links)) = (next_span, self.member.peer_links())
            && let Some(response) = fetch_digest(links, peer, span).await
        {
            let next = self.with_audit_on_core_thread(move |audit, trail, _| {
                audit.on_response(trail, peer, response)
            });
            next_span = next.await.flatten();
        }
    }

    /// Acts on the outcome of a digest mismatch, and returns whether this member is the one that diverged.
    async fn handle_dispute_and_check_if_outvoted(
        &self,
        finding: DisputeOutcome,
        dispute: &DisputedEntry,
    ) -> bool {
        let member = &self.member;
        let (index, digests) = (dispute.index.0, format_digests(dispute));
        let is_settled = match finding {
            DisputeOutcome::Outvoted => return true,
            DisputeOutcome::PeersOutvoted(peers) => {
                for peer in peers {
                    warn!(index, digests, remote_peer_id = %peer, "a peer's state has diverged from the majority at a log entry");
                }
                return false;
            }
            DisputeOutcome::NeedsHashes => {
                warn!(
                    index,
                    digests,
                    "members got different results from applying a log entry, and no result has \
                     a majority; comparing their KV hashes"
                );
                let survey = HashComparison::compare_hashes_and_recheck_mismatch(
                    member,
                    HashTarget::Current,
                )
                .await;
                // The hashes have no majority either, so the dispute stays open.
                let Some(VoteResult::Majority { outvoted }) = survey.map(|it| it.tally) else {
                    return false;
                };
                if outvoted.contains(&member.identity().member) {
                    return true;
                }
                true
            }
            DisputeOutcome::NoMajority => {
                error!(
                    index,
                    digests,
                    "members' states differ after applying a log entry, and there is no majority \
                     to tell which is correct"
                );
                // The dispute is closed only once the alarm is active, so that a failed proposal
                // does not hide it.
                alarm::raise_corrupt_alarm(member, WHOLE_CLUSTER).await
            }
        };
        if is_settled {
            self.with_audit_on_core_thread(|audit, trail, _| audit.close_dispute(trail))
                .await;
        }
        false
    }
}

/// Formats the digests as `member=digest`, separated by commas.
fn format_digests(dispute: &DisputedEntry) -> String {
    let digests = dispute.digests.iter();
    let parts = digests.map(|(member, digest)| format!("{member}={digest:08x}"));
    parts.collect::<Vec<_>>().join(",")
}
